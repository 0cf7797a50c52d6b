"""The titles of the rows, the targets, and the Markdown tables."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from bench.applications.report import (
    COROSYNC,
    CURRENT,
    Results,
    Target,
    describe_speed,
    format_figure,
    format_table,
)

STAY: Final = "one node sends"
MOVE: Final = "the sender changes"
CPU: Final = "the same: all daemons' CPU time per message"
ASK: Final = "the sender changes, and waits for an answer"
RARE: Final = "the sender changes, 20 ms apart"
ALL: Final = "all nodes send"
IDLE: Final = "CPU time of an idle daemon in each second"
MEMORY: Final = "resident memory"
LEAVE: Final = "from a daemon's clean stop to the new ring"
ONE_NODE: Final = "from one node"
IN_TURN: Final = "from each node in turn"
BUSY: Final = ", busy host"

TITLES: Final = {
    "three": "3 nodes",
    "busy": "3 nodes, busy host",
    "five": "5 nodes, 0.1 ms per hop",
    "sixteen": "16 nodes",
    "daemon": "3 nodes",
    "pacemaker": "Pacemaker",
    "pmxcfs": "pmxcfs",
}
BLOCKS: Final = {
    "turns": ("three", "busy", "five", "sixteen"),
    "programs": ("pacemaker", "pmxcfs"),
    "daemon": ("daemon",),
}
"""The tables that each block of the manual shows together."""
SPEEDS: Final = {
    "three": {MOVE: 0.65, ASK: 0.6},
    "busy": {MOVE: 0.5, ASK: 0.5, ALL: 0.7},
    "five": {MOVE: 0.75},
    "sixteen": {MOVE: 1.5},
    "daemon": {LEAVE: 0.8},
}
"""The least speed of a row, as a multiple of Corosync's."""


def list_targets(tables: Mapping[str, Results]) -> Iterator[Target]:
    """Yield the targets of the tables that have been measured, as bounds on the time."""
    for table, results in tables.items():
        for row, speed in SPEEDS.get(table, {}).items():
            rounds = results[row]["rounds"]
            title = f"{TITLES[table]}: {row}"
            yield Target(title, "µs", rounds[CURRENT], COROSYNC, rounds[COROSYNC], 1 / speed)


def comparison(tables: Mapping[str, Results], others: Sequence[str] = (COROSYNC,)) -> str:
    """Return one table with the engines' figures, and Unisono's ratio to each of the `others`."""
    rows = [(table, *row) for table, results in tables.items() for row in results.items()]
    header = ["Set-up", "Measured", CURRENT]
    for other in others:
        header += [other, f"{CURRENT} is"]
    lines = [[TITLES[table], row, *_list_cells(row, result, others)] for table, row, result in rows]
    return format_table(header, lines)


def _list_cells(row: str, result: dict[str, Any], others: Sequence[str]) -> Iterator[str]:
    words = ("smaller", "larger") if row in (CPU, IDLE, MEMORY) else ("faster", "slower")
    yield format_figure(result["rounds"][CURRENT], result["unit"])
    for other in others:
        yield format_figure(result["rounds"][other], result["unit"])
        yield describe_speed(result, other, words=words)
