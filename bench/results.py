"""The file in which the benchmarks save their figures, and the details saved with every run."""

import json
import os
import platform
import subprocess
import time
from functools import partial
from pathlib import Path
from typing import Any, Final

from tests.rigs.processor import describe_processor

ROOT: Final = Path(__file__).resolve().parents[1]
RESULTS: Final = ROOT / "bench" / "results.jsonl"
Metrics = dict[str, Any]


def run_metadata(data: Path = ROOT, *, is_published: bool = False) -> Metrics:
    """Return the software versions and host details to save with the results.

    Args:
        data: The directory in which the servers keep their data.
        is_published: Whether the manual will show the results.
    """
    is_changed = bool(first_output_line("git", "status", "--porcelain", "src"))
    if is_published and is_changed:
        raise SystemExit("bench: the manual names the measured commit: commit the changes in src")
    return {
        "when": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "commit": first_output_line("git", "rev-parse", "--short", "HEAD"),
        "changed": is_changed,
        "published": is_published,
        "python": platform.python_version(),
        "corosync": first_output_line("corosync", "-v"),
        "kernel": platform.release(),
        "processor": describe_processor(),
        "processors": os.cpu_count(),
        "disk": describe_disk(data),
        "load_before": os.getloadavg()[0],
    }


def describe_disk(directory: Path) -> str:
    """Return the file system of a directory, and the kind of device below it."""
    mount = partial(first_output_line, "findmnt", "--noheadings", "--target", str(directory), "-o")
    subsystems = first_output_line("lsblk", "-ndo", "SUBSYSTEMS", mount("SOURCE")).split(":")
    return mount("FSTYPE") + (f" on a {subsystems[1]} disk" if subsystems[1:] else "")


def save(record: Metrics, file: Path = RESULTS) -> None:
    """Append a record."""
    with file.open("a") as opened:
        print(json.dumps(record), file=opened)


def first_output_line(*argv: str) -> str:
    """Run a command and return its first line of output, or "" if there is none."""
    try:
        text = subprocess.run(
            argv, check=False, capture_output=True, text=True, timeout=10, cwd=ROOT
        ).stdout
    except OSError:
        return ""
    return text.splitlines()[0].strip() if text.strip() else ""
