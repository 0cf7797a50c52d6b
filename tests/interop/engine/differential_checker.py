"""Checks the observations of differential tests and prepares them for comparison.

`check_evs` verifies extended virtual synchrony as seen by process group clients (Moser, Amir,
Melliar-Smith and Agarwal, 1994). `facts` extracts the timing-independent part of an observation,
which must be equal for all drivers.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import combinations, pairwise, permutations
from typing import NamedTuple

from tests.interop.engine.differential_driver import Event, Message, Ring, View
from tests.interop.engine.differential_script import Link, Observation, Phase


class Configuration(NamedTuple):
    """The configuration in which a message is delivered: a ring ID and a group membership."""

    ring: tuple[int, int] | None
    members: tuple[str, ...]


@dataclass
class Segment:
    """The messages that one client received in one configuration."""

    key: Configuration
    previous_ring: tuple[int, int] | None
    """The client's previous ring, or None if this is its first."""
    messages: list[Message]


def segments(observation: Observation, name: str) -> list[Segment]:
    """Split a client's history into one segment per configuration."""
    parts = [Segment(Configuration(None, ()), None, [])]
    for event in _history(observation, name):
        current = parts[-1]
        match event:
            case Message():
                current.messages.append(event)
            case View(members=members):
                parts.append(
                    Segment(current.key._replace(members=members), current.previous_ring, [])
                )
            case Ring(ring=ring) if ring != current.key.ring:
                parts.append(Segment(current.key._replace(ring=ring), current.key.ring, []))
            case _:
                pass
    return parts


def _history(observation: Observation, name: str) -> list[Event]:
    return [event for phase in observation.phases for event in phase.events.get(name, ())]


def _names(observation: Observation) -> list[str]:
    return sorted({name for phase in observation.phases for name in phase.events})


# -- Invariants of a single observation ------------------------------------------------------------


def check_evs(observation: Observation, *, tails: bool) -> None:
    """Assert that an observation satisfies extended virtual synchrony.

    With `tails`, Corosync's behaviour is tolerated: a joining member may miss one message per
    sender from another ring, the one that was partly sent before the join.
    """
    names = _names(observation)
    for name in names:
        _check_integrity(observation, name)
    for phase in settled_phases(observation):
        _check_completeness(observation, phase)
    for one, other in combinations(names, 2):
        _check_order(observation, one, other)
    _check_virtual_synchrony(observation, tails=tails)


def _check_integrity(observation: Observation, name: str) -> None:
    """Check that messages are intact, unique, and in gapless FIFO order within a view."""
    delivered = [event for event in _history(observation, name) if isinstance(event, Message)]
    where = f"{observation.driver}: {name}"
    assert all(message.intact for message in delivered), f"{where} received a corrupted message"
    assert len(set(delivered)) == len(delivered), f"{where} received a duplicate message"
    for segment in segments(observation, name):
        for sender, numbers in _by_sender(segment.messages).items():
            assert sender in segment.key.members, (
                f"{where} received from {sender}, which is not in {segment.key}"
            )
            gaps = [pair for pair in pairwise(numbers) if pair[0] + 1 != pair[1]]
            assert not gaps, f"{where}: gaps in {sender}'s messages in {segment.key}: {gaps}"


def _check_order(observation: Observation, one: str, other: str) -> None:
    """Check that two clients delivered their common messages in the same order."""
    first, second = (
        [event for event in _history(observation, name) if isinstance(event, Message)]
        for name in (one, other)
    )
    in_first, in_second = set(first), set(second)
    assert [event for event in first if event in in_second] == [
        event for event in second if event in in_first
    ], f"{observation.driver}: {one} and {other} disagree on the order"


def _check_completeness(observation: Observation, phase: Phase) -> None:
    """Check that connected clients received every message, and partitioned clients none."""
    for receiver in {**phase.at_start, **phase.at_end}:
        delivered = _by_sender(phase.events.get(receiver, ()))
        where = f"{observation.driver}: {receiver} in {phase.title!r}"
        for sender in {**phase.at_start, **phase.at_end, **delivered}:
            sent, received = phase.numbers(sender), delivered.get(sender, [])
            link = Link(receiver, sender)
            if link in phase.links:
                assert received == sent, (
                    f"{where}: {sender} sent {_span(sent)}, received {_span(received)}"
                )
            elif link in phase.possible_links:
                assert set(received) <= set(sent), f"{where}: {sender} never sent {_span(received)}"
            else:
                assert not received, (
                    f"{where}: received from partitioned {sender}: {_span(received)}"
                )


def _check_virtual_synchrony(observation: Observation, *, tails: bool) -> None:
    """Check that clients that change configuration together delivered the same messages."""
    for missed in missed_messages(observation):
        assert tails and missed.is_tail, f"{observation.driver}: {missed}"


