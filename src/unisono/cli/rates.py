"""Computation of per-second rates from the counters in two status samples."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from unisono.engine.status import Status


_LABELS: Final = {
    "transport port probes": "keepalive probes",
    "transport unlisted": "packets from unknown peers dropped",
    "dropped stranger": "packets from unknown nodes dropped",
    "dropped no peer": "frames dropped: no peer connected",
}


def counters(status: Status) -> dict[str, int]:
    """Return the counters in a status, keyed by their display labels."""
    daemon = status.get("daemon", {})
    transport = daemon.get("transport", {})
    sections: dict[str, Mapping[str, object]] = {
        "messages": status.get("messages") or {},
        "ring": daemon.get("ring_counters", {}),
        "transport": transport,
        "dropped": transport.get("dropped", {}),
    }
    values = {}
    for prefix, section in sections.items():
        for name, value in section.items():
            if isinstance(value, int):
                label = f"{prefix} {name.replace('_', ' ')}"
                values[_LABELS.get(label, label)] = value
    return values


def rates(before: Status, after: Status, seconds: float) -> dict[str, float]:
    """Return the increase per second of each counter, omitting those that did not increase."""
    old, new = counters(before), counters(after)
    return {
        name: round((value - old[name]) / seconds, 1)
        for name, value in new.items()
        if value > old.get(name, value)
    }
