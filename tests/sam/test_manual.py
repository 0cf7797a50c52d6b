"""Run the example program that the supervision how-to shows."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "supervised_worker.py"


@pytest.mark.long
def test_example_resumes_after_sigkill() -> None:
    with subprocess.Popen([sys.executable, EXAMPLE], stdout=subprocess.PIPE, text=True) as run:
        assert run.stdout is not None
        try:
            _, step, *_, first_pid = run.stdout.readline().split()
            os.kill(int(first_pid), signal.SIGKILL)
            pid = first_pid
            while pid == first_pid:
                previous = int(step)
                _, step, *_, pid = run.stdout.readline().split()
        finally:
            run.terminate()
        assert int(step) > previous
        assert run.stdout.read().endswith("'stopped'>, status=-15, runs=2)\n")
