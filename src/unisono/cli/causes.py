"""Which event explains which, so that a history lists one incident for each cause."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from math import inf
from typing import TYPE_CHECKING, Final

from unisono.cli.departures import (
    DEGRADED_LINK_KINDS,
    LAG_SECONDS,
    LEAD_SECONDS,
    RECOVERY_SECONDS,
    find_detection_seconds,
)
from unisono.cli.events import LINK_KINDS, RECURRENCE_SECONDS, RING_GAP, STORE_GAP, Event
from unisono.cli.store_events import ABSENCE, NEW_PRIMARY, OUTAGE
from unisono.engine.incidents import Kind

if TYPE_CHECKING:
    from unisono.engine.status import Status

_REJECTIONS: Final = Kind.VERSION_MISMATCH, Kind.KEY_MISMATCH, Kind.CONFIG_MISMATCH
_RING_FAULTS: Final = (
    *_REJECTIONS, Kind.INTERFACE_MISSING, Kind.STUTTERING, Kind.PAUSED, *DEGRADED_LINK_KINDS,
    Kind.LINK_DOWN, Kind.NO_CONTACT,
)  # fmt: skip
"""The faults that disturb a ring, of which each can cause the later ones."""
_RING_SYMPTOMS: Final = (
    Kind.RING, Kind.EXCLUDED, Kind.TOKEN_LOST, Kind.MISSED_MESSAGES, Kind.NO_QUORUM,
)  # fmt: skip
_OTHER_ASPECTS: Final[dict[str, str]] = {
    Kind.PAUSED: Kind.STUTTERING,
    Kind.HOST_NOT_READY: Kind.INTERFACE_MISSING,
}
"""The kinds that a node reports of itself together with another."""
_EFFECTS: Final = frozenset((
    *_RING_FAULTS, *_RING_SYMPTOMS, *_OTHER_ASPECTS, Kind.STARTED, OUTAGE, NEW_PRIMARY, RING_GAP,
    STORE_GAP,
))  # fmt: skip
"""The kinds that can have a cause, besides absences. A busy host reports hundreds of others."""


def group_by_cause(events: Iterable[Event], status: Status) -> list[Event]:
    """Put each event under the one that explains it, and return those, newest first."""
    window = find_detection_seconds(status) + LEAD_SECONDS
    now = status["diagnosis"]["time"] if "diagnosis" in status else inf
    causes: list[Event] = []
    for event in sorted(events, key=lambda each: (_rank(each, window), each.time, each.link or 0)):
        can_have_cause = event.kind in _EFFECTS or bool(event.subjects)
        found = [
            index
            for index, cause in enumerate(causes if can_have_cause else ())
            if any(_disturbs_ring(part, event, now) for part in (cause, *cause.consequences))
            or _affects_store(cause, event, window)
        ]
        if not found:
            causes.append(event)
            continue
        index = min(found, key=lambda i: abs(causes[i].time - event.time))
        cause = causes[index]
        added = replace(event, consequences=()), *event.consequences
        consequences = sorted([*cause.consequences, *added], key=lambda each: each.time)
        causes[index] = replace(
            cause,
            is_warning=cause.is_warning or event.kind == OUTAGE,
            consequences=tuple(consequences),
        )
    return sorted(_fold_recurrences(causes), key=lambda event: event.time)[::-1]


def _fold_recurrences(events: Iterable[Event]) -> list[Event]:
    """Return one event for the repeated faults of the same links that have no other cause."""
    folded: list[Event] = []
    latest: dict[object, int] = {}
    for event in sorted(events, key=lambda each: each.time):
        key = event.kind, event.link, event.nodes
        before = folded[latest[key]] if key in latest else None
        if before and before.end and event.start - before.end <= RECURRENCE_SECONDS:
            folded[latest[key]] = replace(
                event,
                start=before.start,
                count=before.count + event.count,
                earlier=(*before.earlier, (before.time, before.end), *event.earlier),
                consequences=(*before.consequences, *event.consequences),
            )
            continue
        if event.kind in LINK_KINDS:
            latest[key] = len(folded)
        folded.append(event)
    return folded


def _rank(event: Event, window: float) -> tuple[int, int]:
    """Order events so that each comes after all that could explain it."""
    if event.is_gap:
        return 6, 0
    if event.kind == NEW_PRIMARY or (event.kind == Kind.STARTED and not event.subjects):
        return 5, 0
    if event.kind == OUTAGE:
        return 4 if _is_view_change(event, window) else 2, 0
    if event.kind == ABSENCE:
        return 3, 0
    if event.subjects:
        return 1, 0
    if event.kind in _RING_SYMPTOMS:
        return 1, 1
    return 0, _RING_FAULTS.index(event.kind) if event.kind in _RING_FAULTS else len(_RING_FAULTS)


def _is_view_change(outage: Event, window: float) -> bool:
    """Return True if an outage was no longer than it may take to lose or regain a voter."""
    return outage.latest_end - outage.earliest <= window


def _affects_store(cause: Event, effect: Event, window: float) -> bool:
    """Return True if `cause` explains an event of the store or a gap, within `window` seconds."""
    # What a departure does to the store, the fault that has led to the departure does too.
    departures = [x for x in cause.consequences if x.subjects and x.kind != ABSENCE]
    if any(_affects_store(each, effect, window) for each in departures):
        return True
    if not cause.earliest - LEAD_SECONDS <= effect.time <= cause.latest_end + LAG_SECONDS:
        return False
    is_departure = bool(cause.subjects) and cause.kind != ABSENCE
    begins_with_it = bool(cause.subjects) and effect.earliest <= cause.time + window
    outages = [each for each in (cause, *cause.consequences) if each.kind == OUTAGE]
    is_in_outage = any(effect.time <= each.latest_end + LAG_SECONDS for each in outages)
    ends_with_it = effect.latest_end <= cause.latest_end + RECOVERY_SECONDS
    if effect.is_gap:
        return (is_in_outage or begins_with_it) and ends_with_it
    if effect.kind == OUTAGE and _is_view_change(effect, window):
        is_return = bool(cause.subjects) and effect.latest_end >= cause.latest_end - LEAD_SECONDS
        return is_in_outage or begins_with_it or is_return
    if effect.kind == OUTAGE:
        return is_departure and begins_with_it
    if effect.kind == ABSENCE:
        is_same_node = is_departure and effect.subjects[0] in cause.subjects
        return (is_same_node or is_in_outage) and ends_with_it
    if effect.kind == NEW_PRIMARY:
        return is_in_outage or begins_with_it
    return effect.kind == Kind.STARTED and not effect.subjects and is_in_outage


def _disturbs_ring(cause: Event, effect: Event, now: float) -> bool:
    """Return True if `effect` is what the ring or a link has made of a fault."""
    if cause.kind not in _RING_FAULTS or cause.subjects:
        return False
    since = cause.start - max(cause.margin or 0, LEAD_SECONDS)
    if not since <= effect.start <= cause.latest_end + LAG_SECONDS:
        return False
    if _is_later_fault(effect, cause):
        return False
    is_involved = not cause.nodes.isdisjoint(effect.nodes | effect.peers)
    # A fault that lasts for days must not hide everything else that happens to the ring.
    begins_with_it = effect.start <= cause.time + RECOVERY_SECONDS
    if cause.kind in _REJECTIONS and (is_involved or effect.kind in _REJECTIONS):
        # The two sides accuse each other, and one of them stays out or exits.
        is_symptom = effect.kind in (*_REJECTIONS, *LINK_KINDS, *_RING_SYMPTOMS)
        return (is_symptom or bool(effect.subjects)) and (is_involved or begins_with_it)
    if _outlasts(effect, cause, now):
        return False
    if effect.kind in _RING_SYMPTOMS:
        if is_involved and cause.kind in (*DEGRADED_LINK_KINDS, Kind.STUTTERING):
            return True
        is_at_other_end = not effect.nodes.isdisjoint(cause.peers)
        return begins_with_it and (is_involved or is_at_other_end or not effect.nodes)
    if effect.kind in _OTHER_ASPECTS:
        return is_involved and cause.kind == _OTHER_ASPECTS[effect.kind]
    if effect.kind not in LINK_KINDS or not is_involved:
        return False
    if effect.kind != cause.kind:
        return cause.link in (None, effect.link)
    if effect.link == cause.link:  # not all peers notice it at once
        return cause.nodes <= effect.nodes and effect.start < cause.latest_end
    return effect.nodes == cause.nodes and abs(effect.start - cause.start) <= LAG_SECONDS


def _is_later_fault(effect: Event, cause: Event) -> bool:
    """Return True if nodes or a link have failed after `cause` was over, and not just briefly."""
    is_outage = bool(effect.subjects) or effect.kind == Kind.LINK_DOWN
    end = cause.latest_end
    return is_outage and effect.start > end and effect.latest_end > end + LAG_SECONDS


def _outlasts(effect: Event, cause: Event, now: float) -> bool:
    if cause.kind == Kind.PAUSED:  # between its pauses, a busy host is as good as any
        pauses = *cause.earlier, (cause.time, cause.latest_end)
        until = min(effect.latest_end, now) - LAG_SECONDS
        since = effect.time + LEAD_SECONDS
        return not any(start <= since and until <= end for start, end in pauses)
    if effect.is_ongoing:
        return now > cause.latest_end + LAG_SECONDS
    return effect.latest_end > cause.latest_end + RECOVERY_SECONDS
