"""Rates: how fast the counters of a status grow.

Invariants:  pure; a counter that does not grow has no rate.
"""

from collections.abc import Mapping
from typing import Any, Final

Status = Mapping[str, Any]

COUNTERS: Final = (
    ("messages",),
    ("daemon", "ring_counters"),
    ("daemon", "transport"),
    ("daemon", "transport", "dropped"),
)
"""Where the status has numbers that only grow."""
_LABELS: Final = {
    "transport port probes": "keepalive probes",
    "transport unlisted": "packets from unknown peers dropped",
    "dropped stranger": "packets from unknown nodes dropped",
    "dropped no peer": "frames dropped: no peer connected",
}


def counters(status: Status) -> dict[str, int]:
    """Every growing number of the status, by the last part of its place and its name."""
    found = {}
    for path in COUNTERS:
        part: Any = status
        for name in path:
            part = part.get(name, {})
        for name, value in part.items():
            if isinstance(value, int):
                label = f"{path[-1].removesuffix('_counters')} {name.replace('_', ' ')}"
                found[_LABELS.get(label, label)] = value
    return found


def rates(before: Status, after: Status, seconds: float) -> dict[str, float]:
    """Growth per second of each counter that grew."""
    old, new = counters(before), counters(after)
    return {
        name: round((value - old[name]) / seconds, 1)
        for name, value in new.items()
        if value > old.get(name, value)
    }
