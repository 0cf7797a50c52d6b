"""Tests for `unisono dev demo` without a name, and for the checks of its two parts."""

import json
import os
import pty
import re
import select
import signal
import subprocess
import sys
from itertools import count
from pathlib import Path
from textwrap import dedent
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support import forked
from unisono.cli.demo import command, scenario
from unisono.cli.main import COMMANDS

ROOT = Path(__file__).resolve().parents[2]
pytestmark = pytest.mark.timeout(150)
STOP_SECONDS_MAX = 30.0
ESCAPE_SEQUENCE = re.compile(r"\x1b\[[?0-9;]*[A-Za-z]")

IN_NODES = """
engine.PROGRAM = engine.PROGRAM[0], "-c", '''
import asyncio, sys
from unisono.cli.demo.replica import MessageList as List, main
apply = List.apply
{}
asyncio.run(main(*sys.argv[1:]))
'''
"""
"""Runs the given code in each node of the engine's demo."""
PRELUDE = """
import shutil, tempfile
from unisono.blocking import Cluster, Dict, Queue
from unisono.cli.demo import command, engine, scenario, store

kill, lock, put, write = store.Member.kill, Cluster.lock, Queue.put, Dict.set
eventually = scenario.Scenario.eventually

def give_up_early(self, text, holds):
    scenario.WAIT_SECONDS_MAX = 3 if {claim!r} in text else 30
    eventually(self, text, holds)

scenario.Scenario.eventually, scenario.WATCH_SECONDS = give_up_early, 0
tempfile.tempdir = {folder!r}
"""
FAULTS = {
    "reordered": (
        "engine",
        IN_NODES.format(
            "if 'node3' in sys.argv[1]:\n"
            "    List.apply = lambda self, m: self.messages.insert(-1, m.decode())"
        ),
        "in the same order",
    ),
    "lost-everywhere": (
        "engine",
        IN_NODES.format("List.apply = lambda self, m: m.startswith(b'1 ') or apply(self, m)"),
        "missing or duplicated",
    ),
    "duplicated-everywhere": (
        "engine",
        IN_NODES.format("List.apply = lambda self, m: [apply(self, m), apply(self, m)]"),
        "missing or duplicated",
    ),
    "no-quorum": (
        "engine",
        """
        expect = engine._expect_progress
        engine._expect_progress = lambda *call: [call[2][1].kill(), expect(*call)]
        """,
        "nodes 1 and 2 notice it",
    ),
    "lost-write": (
        "store",
        "Dict.set = lambda self, key, value: key == 'order-3' or write(self, key, value)",
        "acknowledged writes",
    ),
    "lost-job": (
        "store",
        "Queue.put = lambda self, key: key == 'order-3' or put(self, key)",
        "jobs were done",
    ),
    "two-holders": (
        "store",
        "Cluster.lock = lambda *arguments, **options: lock(*arguments, permits=2, **options)",
        "never held it together",
    ),
    "falling-token": (
        "store",
        """
        finish = store.Shop.finish
        store.Shop.finish = lambda self: [finish(self), self.tokens.reverse()]
        """,
        "token only grew",
    ),
    "lost-update": (
        "store",
        """
        drop = {3}
        Dict.set = lambda self, key, n: drop.remove(n) if n in drop else write(self, key, n)
        """,
        "no update made under it was lost",
    ),
    "unfenced": (
        "store",
        """
        from unisono.store.client.sync import locks
        locks.FencedSession = lambda session, _fence: session
        """,
        "former holder is rejected",
    ),
    "lost-disk": (
        "store",
        "store.Member.kill = lambda self: [kill(self), shutil.rmtree(self.data_dir, True)]",
        "restarts from its disk",
    ),
    "no-majority": (
        "store",
        "store._find_primary = lambda members: [members[0].kill(), members[1]][-1]",
        "the clients carry on",
    ),
}
"""The demo to run, the code that spoils its outcome, and the check that must then fail."""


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


def checks(result: dict[str, Any]) -> list[dict[str, Any]]:
    return [event for event in result["events"] if event["type"] == "check"]


