"""Writes the published results into the manual and the README. Run it to do only that."""

import json
import re
from pathlib import Path
from typing import Any, Final

from bench.applications import report
from bench.results import RESULTS, ROOT

PAGE: Final = ROOT / "docs/explanation/performance.md"
CELERY_PAGE: Final = ROOT / "docs/how-to/celery.md"
README: Final = ROOT / "README.md"
_BLOCK: Final = re.compile(r"(?s)(<!-- bench\.applications: (\w+) -->\n).*?(<!-- end -->)")
_MISSING: Final = "Not measured yet.\n"


def read_published(file: Path = RESULTS) -> dict[str, Any]:
    """Return the latest record of each table that was measured with `--write-docs`.

    Records without `rounds` hold only medians, from which no paired ratio can be computed.
    """
    return {
        table: record
        for record in map(json.loads, file.read_text().splitlines())
        if record.get("published") and "rounds" in record
        for table in record["applications"]
    }


def describe_run(record: dict[str, Any]) -> str:
    """Return the conditions of a measurement, which all published tables must share."""
    return (
        f"Measured in {record['rounds']} rounds at commit {record['commit']} on "
        f"{record['processors']} cores, with {record['sessions']:,} sessions,\n"
        f"Python {record['python']}, {', '.join(record['versions'])}.\n"
    )


def render_files(records: dict[str, Any]) -> dict[Path, str]:
    """Return what each file contains once it shows `records`."""
    tables = {table: record["applications"][table] for table, record in records.items()}
    blocks = {table: report.comparison(results) for table, results in tables.items()}
    blocks["run"] = "\n".join(sorted({describe_run(record) for record in records.values()}))
    blocks["summary"] = report.summary(tables)
    if targets := report.list_targets(tables):
        blocks["targets"] = report.targets_table(targets)

    def fill(match: re.Match[str]) -> str:
        return f"{match[1]}\n{blocks.get(match[2]) or _MISSING}\n{match[3]}"

    return {path: _BLOCK.sub(fill, path.read_text()) for path in (PAGE, CELERY_PAGE, README)}


def write() -> None:
    """Update the files."""
    for path, text in render_files(read_published()).items():
        path.write_text(text)


if __name__ == "__main__":
    write()