class MissedMessage(NamedTuple):
    """A message that `other` delivered in configuration `key` but `name` did not."""

    name: str
    other: str
    key: Configuration
    message: Message
    is_tail: bool
    """True if it is the first message in `key` from a sender that came from another ring."""


def missed_messages(observation: Observation) -> list[MissedMessage]:
    """Return all violations of virtual synchrony between pairs of clients."""
    groups: dict[tuple[Configuration, Configuration | None], list[tuple[str, Segment]]] = {}
    at_end = observation.phases[-1].at_end
    for name in _names(observation):
        parts = segments(observation, name)
        for segment, after in zip(parts, [*parts[1:], None], strict=True):
            if after is not None or name in at_end:
                transition = (segment.key, after.key if after is not None else None)
                groups.setdefault(transition, []).append((name, segment))
    return [
        missed
        for members in groups.values()
        for (one, first), (other, second) in permutations(members, 2)
        for missed in _missed_between(
            one, first, other, second, {n: s.previous_ring for n, s in members}
        )
    ]


def _missed_between(
    one: str,
    first: Segment,
    other: str,
    second: Segment,
    origins: Mapping[str, tuple[int, int] | None],
) -> Iterator[MissedMessage]:
    seen_senders: set[str] = set()
    delivered = set(first.messages)
    for message in second.messages:
        sender = message.sender
        if message not in delivered:
            is_newcomer = sender in origins and origins[one] != origins[sender]
            is_tail = is_newcomer and sender not in seen_senders
            yield MissedMessage(one, other, first.key, message, is_tail)
        seen_senders.add(sender)


def _by_sender(events: Iterable[Event]) -> dict[str, list[int]]:
    numbers: dict[str, list[int]] = {}
    for event in events:
        if isinstance(event, Message):
            numbers.setdefault(event.sender, []).append(event.number)
    return numbers


def _span(numbers: list[int]) -> str:
    return f"{numbers[0]}..{numbers[-1]} ({len(numbers)})" if numbers else "none"


def settled_phases(observation: Observation) -> list[Phase]:
    """Return the settled phases, each merged with the unsettled phases that precede it."""
    settled: list[Phase] = []
    merged: Phase | None = None
    for phase in observation.phases:
        merged = phase if merged is None else _merge(merged, phase)
        if phase.is_settled:
            settled.append(merged)
            merged = None
    return settled


def _merge(one: Phase, other: Phase) -> Phase:
    names = {**one.events, **other.events}
    return Phase(
        [*one.steps, *other.steps],
        one.at_start,
        one.links & other.links,
        one.possible_links | other.possible_links,
        {n: [*one.sent.get(n, ()), *other.sent.get(n, ())] for n in {**one.sent, **other.sent}},
        {n: [*one.events.get(n, ()), *other.events.get(n, ())] for n in names},
        other.at_end,
    )


# -- Comparison between observations ---------------------------------------------------------------


class Fact(NamedTuple):
    """The timing-independent part of what one client saw during one phase."""

    views: tuple[View, ...]
    rings: tuple[tuple[int, ...], ...]
    messages: dict[str, set[int]]
    """Message numbers by sender, for the senders that stayed reachable throughout."""


Facts = dict[tuple[str, str], Fact]
"""Facts, keyed by phase title and client name."""


def facts(observation: Observation) -> Facts:
    """Return the facts for every phase and client, which must not depend on the driver."""
    return {
        (f"{number}: {phase.title}", name): _fact(phase, name)
        for number, phase in enumerate(observation.phases)
        for name in phase.at_end
    }


def _fact(phase: Phase, name: str) -> Fact:
    events = phase.events[name]
    is_new = name not in phase.at_start
    firsts = (index for index, event in enumerate(events) if isinstance(event, View))
    events = events[next(firsts) if is_new else 0 :]
    views = tuple(_sorted_view(event) for event in events if isinstance(event, View))
    rings = tuple(event.members for event in events if isinstance(event, Ring))
    if not phase.at_start:  # the merge order at start-up depends on timing
        views, rings = views[-1:], rings[-1:]
    return Fact(views, rings, _deterministic_messages(phase, name))


def _sorted_view(view: View) -> View:
    return View(view.members, tuple(sorted(view.joined)), tuple(sorted(view.left)))


def _deterministic_messages(phase: Phase, name: str) -> dict[str, set[int]]:
    """Return the messages from the senders that `name` could reach throughout the phase."""
    delivered = _by_sender(phase.events[name])
    steady = {link.other for link in phase.links if link.one == name}
    return {sender: set(numbers) for sender, numbers in delivered.items() if sender in steady}
