"""Ring parameters and delivery assertions shared by the interop tests.

Rings that consist only of `c` nodes are controls, which validate the test itself.
"""

import itertools
from collections.abc import Collection, Iterable
from typing import Any

import pytest

from tests.rigs.namespaces.cpg_client import Event
from tests.rigs.namespaces.ring import RingLab

_NUMBERS = itertools.count()
"""Counter that keeps marker labels unique."""
SLOW = (pytest.mark.slow,)
"""Marks for cases that repeat another case with another transport or ring size."""
CONTROL = SLOW
"""Marks for cases with only Corosync in the ring, which check the test itself."""
NETS = (("udpu", 4), ("udp", 6), ("udp", 4), ("udpu", 6))


def ring(
    kinds: str,
    transport: str,
    family: int,
    *more: object,
    marks: Collection[pytest.MarkDecorator] = (),
) -> Any:
    """Return a pytest parameter set with an ID such as `cuc-udpu4`."""
    return pytest.param(
        kinds,
        transport,
        family,
        *more,
        marks=marks,
        id="-".join([kinds, f"{transport}{family}", *map(str, more)]),
    )


def assert_same(events: Iterable[Event], count: int | None = None) -> None:
    """Assert that the counters show identical, intact sequences, of `count` messages if given."""
    tallies = list(events)
    assert len({(e["count"], e["crc"]) for e in tallies}) == 1, tallies
    assert all(e["bad"] == 0 for e in tallies), tallies
    if count is not None:
        assert tallies[0]["count"] == count, tallies
        assert all(e["gaps"] == 0 for e in tallies), tallies


def history(lab: RingLab, node: int, label: str) -> list[Event]:
    """Return the view, done and mark events that `node` reported after the marker `label`.

    Each event includes the delivery counters, so by virtual synchrony the result is identical on
    all nodes that stayed together.
    """
    client = lab.clients[node]
    start = client.last("mark", label=label)
    assert start is not None
    events = client.events[client.events.index(start) + 1 :]
    return [
        {
            key: sorted(value) if isinstance(value, list) else value
            for key, value in event.items()
            if key not in ("t", "gaps")
        }
        for event in events
        if event["ev"] in ("view", "done", "mark")
    ]


def assert_load_ordered(lab: RingLab, nodes: Iterable[int] = (), messages: int = 500) -> None:
    """Send from these hosts (default: all) and assert complete, totally ordered delivery."""
    senders = sorted(nodes or lab.clients)
    label = f"load {next(_NUMBERS)}"
    lab.mark(f"before {label}", senders)
    lab.send(messages, 100, senders)
    lab.finish(senders)
    assert_same(lab.mark(f"after {label}", senders), messages * len(senders))
