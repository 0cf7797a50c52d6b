"""Run the trial in `pretalx_trial`. PRETALX_ENVIRONMENT may name an environment to reuse."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.contrib.trial_rig.environments import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

Trial = Callable[..., tuple[int, dict[str, Any]]]


@pytest.fixture
def trial(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Trial:
    """Return a function that runs the trial, and returns its exit status and what it has lost."""
    if not ((given := os.environ.get("PRETALX_ENVIRONMENT")) or shutil.which("python3.13")):
        pytest.skip("needs python3.13")
    command = [sys.executable, "-m", "tests.contrib.pretalx_trial", tmp_path / "run", "--seconds=0"]
    command += ["--environment", given or tmp_path_factory.getbasetemp() / "pretalx"]

    def run(*options: str) -> tuple[int, dict[str, Any]]:
        with subprocess.Popen([*command, *options], cwd=ROOT) as process:
            try:
                process.wait()
            finally:
                process.terminate()
        return process.returncode, json.loads((tmp_path / "run/report.json").read_text())["lost"]

    return run


def test_no_login_and_no_task_is_lost(trial: Trial) -> None:
    status, lost = trial()
    assert status == 0, lost


def test_trial_notices_losses(trial: Trial) -> None:
    status, lost = trial("--early-acks", "--drain=30", "--faults", "kill_worker", "forget_sessions")
    assert status == 1 and lost["logins"] and lost["mails"]
