"""Writes the published results into the manual and the README. Run it to do only that."""

import json
import re
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from bench.applications import report
from bench.breadth import tables
from bench.results import RESULTS, ROOT
from bench.waiting import report as waiting

PAGE: Final = ROOT / "docs/explanation/performance.md"
CELERY_PAGE: Final = ROOT / "docs/how-to/celery.md"
FEATURES_PAGE: Final = ROOT / "bench/features.md"
README: Final = ROOT / "README.md"
_BLOCK: Final = re.compile(r"(?s)(<!-- bench\.(\w+): ([\w-]+) -->\n).*?(<!-- end -->)")
_MISSING: Final = "Not measured yet.\n"


def read_published(
    file: Path = RESULTS,
    benchmark: str = "applications",
    is_wanted: Callable[[str, Any], bool] = lambda _table, _figures: True,
) -> dict[str, Any]:
    """Return the latest record of each table of a benchmark that was measured with `--write-docs`.

    Records without `rounds` hold only medians, from which no paired ratio can be computed.
    """
    return {
        table: record
        for record in map(json.loads, file.read_text().splitlines())
        if record.get("published") and "rounds" in record
        for table, figures in record.get(benchmark, {}).items()
        if is_wanted(table, figures)
    }


def describe_run(record: dict[str, Any]) -> str:
    """Return the conditions of a measurement, which all tables of `bench.applications` share."""
    sessions = f", with {record['sessions']:,} sessions" if "sessions" in record else ""
    rounds = f"{record['rounds']} rounds" if record["rounds"] > 1 else "one round"
    return (
        f"Measured in {rounds} at commit {record['commit']}{sessions}, on "
        f"{describe_machine(record)}.\n"
    )


def describe_machine(record: dict[str, Any]) -> str:
    disk = f" and {record['disk']}" if "disk" in record else ""
    versions = ", ".join([f"Python {record['python']}", *record["versions"]])
    return f"{record['processors']} cores ({record['processor']}){disk}.\nVersions: {versions}"


def read_breadth(file: Path) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return each row's latest record beside a peer, and each large row's latest with two sizes."""
    compared = read_published(file, "breadth", lambda *row: any(tables.list_pairs(*row)))
    grown = read_published(
        file, "breadth", lambda x, runs: x in tables.LARGE_ROWS and len(runs) > 1
    )
    return compared, grown


def drop_superseded(file: Path = RESULTS) -> None:
    """Delete the published records that no page shows any more. The git history keeps them."""
    latest = [read_published(file, each) for each in ("applications", "queues", "waiting")]
    shown = [record for each in (*latest, *read_breadth(file)) for record in each.values()]
    lines = file.read_text().splitlines(keepends=True)
    records = zip(lines, map(json.loads, lines), strict=True)
    file.write_text("".join(line for line, x in records if x in shown or not x.get("published")))


def render_breadth(file: Path = RESULTS) -> dict[str, str]:
    """Return the blocks that show rows of `bench.breadth`."""
    compared, grown = read_breadth(file)
    rows, large = ({x: each[x]["breadth"][x] for x in each} for each in (compared, grown))
    scope = f"\nThese are the worst of {len(rows)} rows that were measured beside a peer.\n"
    blocks = {
        "worst": tables.worst_rows(rows) + scope,
        "features": tables.all_rows(rows, compared),
        "large": tables.large_sizes(large, grown),
    }
    for name, runs in rows.items():
        table = tables.by_size(runs) if name == "celery-groups" else tables.all_steps(name, runs)
        blocks[name] = f"{table}\n{describe_run(compared[name])}"
    return blocks


def render_waiting(file: Path = RESULTS) -> dict[str, str]:
    """Return the blocks that show tables of `bench.waiting`."""
    records = read_published(file, "waiting")
    blocks = {}
    for block, names in waiting.BLOCKS.items():
        shown = {name: records[name]["waiting"][name] for name in names if name in records}
        if shown:
            titles = defaultdict(list)
            for name in shown:
                titles[describe_run(records[name])].append(waiting.TITLES[name])
            conditions = [
                f"{'; '.join(each)}: m{run[1:]}" if len(titles) > 1 else run
                for run, each in titles.items()
            ]
            blocks[block] = "\n".join([waiting.comparison(shown), *conditions])
    return blocks


def render_files(records: dict[str, Any]) -> dict[Path, str]:
    """Return what each file contains once it shows `records` and the other benchmarks."""
    results = {table: record["applications"][table] for table, record in records.items()}
    blocks = {table: report.comparison(each) for table, each in results.items()}
    blocks["run"] = "\n".join(sorted({describe_run(record) for record in records.values()}))
    blocks["summary"] = report.summary(results)
    for table, record in read_published(RESULTS, "queues").items():
        blocks[table] = f"{report.comparison(record['queues'][table])}\n{describe_run(record)}"
    others = {"breadth": render_breadth(), "waiting": render_waiting()}

    def fill(match: re.Match[str]) -> str:
        start, benchmark, name, end = match.groups()
        block = others.get(benchmark, blocks).get(name)
        return f"{start}\n{block or _MISSING}\n{end}"

    return {
        path: _BLOCK.sub(fill, path.read_text())
        for path in (PAGE, CELERY_PAGE, FEATURES_PAGE, README)
    }


def write() -> None:
    """Update the files."""
    drop_superseded()
    for path, text in render_files(read_published()).items():
        path.write_text(text)


if __name__ == "__main__":
    write()
