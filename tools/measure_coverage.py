"""Run a command with branch coverage in all of its Python processes, and report on each package."""

import json
import os
import shutil
import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import coverage

ROOT: Final = Path(__file__).resolve().parents[1]
OUTPUT: Final = ROOT / "build" / "coverage"
CORES: Final = ("engine/totem", "replication/protocol", "fencing/core", "store/state")
"""The packages that the guarantees rest on."""
CORE_PERCENT_MIN: Final = 99.5


def sum_by_package(files: Mapping[str, Any]) -> dict[str, Counter[str]]:
    """Add up the files of a JSON report for each product and each package directly inside it."""
    sums: dict[str, Counter[str]] = defaultdict(Counter)
    for name, file in files.items():
        summary = file["summary"]
        directories = Path(name).parent.relative_to("src/unisono").parts
        for package in {"all", "/".join(directories[:1]), "/".join(directories[:2])} - {""}:
            sums[package].update(
                total=summary["num_statements"] + summary["num_branches"],
                missing=summary["missing_lines"] + summary["missing_branches"],
            )
    return sums


def percent(counts: Counter[str]) -> float:
    return 100 * (1 - counts["missing"] / max(1, counts["total"]))


def format_table(sums: Mapping[str, Counter[str]]) -> Iterator[str]:
    yield f"{'package':28}{'lines and branches':>19}{'missing':>9}{'covered':>9}"
    for package in sorted(sums, key=lambda name: (name == "all", name)):
        counts = sums[package]
        name = f"  {package}" if "/" in package else package
        yield f"{name:28}{counts['total']:19}{counts['missing']:9}{percent(counts):8.2f}%"


def report() -> list[str]:
    """Combine the processes' data, print the table, and return the cores that fall short."""
    measured = coverage.Coverage(data_file=OUTPUT / "data", config_file=ROOT / "pyproject.toml")
    measured.combine()
    measured.save()
    measured.html_report(directory=str(OUTPUT / "html"))
    measured.json_report(outfile=str(OUTPUT / "coverage.json"))
    sums = sum_by_package(json.loads((OUTPUT / "coverage.json").read_bytes())["files"])
    print(*format_table(sums), f"details: {OUTPUT}/html/index.html and coverage.json", sep="\n")
    return [package for package in CORES if percent(sums[package]) < CORE_PERCENT_MIN]


def main(command: Sequence[str]) -> int:
    """Return the command's exit status, or 1 if it succeeds but a core falls short."""
    shutil.rmtree(OUTPUT, ignore_errors=True)
    OUTPUT.mkdir(parents=True)
    # With these, every interpreter of this environment measures itself from its start.
    environment = os.environ | {
        "COVERAGE_PROCESS_START": str(ROOT / "pyproject.toml"),
        "COVERAGE_FILE": str(OUTPUT / "data"),
    }
    status = subprocess.run(command, env=environment, check=False).returncode
    short = report()
    if short:
        print(f"below {CORE_PERCENT_MIN}%: {', '.join(short)}", file=sys.stderr)
    return status or int(bool(short))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
