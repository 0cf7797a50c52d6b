"""Tests that an unprivileged user can run and use a daemon without a `uidgid` section.

When the tests run as root, each process switches to the user nobody after importing its modules,
because that user may be unable to read the repository.
"""

import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.rigs.processes.daemons import ONE_NODE, READY, SECONDS_MAX
from tests.rigs.processes.programs import read_until, running
from tests.support import forked
from unisono.cli.demo.local_cluster import free_network

NOBODY = 65_534
AS_USER = f"""\
import os, sys
import unisono.blocking, unisono.cli.main, unisono.engine.commands.reload, unisono.cli.status
import unisono.engine.daemon.main
if os.geteuid() == 0:
    os.setgroups([])
    os.setresgid({NOBODY}, {NOBODY}, {NOBODY})
    os.setresuid({NOBODY}, {NOBODY}, {NOBODY})
"""
DAEMON = f"{AS_USER}sys.exit(unisono.engine.daemon.main.main())"
COMMAND = f"{AS_USER}sys.exit(unisono.cli.main.main())"
PROGRAM = f"""{AS_USER}
with unisono.blocking.connect(sys.argv[1]) as node, node.group("chat") as group:
    group.send(b"hello")
    print(next(event.data for event in group if isinstance(event, unisono.Message)))
"""


@pytest.fixture
def instance(tmp_path: Path) -> Iterator[Path]:
    """Run a daemon as an unprivileged user and yield its instance directory."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        if os.geteuid() == 0:
            os.chown(directory, NOBODY, NOBODY)
        config = directory / "one.conf"
        config.write_text(ONE_NODE.read_text().replace("127.0.0.", free_network(1)))
        instance = directory / "one"
        command = (_script(tmp_path / "daemon.py", DAEMON), "-c", config, "-f")
        options = {"fork": True, "stderr": subprocess.PIPE, "text": True}
        with running(*command, "--instance", instance, **options) as daemon:
            read_until(daemon.stderr, READY)
            yield instance
            daemon.terminate()
            daemon.stderr.read()
            assert daemon.wait(SECONDS_MAX) == 0


def _script(path: Path, code: str) -> Path:
    path.write_text(code)
    return path


@pytest.mark.long
def test_unprivileged_user_can_run_commands_and_clients(instance: Path, tmp_path: Path) -> None:
    command = _script(tmp_path / "command.py", COMMAND)
    for arguments in (["status", "--seconds", "0"], ["admin", "reload"]):
        result = forked.run(command, *arguments, "--instance", instance)
        assert (result.returncode, result.stderr) == (0, "")
    result = forked.run(_script(tmp_path / "client.py", PROGRAM), instance)
    assert (result.stdout, result.stderr) == ("b'hello'\n", "")
