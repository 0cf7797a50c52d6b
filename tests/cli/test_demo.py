"""The demonstration for real: three programs, or daemons, one of them killed, and nothing left."""

import os
import pty
import re
import select
import signal
import struct
import subprocess
import sys
from fcntl import ioctl
from pathlib import Path
from termios import TIOCSWINSZ

import pytest

pytestmark = pytest.mark.timeout(150)
STOP_SECONDS_MAX = 30.0


def _hear_interrupts() -> None:
    """A shell starts what runs in its background with SIGINT ignored, and that is inherited."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


def _demo(folder: Path, *arguments: str | Path) -> "subprocess.Popen[str]":
    return subprocess.Popen(
        [sys.executable, "-m", "unisono._cli.main", "demo", *arguments],
        env={**os.environ, "TMPDIR": str(folder)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        preexec_fn=_hear_interrupts,  # noqa: PLW1509  these tests have no threads
    )


def _processes_of(folder: Path) -> list[str]:
    """Command lines that name the folder."""
    found = []
    for entry in Path("/proc").iterdir():
        try:
            line = (entry / "cmdline").read_bytes().replace(b"\0", b" ").decode()
        except (OSError, UnicodeDecodeError):
            continue
        if entry.name.isdigit() and str(folder) in line:
            found.append(line)
    return found


@pytest.mark.long
@pytest.mark.parametrize("kind", [[], ["--daemons"]], ids=["embedded", "daemons"])
def test_demo_of_a_text_file_ends_with_equal_replicas(tmp_path: Path, kind: list[str]) -> None:
    text = tmp_path / "text"
    text.write_bytes(b"".join(b"line %d\n" % number for number in range(5_000)))
    folder = tmp_path / "run"
    folder.mkdir()
    with _demo(folder, "--input", text, "--seconds", "4", *kind) as demo:
        output, _ = demo.communicate()
    assert demo.returncode == 0, output
    assert "All replicas are equal, nothing was lost" in output
    digests = re.findall(r"\b[0-9a-f]{64}\b", output)
    assert len(digests) == 4
    assert len(set(digests)) == 1
    assert not list(folder.iterdir())
    assert not _processes_of(folder)


@pytest.mark.long
def test_demo_on_80_columns_shows_what_happens_and_cuts_nothing(tmp_path: Path) -> None:
    terminal, side = pty.openpty()
    ioctl(side, TIOCSWINSZ, struct.pack("HHHH", 24, 80, 0, 0))
    command = [sys.executable, "-m", "unisono._cli.main", "demo", "--seconds", "4"]
    environ = {**os.environ, "TMPDIR": str(tmp_path), "TERM": "xterm"}
    environ.pop("COLUMNS", None)
    output = b""
    with subprocess.Popen(command, env=environ, stdout=side, stderr=side) as demo:
        os.close(side)
        while select.select([terminal], [], [], STOP_SECONDS_MAX)[0]:
            try:
                output += os.read(terminal, 65_536)
            except OSError:  # the other side is closed
                break
    os.close(terminal)
    assert demo.returncode == 0
    lines = re.sub(r"\x1b\[[?0-9]*[A-Za-z]", "", output.decode()).split("\r\n")
    assert max(map(len, lines)) < 80
    progress = [line for line in lines if "%" in line]
    assert all(line.endswith("/s") for line in progress)
    phases = {line.partition("[")[0].strip() for line in progress}
    assert {"starting", "writing", "node 3 is down", "node 3 restarts"} <= phases
    assert any(line.startswith("node 3  DOWN") for line in lines)


@pytest.mark.long
def test_demo_when_interrupted_leaves_nothing_behind(tmp_path: Path) -> None:
    with _demo(tmp_path, "--seconds", "20") as demo:
        assert demo.stdout is not None
        for line in demo.stdout:
            if "three nodes in one cluster" in line:
                break
        demo.send_signal(signal.SIGINT)
        demo.communicate(timeout=STOP_SECONDS_MAX)
    assert demo.returncode == 130
    assert not list(tmp_path.iterdir())
    assert not _processes_of(tmp_path)


def test_demo_without_input_says_so(tmp_path: Path) -> None:
    with _demo(tmp_path, "--input", tmp_path / "absent") as demo:
        output, _ = demo.communicate()
    assert demo.returncode == 1
    assert "absent" in output


def test_demo_when_a_daemon_cannot_start_says_why_at_once(tmp_path: Path) -> None:
    program = tmp_path / "bin" / "python"
    program.parent.mkdir()
    program.symlink_to(sys.executable)
    refusing = program.with_name("unisonod")
    refusing.write_text("#!/bin/sh\necho 'unisonod: this is the reason'\nexit 16\n")
    refusing.chmod(0o755)
    answer = subprocess.run(
        [program, "-m", "unisono._cli.main", "demo", "--daemons"],
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
        check=False,
        capture_output=True,
        text=True,
        timeout=STOP_SECONDS_MAX,
    )
    assert answer.returncode == 1
    assert "status 16" in answer.stderr
    assert "this is the reason" in answer.stderr
