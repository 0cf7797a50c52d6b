"""Tests for the named demos, such as `unisono dev demo fence`."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.cli.test_demo import (
    STOP_SECONDS_MAX,
    assert_check_fails,
    checks,
    processes_of,
    start_demo,
)
from unisono.cli.demo import command, scenario
from unisono.cli.demo.local_cluster import ChildProcess

pytestmark = pytest.mark.timeout(240)

SABOTAGE = {
    "fence": (
        "fence._run_agent = lambda *_: 0",  # an agent that claims success without doing anything
        "the process of web had exited",
    ),
    "ais": (
        "from unisono.ais.blocking import Checkpoint; Checkpoint.set = lambda *_: None",
        "returns all 50 orders unchanged",
    ),
    "sam": ("sam._exists = lambda _pid: True", "the hung process was killed"),
    "blackbox": (
        "import signal; signal.SIGSEGV = signal.SIGKILL",  # leaves a dump without a signal
        "and SIGSEGV",
    ),
}
"""For each demo, code that spoils its outcome, and the check that must then fail."""


@contextmanager
def reaped(demo: "subprocess.Popen[str]") -> Iterator["subprocess.Popen[str]"]:
    with demo:
        try:
            yield demo
        finally:
            demo.terminate()


@pytest.mark.slow
def test_demos_pass_side_by_side_and_clean_up(folder: Path) -> None:
    """The fencing demo runs twice, the second time without QEMU on the PATH."""
    runs = [*((name, os.environ["PATH"]) for name in command.SCENARIOS), ("fence", "/nonexistent")]
    with ExitStack() as stack:
        demos = [
            stack.enter_context(reaped(start_demo(folder, name, "--json", PATH=path)))
            for name, path in runs
        ]
        outputs = [demo.communicate()[0] for demo in demos]
    for demo, output in zip(demos, outputs, strict=True):
        assert demo.returncode == 0, output
        result = json.loads(output)
        assert result["ok"]
        assert len(checks(result)) >= 3
    assert "QEMU is not installed" in outputs[-1]
    assert not list(folder.iterdir())
    assert not processes_of(folder)


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in command.SCENARIOS if name not in command.PARTS])
def test_spoiled_outcome_fails_the_demo(name: str, folder: Path, tmp_path: Path) -> None:
    sabotage, claim = SABOTAGE[name]
    code = (
        f"import tempfile; tempfile.tempdir = {str(folder)!r}\n"
        f"from unisono.cli.demo import command, {name}\n{sabotage}"
    )
    assert_check_fails(name, code, claim, tmp_path / "sabotage.py")
    assert not list(folder.iterdir())
    assert not processes_of(folder)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "number"), [("fence", signal.SIGINT), ("sam", signal.SIGTERM)], ids=["int", "term"]
)
@pytest.mark.slow
def test_interrupted_demo_stops_even_frozen_processes(name: str, number: int, folder: Path) -> None:
    with reaped(start_demo(folder, name)) as demo:
        assert demo.stdout is not None
        assert any("hangs (SIGSTOP)" in line for line in demo.stdout)
        assert list(folder.iterdir())
        assert processes_of(folder)
        demo.send_signal(number)
        demo.communicate(timeout=STOP_SECONDS_MAX)
    assert demo.returncode == 130
    assert not list(folder.iterdir())
    assert not processes_of(folder)


def test_claim_that_never_holds_fails_and_stops_the_processes(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    child = ChildProcess(
        "child", [sys.executable, "-c", "import time; time.sleep(60)"], tmp_path / "log"
    )

    def script(run: scenario.Scenario) -> None:
        run.start(child)
        run.eventually("the child exits", lambda: not child.pid)

    monkeypatch.setattr(scenario, "WAIT_SECONDS_MAX", 0)
    assert scenario.play("test", script, as_json=False) == 1
    assert capsys.readouterr().out == "  FAILED: the child exits\n"
    assert not child.pid


@pytest.mark.parametrize("arguments", [["ais", "--seconds", "5"], ["fencing"]])
def test_inapplicable_arguments_are_rejected(arguments: list[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        command.run(arguments)
