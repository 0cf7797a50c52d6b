"""An ordinary user starts a daemon and uses it: nothing here needs root, nor a `uidgid` section.

Run as root, the programs become the user nobody, after all was imported: he may not be able to read
this repository.
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cli.conftest import CONFIGURATION, START_SECONDS_MAX
from unisono._cli.local_cluster import free_network

NOBODY = 65_534
AS_USER = f"""\
import os, sys
import unisono.blocking, unisono._cli.main, unisono._cli.reload, unisono._cli.status
import unisono._engine.daemon.main
if os.geteuid() == 0:
    os.setgroups([])
    os.setresgid({NOBODY}, {NOBODY}, {NOBODY})
    os.setresuid({NOBODY}, {NOBODY}, {NOBODY})
"""
DAEMON = f"{AS_USER}sys.exit(unisono._engine.daemon.main.main())"
COMMAND = f"{AS_USER}sys.exit(unisono._cli.main.main())"
PROGRAM = f"""{AS_USER}
with unisono.blocking.connect(sys.argv[1]) as node, node.group("chat") as group:
    group.send(b"hello")
    print(next(event.data for event in group if isinstance(event, unisono.Message)))
"""


@pytest.fixture
def own_instance() -> Iterator[Path]:
    """Directory of a running daemon that an ordinary user has started."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        if os.geteuid() == 0:
            os.chown(directory, NOBODY, NOBODY)
        text = directory / "one.conf"
        text.write_text(CONFIGURATION.read_text().replace("127.0.0.", free_network(1)))
        instance = directory / "one"
        daemon = subprocess.Popen(
            [sys.executable, "-c", DAEMON, "-c", text, "-f", "--instance", instance],
            stderr=subprocess.PIPE,
            text=True,
        )
        assert daemon.stderr is not None
        with daemon, daemon.stderr:
            lines = iter(daemon.stderr.readline, "")
            assert any("ready to provide service" in line for line in lines)
            yield instance
            daemon.terminate()
            daemon.stderr.read()
            assert daemon.wait(START_SECONDS_MAX) == 0


def _run(code: str, *arguments: str | Path) -> "subprocess.CompletedProcess[str]":
    command = [sys.executable, "-c", code, *arguments]
    return subprocess.run(command, check=False, capture_output=True, text=True)


def test_commands_when_the_daemon_is_the_users_own_then_they_work(own_instance: Path) -> None:
    status = _run(COMMAND, "status", "--seconds", "0", "--instance", own_instance)
    assert (status.returncode, status.stderr) == (0, "")
    reload = _run(COMMAND, "reload", "--instance", own_instance)
    assert (reload.returncode, reload.stderr) == (0, "")


def test_program_when_the_daemon_is_the_users_own_then_it_hears_itself(own_instance: Path) -> None:
    program = _run(PROGRAM, own_instance)
    assert (program.stdout, program.stderr) == ("b'hello'\n", "")
