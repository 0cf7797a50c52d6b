"""Tests for which exits of a daemon leave a blackbox dump."""

import time
from pathlib import Path

import pytest

from tests.support import forked
from unisono.cli.blackbox import decode_any_dump

SCRIPT = """\
from pathlib import Path
from unisono.fencing.core.configuration import load
from unisono._daemon.daemon import Daemon, StartupError
from unisono._base.log_events import Level

async def serve(running):
    running.log.write(Level.DEBUG, "MAIN", "the last words")
    {ending}

settings, _ = load('''fence_virtd {{ listener = "tcp"; backend = "null"; }}
listeners {{ tcp {{ }} }} backends {{ null {{ machines = "a"; }} }}''', "test.conf")
directory = Path(__file__).parent
start = lambda daemon: daemon.serve(serve, settings.logging, state_dir=directory)
raise SystemExit(Daemon("test", foreground=True).run(start))
"""


def run_daemon(directory: Path, ending: str) -> int:
    script = directory / "daemon.py"
    script.write_text(SCRIPT.format(ending=ending))
    return forked.run(script).returncode


@pytest.mark.parametrize(("ending", "status"), [("return 0", 0), ("raise StartupError('x', 1)", 1)])
def test_orderly_exit_leaves_no_dump(ending: str, status: int, tmp_path: Path) -> None:
    assert run_daemon(tmp_path, ending) == status
    assert not any((tmp_path / "test.blackbox").iterdir())  # the daemon has reaped its dumper


@pytest.mark.long
def test_internal_error_leaves_a_dump_with_debug_messages(tmp_path: Path) -> None:
    assert run_daemon(tmp_path, "raise KeyError('bug')") == 15
    while not any(tmp_path.glob("test.blackbox/fdata")):  # the dumper writes this link last
        time.sleep(0.01)
    (dump,) = tmp_path.glob("test.blackbox/*.dump")
    texts = [entry.text for entry in decode_any_dump(dump.read_bytes()).entries]
    assert texts[:2] == ["the last words", "KeyError: 'bug'"]
