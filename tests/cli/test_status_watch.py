"""Tests for `unisono status --watch`."""

import os
import pty
import signal
import struct
import subprocess
from collections.abc import Iterator
from fcntl import ioctl
from pathlib import Path
from termios import TIOCSWINSZ

import pytest
from rich.console import Console

from tests.cli.test_watch_history import history_of, peer, reply
from tests.client.fake_daemon import daemon_in_thread
from tests.support import forked
from unisono._cli.watch.terminal import render_plain

SECONDS_MAX = 60
COLUMNS, ROWS = 80, 24
WATCH = ["-m", "unisono._cli.main", "status", "--watch", "--seconds", "0.001"]
HOSTILE_NAME = "[bold]a[/bold]\x1b[2J\n\u202e"


@pytest.fixture
def instance(tmp_path: Path) -> Iterator[Path]:
    """Run a single-node daemon in a thread and yield its instance directory."""
    with daemon_in_thread(tmp_path):
        yield tmp_path


def rendered(*replies: "dict[str, object] | str", width: int = COLUMNS) -> str:
    return render_plain(history_of(*replies).snapshot, Console(width=width, highlight=False))


def test_view_shows_nodes_quorum_rates_and_events() -> None:
    text = rendered(reply(1, 2, 3), reply(1, 2, peers=[peer(2), peer(3, gone=True)]))
    rows = [" ".join(line.split()) for line in text.splitlines()]
    assert "quorate: 2 of 3 votes present" in rows[0]
    assert "node 2 member link 0 up 1.50 ms" in rows
    assert "node 3 not a member its daemon has exited" in rows
    assert any(row.startswith("CPG messages delivered 0.0") for row in rows)
    assert any(row.endswith("node 3 left; members now: 1 2") for row in rows)


def test_markup_and_control_characters_are_escaped() -> None:
    overrides = {
        "groups": {HOSTILE_NAME: [{"node": 1, "pid": 2}]},
        "daemon": {"cluster_name": HOSTILE_NAME},
    }
    text = rendered(reply(1, 2, **overrides))
    assert text.count(r"[bold]a[/bold]\x1b[2J\n\u202e") == 2
    assert not {"\x1b", "\u202e"} & set(text)


def test_unreachable_daemon_shows_unknown_state() -> None:
    text = rendered(reply(1, 2), "is it running?")
    assert "cluster state unknown" in text
    assert text.count("\n  unknown\n") == 3
    assert "is it running?" in text


@pytest.mark.parametrize("width", [40, COLUMNS])
def test_lines_fit_terminal_width(width: int) -> None:
    text = rendered(reply(1, 2, 3), reply(1, 2, 3), width=width)
    assert max(map(len, text.splitlines())) <= width


def test_interrupt_restores_terminal(
    instance: Path,
) -> None:
    ours, theirs = pty.openpty()
    ioctl(theirs, TIOCSWINSZ, struct.pack("HHHH", ROWS, COLUMNS, 0, 0))
    environ = {**os.environ, "TERM": "xterm", "UNISONO_INSTANCE": str(instance)}
    process = forked.start(*WATCH, stdin=theirs, stdout=theirs, stderr=theirs, env=environ)
    os.close(theirs)
    seen = b""
    try:
        while b"bytes sent" not in seen:
            seen += os.read(ours, 1 << 16)
        process.send_signal(signal.SIGINT)
        while not seen.endswith(b"\x1b[?25h\x1b[?1049l"):  # cursor and main screen restored
            seen += os.read(ours, 1 << 16)
        assert process.wait(SECONDS_MAX) == 130
    finally:
        process.kill()
        process.wait()
        os.close(ours)
    assert b"Traceback" not in seen


def test_piped_output_is_plain_text(instance: Path) -> None:
    environ = {**os.environ, "UNISONO_INSTANCE": str(instance)}
    with forked.start(*WATCH, stdout=subprocess.PIPE, text=True, env=environ) as process:
        assert process.stdout
        lines = []
        while sum("seen from node 1" in line for line in lines) < 3:
            lines.append(process.stdout.readline())
            assert lines[-1]
        process.send_signal(signal.SIGINT)
        process.stdout.read()
        assert process.wait(SECONDS_MAX) == 130
    assert "\x1b" not in "".join(lines)


@pytest.mark.parametrize("wrong", [["--json"], ["--seconds", "0"]])
def test_watch_rejects_incompatible_options(wrong: list[str]) -> None:
    result = forked.run(*WATCH, *wrong)
    assert result.returncode == 2
    assert "--watch requires --seconds greater than 0" in result.stderr