def assert_check_fails(name: str, code: str, claim: str, script: Path) -> None:
    """Run `code` and then a demo, which must fail at the check that contains `claim`."""
    script.write_text(f"{code}\nraise SystemExit(command.run([{name!r}, '--json']))\n")
    demo = forked.run(script)
    assert demo.returncode == 1, demo.stdout + demo.stderr
    result = json.loads(demo.stdout)
    assert not result["ok"]
    assert not checks(result)[-1]["ok"]
    assert claim in checks(result)[-1]["text"]
    assert claim in demo.stderr


@pytest.mark.slow
def test_demo_runs_both_parts_and_fits_80_columns(folder: Path) -> None:
    terminal, side = pty.openpty()
    arguments = [sys.executable, "-m", "unisono.cli.main", "dev", "demo"]
    home = folder / "home"
    home.mkdir()
    environ = {"PATH": "/usr/bin:/bin", "HOME": str(home), "TMPDIR": str(folder), "TERM": "xterm"}
    environ |= {name: value for name, value in os.environ.items() if name.startswith("PYTHON")}
    output = b""
    with subprocess.Popen(arguments, env=environ, stdout=side, stderr=side) as demo:
        os.close(side)
        while select.select([terminal], [], [], 4 * STOP_SECONDS_MAX)[0]:
            try:
                output += os.read(terminal, 65_536)
            except OSError:  # EIO: the demo has exited
                break
    os.close(terminal)
    text = ESCAPE_SEQUENCE.sub("", output.decode())
    assert demo.returncode == 0, text
    lines = text.splitlines()
    assert max(len(line) for line in lines if not line.startswith("Next steps")) < 80
    assert [line for line in lines if line.startswith("Part")] == [*command.PARTS.values()]
    assert sum(line.startswith("  ok: ") for line in lines) == 11
    assert any(line.endswith(", down") for line in lines)
    assert lines[-2:] == command.NEXT_STEPS.splitlines()
    assert list(folder.rglob("*")) == [home]
    assert not processes_of(folder)


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
def test_each_check_detects_its_fault(fault: str, folder: Path, tmp_path: Path) -> None:
    name, code, claim = FAULTS[fault]
    prelude = PRELUDE.format(claim=claim, folder=str(folder))
    assert_check_fails(name, prelude + dedent(code), claim, tmp_path / "fault.py")
    assert not list(folder.iterdir())
    assert not processes_of(folder)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "number"), [([], signal.SIGINT), (["store"], signal.SIGTERM)], ids=["int", "term"]
)
def test_demo_interrupted_during_failover_cleans_up(
    arguments: list[str], number: int, folder: Path
) -> None:
    with start_demo(folder, *arguments) as demo:
        assert demo.stdout is not None
        assert any("(SIGKILL)" in line for line in demo.stdout)
        assert list(folder.iterdir())
        assert processes_of(folder)
        demo.send_signal(number)
        output, _ = demo.communicate(timeout=STOP_SECONDS_MAX)
    assert demo.returncode == 130
    assert "Traceback" not in output
    assert not list(folder.iterdir())
    assert not processes_of(folder)


@pytest.mark.parametrize("is_terminal", [False, True])
def test_progress_is_redrawn_only_on_a_terminal(
    is_terminal: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    clock = SimpleNamespace(monotonic=count().__next__, sleep=lambda _: None)
    monkeypatch.setattr(scenario, "time", clock)
    numbers = count(1)
    scenario.play("test", lambda run: run.watch(lambda: f"{next(numbers)} sent"), as_json=False)
    first = capsys.readouterr().out.split("\n")[0]
    assert first == ("  1 sent\x1b[K\r  2 sent" if is_terminal else "  1 sent")


def test_next_steps_name_existing_pages_and_commands() -> None:
    steps = re.findall(r"`unisono (.*)`, see (\S+)", command.NEXT_STEPS)
    assert len(steps) == 2
    for name, page in steps:
        assert name in COMMANDS
        assert (ROOT / page).exists()
