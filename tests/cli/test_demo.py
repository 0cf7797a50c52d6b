"""Tests for `unisono dev demo`."""

import os
import pty
import re
import select
import signal
import struct
import subprocess
import sys
from contextlib import closing
from fcntl import ioctl
from io import StringIO
from pathlib import Path
from termios import TIOCSWINSZ

import pytest

from unisono.cli.demo.command import run
from unisono.cli.demo.runner import PHASE_WIDTH, PlainView, Progress, TerminalView

pytestmark = pytest.mark.timeout(150)
STOP_SECONDS_MAX = 30.0
ESCAPE_SEQUENCE = re.compile(r"\x1b\[[?0-9;]*[A-Za-z]")
CURSOR_UP, ERASE_LINE, SHOW_CURSOR = "\x1b[1A", "\x1b[2K", "\x1b[?25h"


def _restore_sigint() -> None:
    """Restore SIGINT, which is inherited as ignored if the tests run as a background shell job."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


def start_demo(folder: Path, *arguments: str | Path, **environment: str) -> "subprocess.Popen[str]":
    return subprocess.Popen(
        [sys.executable, "-m", "unisono.cli.main", "dev", "demo", *arguments],
        env={**os.environ, "TMPDIR": str(folder), **environment},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        preexec_fn=_restore_sigint,  # noqa: PLW1509  these tests have no threads
    )


def processes_of(folder: Path) -> list[str]:
    """Return the command lines of all processes that mention `folder`."""
    found = []
    for entry in Path("/proc").iterdir():
        try:
            line = (entry / "cmdline").read_bytes().replace(b"\0", b" ").decode()
        except (OSError, UnicodeDecodeError):
            continue
        if entry.name.isdigit() and str(folder) in line:
            found.append(line)
    return found


@pytest.mark.slow
def test_demo_ends_with_identical_replicas(tmp_path: Path) -> None:
    text = tmp_path / "text"
    text.write_bytes(b"".join(b"line %d\n" % number for number in range(5_000)))
    folder = tmp_path / "run"
    folder.mkdir()
    with start_demo(folder, "--input", text, "--seconds", "4") as demo:
        output, _ = demo.communicate()
    assert demo.returncode == 0, output
    assert "All replicas are equal, nothing was lost" in output
    digests = re.findall(r"\b[0-9a-f]{64}\b", output)
    assert len(digests) == 4
    assert len(set(digests)) == 1
    assert not list(folder.iterdir())
    assert not processes_of(folder)


@pytest.mark.slow
def test_demo_display_fits_80_columns(tmp_path: Path) -> None:
    terminal, side = pty.openpty()
    ioctl(side, TIOCSWINSZ, struct.pack("HHHH", 24, 80, 0, 0))
    command = [sys.executable, "-m", "unisono.cli.main", "dev", "demo", "--seconds", "4"]
    environ = {**os.environ, "TMPDIR": str(tmp_path), "TERM": "xterm"}
    environ.pop("COLUMNS", None)
    output = b""
    with subprocess.Popen(command, env=environ, stdout=side, stderr=side) as demo:
        os.close(side)
        while select.select([terminal], [], [], STOP_SECONDS_MAX)[0]:
            try:
                output += os.read(terminal, 65_536)
            except OSError:  # EIO: the demo has exited
                break
    os.close(terminal)
    assert demo.returncode == 0
    lines = ESCAPE_SEQUENCE.sub("", output.decode()).splitlines()
    assert max(map(len, lines)) < 80
    progress = [line for line in lines if "%" in line]
    assert all(line.endswith("/s") for line in progress)
    phases = {line[:PHASE_WIDTH].strip() for line in progress}
    assert {"starting", "writing", "node 3 is down", "restarting node 3"} <= phases
    assert any(line.startswith("node 3  DOWN") for line in lines)


@pytest.mark.long
def test_interrupted_demo_cleans_up(tmp_path: Path) -> None:
    with start_demo(tmp_path, "--seconds", "20") as demo:
        assert demo.stdout is not None
        for line in demo.stdout:
            if "three nodes formed a cluster" in line:
                break
        demo.send_signal(signal.SIGINT)
        demo.communicate(timeout=STOP_SECONDS_MAX)
    assert demo.returncode == 130
    assert not list(tmp_path.iterdir())
    assert not processes_of(tmp_path)


def test_missing_input_is_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["--input", str(tmp_path / "absent")]) == 1
    assert "absent" in capsys.readouterr().err


def test_plain_view_writes_no_escape_sequences(capsys: pytest.CaptureFixture[str]) -> None:
    with closing(PlainView()) as view:
        view.log("hello")
        view.update(Progress([("node 1", "DOWN")], 0.5, "writing", "half"))
    assert capsys.readouterr().out == "hello\n 50%  writing             half\n"


def test_terminal_view_redraws_in_place_and_restores_cursor(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "80")
    stream = StringIO()
    with closing(TerminalView(stream)) as view:
        view.update(Progress([("node 1", "DOWN")], 0.5, "writing", "10 messages"))
        view.log("[bold]hello")
    output = stream.getvalue()
    node, progress = ESCAPE_SEQUENCE.sub("", output).splitlines()[:2]
    assert node.split() == ["node", "1", "DOWN"]
    assert progress.startswith("writing ")
    assert progress.endswith(" 50% 10 messages")
    assert len(progress) < 80
    assert f"{CURSOR_UP}{ERASE_LINE}[bold]hello\n" in output
    assert SHOW_CURSOR in output.rpartition("hello")[2]
