"""The file in which the benchmarks save their figures, and the details saved with every run."""

import os
import platform
import re
import subprocess
import time
from pathlib import Path
from typing import Any, Final

ROOT: Final = Path(__file__).resolve().parents[1]
RESULTS: Final = ROOT / "bench" / "results.jsonl"
Metrics = dict[str, Any]


def run_metadata() -> Metrics:
    """Return the software versions and host details to save with the results."""
    model = re.search(r"model name\s+: (.+)", Path("/proc/cpuinfo").read_text())
    return {
        "when": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "commit": first_output_line("git", "rev-parse", "--short", "HEAD"),
        "changed": bool(first_output_line("git", "status", "--porcelain", "src")),
        "python": platform.python_version(),
        "corosync": first_output_line("corosync", "-v"),
        "kernel": platform.release(),
        "processor": model[1] if model else platform.machine(),
        "processors": os.cpu_count(),
        "load_before": os.getloadavg()[0],
    }


def first_output_line(*argv: str) -> str:
    """Run a command and return its first line of output, or "" if there is none."""
    try:
        text = subprocess.run(
            argv, check=False, capture_output=True, text=True, timeout=10, cwd=ROOT
        ).stdout
    except OSError:
        return ""
    return text.splitlines()[0].strip() if text.strip() else ""
