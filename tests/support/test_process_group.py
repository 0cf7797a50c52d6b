"""Tests of the anchor that keeps the kernel from resuming stopped processes."""

from pathlib import Path

import pytest

from tests.support import forked

PROGRAM = """
import contextlib, os, signal, subprocess, sys
from tests.support.process_group import anchored

signal.signal(signal.SIGHUP, signal.SIG_IGN)  # nohup
reader, writer = os.pipe()
if os.fork():  # the session's leader
    os.wait()
    os.write(writer, b"x")
    sys.exit()
os.setpgid(0, 0)
if os.fork():  # the shell that starts the tests
    os.wait()
    sys.exit()
with anchored() if sys.argv[1] == "anchor" else contextlib.nullcontext():
    with subprocess.Popen(["sleep", "60"]) as daemon:
        daemon.send_signal(signal.SIGSTOP)
        os.waitpid(daemon.pid, os.WUNTRACED)
        os.kill(os.getppid(), signal.SIGKILL)
        os.read(reader, 1)
        print("resumed" if os.waitpid(daemon.pid, os.WCONTINUED | os.WNOHANG)[0] else "stopped")
        daemon.kill()
"""


@pytest.mark.parametrize(("mode", "state"), [("plain", "resumed"), ("anchor", "stopped")])
def test_exit_of_the_shell_resumes_only_an_unanchored_group(
    tmp_path: Path, mode: str, state: str
) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    result = forked.run(tmp_path / "program.py", mode, start_new_session=True)
    assert (result.stdout.strip(), result.stderr) == (state, "")
