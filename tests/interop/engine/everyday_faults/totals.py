"""Add up the figures of a search, for the manual or to compare two daemons.

Usage: python -m tests.campaigns everyday-faults --runs 60 --json |
       python -m tests.interop.engine.everyday_faults.totals > results.json

It prints a table to standard error, and the input of `tools.generate_everyday_faults_plot` to
standard output.
"""

import json
import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tests.interop.engine.everyday_faults.scoring import TARGETS, Figures, missed_targets, total
from tests.rigs.processor import describe_processor


def summarize(search: Mapping[str, Any]) -> dict[str, Any]:
    """Return the figures of each schedule and their totals, given the runner's JSON output."""
    (campaign,) = search["campaigns"]
    files = Path(search["directory"]).glob("everyday-faults-*/figures.json")
    rows = sorted((json.loads(file.read_text()) for file in files), key=lambda row: row["seed"])
    ours, theirs = (total(Figures(**row[side]) for row in rows) for side in ("unisono", "corosync"))
    played = {None, *(row["seed"] for row in rows)}
    banner = subprocess.run(["corosync", "-v"], capture_output=True, text=True).stdout
    return {
        "corosync_version": banner.split("'")[1],
        "processor": describe_processor(),
        "cores": len(os.sched_getaffinity(0)),
        "unisono": ours._asdict(),
        "corosync": theirs._asdict(),
        "missed_targets": missed_targets(ours, theirs),
        "errors": {
            failure["seed"]: failure["text"]
            for failure in campaign["failures"]
            if failure["seed"] not in played
        },
        "schedules": rows,
        "jobs": search["jobs"],
    }


def format_summary(summary: Mapping[str, Any]) -> str:
    lines = [f"{'':56}{'Unisono':>9}{'Corosync':>10}  target"]
    for name, (title, ratio_max) in TARGETS.items():
        target = f"at most {ratio_max:g}x" if ratio_max else "0"
        missed = "  MISSED" if name in summary["missed_targets"] else ""
        figures = f"{summary['unisono'][name]:9g}{summary['corosync'][name]:10g}"
        lines.append(f"{title:56}{figures}  {target}{missed}")
    lines.append(f"{len(summary['schedules'])} schedules played, {len(summary['errors'])} not")
    return "\n".join(lines)


if __name__ == "__main__":
    totals = summarize(json.load(sys.stdin))
    print(json.dumps(totals, indent=1))
    print(format_summary(totals), file=sys.stderr)
