"""Run the example program from the supervision how-to."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

PAGE = Path(__file__).resolve().parents[2] / "docs" / "how-to" / "supervise-a-process.md"


@pytest.mark.long
def test_howto_program_resumes_after_sigkill(tmp_path: Path) -> None:
    [program] = re.findall(r"(?ms)^   ```python\n(.*?)^   ```", PAGE.read_text())
    file = tmp_path / "steps.py"
    file.write_text(re.sub(r"(?m)^   ", "", program))
    steps, pids = [], []
    with subprocess.Popen([sys.executable, str(file)], stdout=subprocess.PIPE, text=True) as run:
        assert run.stdout is not None
        for line in run.stdout:
            if not line.startswith("step"):
                assert line == "Outcome(reason=<Reason.EXITED: 'exited'>, status=0, runs=2)\n"
                break
            _, step, *_, pid = line.split()
            steps.append(int(step))
            pids.append(int(pid))
            if step == "2":
                os.kill(int(pid), signal.SIGKILL)
    assert steps == [1, 2, 3, 4, 5]
    assert pids[0] == pids[1] != pids[2] == pids[4]
