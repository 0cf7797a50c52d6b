"""Writes the published results into the manual and the README. Run it to do only that."""

import json
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from bench.applications import report
from bench.breadth import report as breadth
from bench.results import RESULTS, ROOT

PAGE: Final = ROOT / "docs/explanation/performance.md"
CELERY_PAGE: Final = ROOT / "docs/how-to/celery.md"
README: Final = ROOT / "README.md"
_BLOCK: Final = re.compile(r"(?s)(<!-- bench\.\w+: ([\w-]+) -->\n).*?(<!-- end -->)")
_MISSING: Final = "Not measured yet.\n"


def read_published(file: Path = RESULTS, benchmark: str = "applications") -> dict[str, Any]:
    """Return the latest record of each table of a benchmark that was measured with `--write-docs`.

    Records without `rounds` hold only medians, from which no paired ratio can be computed.
    """
    return {
        table: record
        for record in map(json.loads, file.read_text().splitlines())
        if record.get("published") and "rounds" in record
        for table in record.get(benchmark, ())
    }


def describe_run(record: dict[str, Any]) -> str:
    """Return the conditions of a measurement, which all tables of `bench.applications` share."""
    sessions = f", with {record['sessions']:,} sessions" if "sessions" in record else ""
    return (
        f"Measured in {record['rounds']} rounds at commit {record['commit']}{sessions}, on "
        f"{describe_machine(record)}.\n"
    )


def describe_machine(record: dict[str, Any]) -> str:
    disk = f" and {record['disk']}" if "disk" in record else ""
    versions = ", ".join([f"Python {record['python']}", *record["versions"]])
    return f"{record['processors']} cores ({record['processor']}){disk}.\nVersions: {versions}"


def render_breadth(records: dict[str, Any]) -> dict[str, str]:
    """Return the blocks that show rows of `bench.breadth`."""
    rows = {name: record["breadth"][name] for name, record in records.items()}

    def list_machines(names: Iterable[str]) -> str:
        return "".join(sorted({f"\nMeasured on {describe_machine(records[x])}.\n" for x in names}))

    compared = sum(map(breadth.has_peer, rows.values()))
    scope = f"\nThese are the worst of {compared} rows that were measured beside a peer.\n"
    blocks = {"worst": breadth.worst_rows(rows) + scope + list_machines(rows)}
    blocks["large"] = breadth.large_sizes(rows) + list_machines(rows.keys() & breadth.LARGE_ROWS)
    for name in rows.keys() & {"celery-groups"}:
        blocks[name] = f"{breadth.by_size(rows[name])}\n{describe_run(records[name])}"
    return blocks if rows else {}


def render_files(records: dict[str, Any]) -> dict[Path, str]:
    """Return what each file contains once it shows `records` and the other benchmarks."""
    tables = {table: record["applications"][table] for table, record in records.items()}
    blocks = {table: report.comparison(results) for table, results in tables.items()}
    blocks["run"] = "\n".join(sorted({describe_run(record) for record in records.values()}))
    blocks["summary"] = report.summary(tables)
    for table, record in read_published(RESULTS, "queues").items():
        blocks[table] = f"{report.comparison(record['queues'][table])}\n{describe_run(record)}"
    blocks |= render_breadth(read_published(RESULTS, "breadth"))

    def fill(match: re.Match[str]) -> str:
        return f"{match[1]}\n{blocks.get(match[2]) or _MISSING}\n{match[3]}"

    return {path: _BLOCK.sub(fill, path.read_text()) for path in (PAGE, CELERY_PAGE, README)}


def write() -> None:
    """Update the files."""
    for path, text in render_files(read_published()).items():
        path.write_text(text)


if __name__ == "__main__":
    write()
