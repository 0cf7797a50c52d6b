"""Writes the published results into the manual and the README. Run it to do only that."""

import json
import re
from pathlib import Path
from typing import Any, Final

from bench.applications import plot, report
from bench.results import RESULTS, ROOT

PAGE: Final = ROOT / "docs/explanation/performance.md"
README: Final = ROOT / "README.md"
FIGURE: Final = ROOT / "docs/_static/workers.svg"
_BLOCK: Final = re.compile(r"(?s)(<!-- bench\.applications: (\w+) -->\n).*?(<!-- end -->)")
_MISSING: Final = "Not measured yet.\n"


def read_published() -> dict[str, Any]:
    """Return the latest record of each table that was measured with `--write-docs`."""
    records = [
        each for each in map(json.loads, RESULTS.read_text().splitlines()) if each.get("published")
    ]
    return {table: record for record in records for table in record["applications"]}


def describe_run(record: dict[str, Any]) -> str:
    """Return the conditions of a measurement, which all tables must share."""
    return (
        f"Measured at commit {record['commit']} on {record['processors']} cores, with Python "
        f"{record['python']}, {', '.join(record['versions'])}.\nEach figure is the median of "
        f"{record['repeats']} runs, and the web workers share {record['sessions']:,} sessions.\n"
    )


def render_table(table: str, results: report.Results) -> dict[str, str]:
    """Return the blocks of Markdown that show a table's results, by the name in their marker."""
    blocks = {table: (report.sweep_table if table == "sweep" else report.comparison)(results)}
    if table == "fleet":
        blocks["targets"] = report.targets_table(report.list_fleet_targets(results))
    return blocks


def render_files(records: dict[str, Any]) -> dict[Path, str]:
    """Return what each file contains once it shows `records`."""
    tables = {table: record["applications"][table] for table, record in records.items()}
    blocks = {"run": "\n".join(sorted({*map(describe_run, records.values())}))}
    blocks["summary"] = report.summary_table(tables)
    for table, results in tables.items():
        blocks |= render_table(table, results)

    def fill(match: re.Match[str]) -> str:
        return f"{match[1]}\n{blocks.get(match[2]) or _MISSING}\n{match[3]}"

    files = {path: _BLOCK.sub(fill, path.read_text()) for path in (PAGE, README)}
    if "sweep" in tables:
        files[FIGURE] = plot.draw_sweep(tables["sweep"])
    return files


def write() -> None:
    """Update the files."""
    for path, text in render_files(read_published()).items():
        path.write_text(text)


if __name__ == "__main__":
    write()
