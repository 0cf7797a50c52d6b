"""Check what the clients of an upgrade test have observed.

A history is a list of events, with times from the monotonic clock that all processes share. The
test records the *outages*, and the clients record everything else:

committed    A message was acknowledged.
delivered    A message was received.
written      The client's counter was acknowledged at this value.
read         A linearizable read returned these counters, by client.
locked       The client held the lock with `token` from `start` to `until`.
appended     A new key was acknowledged under a lock. The client checks these writes itself.
refused      The client did not get that lock, whose holder had this token.
off          A running VM was reported as off.
interrupted  The client lost its connection, its lock or the quorum.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import combinations, pairwise
from typing import Any, NamedTuple


class Event(NamedTuple):
    kind: str
    client: str
    start: float
    end: float
    value: Any = None


class Outage(NamedTuple):
    """A period in which some clients were not expected to work."""

    clients: frozenset[str]
    start: float
    end: float


def violations(events: Sequence[Event], outages: Sequence[Outage]) -> Iterator[str]:
    """Yield a description of each broken guarantee, starting with the name of the rule."""
    by_kind: dict[str, list[Event]] = defaultdict(list)
    for event in sorted(events, key=lambda event: event.end):
        by_kind[event.kind].append(event)
    yield from _check_order(by_kind["delivered"])
    yield from _check_commits(by_kind["committed"], by_kind["delivered"], by_kind["interrupted"])
    yield from _check_writes(by_kind["written"], by_kind["read"])
    yield from _check_snapshots(by_kind["read"])
    yield from _check_locks(by_kind["locked"])
    yield from (f"false off: {event}" for event in by_kind["off"])
    yield from _check_interruptions(by_kind["interrupted"], outages)


def _by_client(events: list[Event]) -> dict[str, list[Event]]:
    clients = defaultdict(list)
    for event in events:
        clients[event.client].append(event)
    return clients


def _check_order(deliveries: list[Event]) -> Iterator[str]:
    positions = {}
    for client, events in _by_client(deliveries).items():
        positions[client] = {event.value: index for index, event in enumerate(events)}
        if len(positions[client]) != len(events):
            yield f"duplicate message: {client} received one twice"
    for (a, first), (b, second) in combinations(positions.items(), 2):
        for x, y in pairwise(message for message in first if message in second):
            if second[x] > second[y]:
                yield f"total order: {a} received {x} before {y}, but {b} after it"


def _check_commits(
    commits: list[Event], deliveries: list[Event], interruptions: list[Event]
) -> Iterator[str]:
    """Find committed messages that a client skipped while it was connected.

    A sender commits one message at a time. A client that has received two of its messages with no
    interruption in between must therefore have received every one that it committed in between.
    """
    committed = {event.value for event in commits}
    latest: dict[str, dict[str, int]] = defaultdict(dict)
    for event in sorted(deliveries + interruptions, key=lambda event: event.end):
        if event.kind == "interrupted":
            latest[event.client].clear()
            continue
        sender, number = event.value.rsplit("/", 1)
        for skipped in range(latest[event.client].get(sender, int(number)) + 1, int(number)):
            if f"{sender}/{skipped}" in committed:
                yield f"lost message: {event.client} skipped {sender}/{skipped}"
        latest[event.client][sender] = int(number)


def _check_writes(writes: list[Event], reads: list[Event]) -> Iterator[str]:
    for writer, acknowledged in _by_client(writes).items():
        for read in reads:
            count = bisect_left(acknowledged, read.start, key=lambda write: write.end)
            if count and read.value.get(writer, 0) < acknowledged[count - 1].value:
                yield (
                    f"lost write: {read.client} read {read.value.get(writer)} for {writer}, after "
                    f"{acknowledged[count - 1].value} had been acknowledged"
                )


def _check_snapshots(reads: list[Event]) -> Iterator[str]:
    """Check that all reads lie on one sequence of states, in which no counter falls."""
    for a, b in pairwise(sorted(reads, key=lambda read: sum(read.value.values()))):
        if any(b.value.get(key, 0) < number for key, number in a.value.items()):
            yield f"total order: {a.client} read {a.value}, but {b.client} read {b.value}"


def _check_locks(holds: list[Event]) -> Iterator[str]:
    for a, b in pairwise(sorted(holds, key=lambda hold: hold.start)):
        if b.start < a.value["until"]:
            yield f"two holders: {a} and {b}"
        if b.value["token"] <= a.value["token"]:
            yield f"fencing token did not increase: {a} and {b}"


def _check_interruptions(interruptions: list[Event], outages: Sequence[Outage]) -> Iterator[str]:
    for event in interruptions:
        if not any(
            event.client in outage.clients and outage.start <= event.end <= outage.end
            for outage in outages
        ):
            yield f"interrupted: {event.client}, whose node was running: {event.value}"
