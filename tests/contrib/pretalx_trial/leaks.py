"""Judges whether resources level off. Pass a samples.jsonl to judge a run that is in progress.

The first third of a run fills caches and buffers. The last third is compared with the second, by
their medians. Disk use rises until each checkpoint, and descriptors move between the members with
the clients, so for those two, the peak of the last third is compared with the peak before it.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

NOISE = {"memory_mb": 2, "disk_mb": 5, "descriptors": 4, "threads": 2}
NOISE |= {"live_mb": 0.1, "other_mb": 0.1, "objects": 2, "locks": 2}
SURVIVORS = {"store", "member0", "gunicorn", "gunicorn child", "worker0", "worker0 child"}

Sample = dict[str, Any]


class Trend(NamedTuple):
    name: str
    resource: str
    before: float
    after: float
    growth_max: float


def _compare(thirds: list[list[Sample]], key: str) -> tuple[float, float]:
    first, second, last = ([each[key] for each in third] for third in thirds)
    if key in ("disk_mb", "descriptors"):
        return max(first + second), max(last)
    return median(second), median(last)


def find_trends(samples: list[Sample]) -> Iterator[Trend]:
    """Yield the trends of the processes that lived through the run, and of all disks."""
    end = max((each["seconds"] for each in samples), default=0) + 1
    series: dict[tuple[str, int | None], list[list[Sample]]] = {}
    for each in samples:
        thirds = series.setdefault((each["name"], each.get("pid")), [[], [], []])
        thirds[3 * each["seconds"] // end].append(each)
    series = {key: thirds for key, thirds in series.items() if all(thirds)}
    for (name, _), thirds in series.items():
        for key in sorted(NOISE.keys() & thirds[0][0].keys()):
            before, after = _compare(thirds, key)
            yield Trend(name, key, round(before, 2), round(after, 2), NOISE[key])


def judge(path: Path) -> dict[str, list[str]]:
    """Return what is `level` and what `leaks`. A survivor without samples counts as a leak."""
    trends = [*find_trends([*map(json.loads, path.read_text().splitlines())])]
    missing = sorted(SURVIVORS - {each.name for each in trends})
    verdicts = {"level": [], "leaks": [f"{name} did not live through the run" for name in missing]}
    for name, resource, before, after, growth_max in trends:
        text = f"{name} {resource}: {before} to {after}, may grow by {growth_max}"
        verdicts["leaks" if after - before > growth_max else "level"].append(text)
    return verdicts


if __name__ == "__main__":
    print(json.dumps(judge(Path(sys.argv[1])), indent=2))
