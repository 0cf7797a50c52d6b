"""Detection of link incidents in periodic readings of the transport's status."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from unisono._base.ids import SECOND, Nanos
from unisono.engine.diagnosis.history import History, Subject
from unisono.engine.incidents import Kind

if TYPE_CHECKING:
    from unisono.engine.status import LinkStatus, RejectionStatus, TransportStatus

LATENCY_US_MIN: Final = 100_000
"""The round-trip time from which even the best link is slow. Every message waits for it."""
QUIET_NS: Final = 4 * SECOND
"""The time without a packet after which a link that is down is neither slow nor one-way."""
REJECTION_QUIET_SECONDS: Final = 10
_READINGS_MIN: Final = {Kind.NO_CONTACT: 2, Kind.ONE_WAY: 2, Kind.LATENCY: 3, Kind.MTU: 3}
"""How many consecutive readings must show a condition, because each can also be transient."""
_KEY_REASONS: Final = ("key-differs", "retired-key", "crypto-differs", "corrupt-or-forged")
_REJECTION_KINDS: Final = {
    **dict.fromkeys(_KEY_REASONS, Kind.KEY_MISMATCH),
    "protocol-version": Kind.VERSION_MISMATCH,
}
_LINK_KINDS: Final = (*_READINGS_MIN, Kind.LOSS, Kind.LINK_DOWN)


@dataclass(slots=True)
class _Previous:
    """A link's counters at the previous reading."""

    answers: int = 0
    arrivals: int = 0
    late_handshakes: int = 0
    heard_at: int = 0
    lost: int = 0
    lost_at: int = 0
    is_lossy: bool = False


class LinkWatch:
    """Begins and ends the incidents that no log event announces."""

    __slots__ = ("_history", "_links", "_rejections", "_streaks")

    def __init__(self, history: History) -> None:
        self._history = history
        self._links: dict[tuple[int, int], _Previous] = {}
        self._streaks: dict[Subject, tuple[int, Nanos]] = {}
        """For each condition that holds, the number of readings and the time of the first."""
        self._rejections: set[Subject] = set()

    def update(self, transport: "TransportStatus", now: Nanos) -> None:
        """Process one reading."""
        previous, self._links = self._links, {}
        for peer in transport.get("peers", ()):
            for link in peer["links"]:
                path = peer["node"], link["link"]
                before = self._links[path] = previous.pop(path, _Previous())
                self._check_link(peer["node"], link, before, now)
                self._check_loss(peer["node"], link, before, now)
        for node, number in previous:  # removed from the configuration
            for kind in _LINK_KINDS:
                self._track(Subject(kind, node, number), "", now)
        self._check_rejections(transport, now)

    def _check_link(self, node: int, link: "LinkStatus", before: _Previous, now: Nanos) -> None:
        number = link["link"]

        def track(kind: Kind, holds: bool, detail: str, value: int = 0) -> None:
            if holds or self._streaks:
                text = f"link {number} {detail.format(value)}" if holds else ""
                self._track(Subject(kind, node, number), text, now, value)

        has_answer = link["answers"] != before.answers
        has_arrival = link["arrivals_while_down"] != before.arrivals
        is_late = link["late_handshakes"] != before.late_handshakes and not link["up"]
        before.answers, before.arrivals = link["answers"], link["arrivals_while_down"]
        before.late_handshakes = link["late_handshakes"]
        if has_answer or has_arrival:
            before.heard_at = now
        is_quiet = now - before.heard_at >= QUIET_NS and not link["up"]
        track(Kind.NO_CONTACT, not link["changes"], "has not come up yet")
        if has_answer or has_arrival or is_quiet:
            is_one_way = has_arrival and not (has_answer or is_late or link["up"])
            track(Kind.ONE_WAY, is_one_way, "receives, but gets no replies")
        if is_late and not has_answer:
            track(Kind.LATENCY, is_late, "is too slow to complete a handshake")
        elif has_answer or is_quiet:
            latency_us = link["last_latency_us"]
            is_slow = link["slow"] or (has_answer and latency_us >= LATENCY_US_MIN)
            track(Kind.LATENCY, is_slow, "has a round-trip time of {} ms", latency_us // 1_000)
        if has_answer:
            track(Kind.MTU, link["is_narrow"], "has a path MTU of {} bytes", link.get("mtu", 0))

    def _check_loss(self, node: int, link: "LinkStatus", before: _Previous, now: Nanos) -> None:
        """Follow the link's own verdict, and date the end of the loss at the last lost ping."""
        if link["lost_pings"] > before.lost:
            before.lost, before.lost_at = link["lost_pings"], now
        number, percent = link["link"], link["loss_percent"]
        if link["lossy"] and (before.lost_at == now or not before.is_lossy):
            detail = f"link {number} loses {percent}% of the pings"
            self._history.begin(Subject(Kind.LOSS, node, number), now, detail, percent)
        elif before.is_lossy and not link["lossy"]:
            self._history.end(Subject(Kind.LOSS, node, number), before.lost_at)
        before.is_lossy = link["lossy"]

    def _track(self, subject: Subject, detail: str, now: Nanos, value: int = 0) -> None:
        """Account for one reading of a condition, which holds unless `detail` is empty."""
        if not detail:
            self._streaks.pop(subject, None)
            self._history.end(subject, now)
            return
        readings, since = self._streaks.get(subject, (0, now))
        self._streaks[subject] = readings + 1, since
        if readings + 1 >= _READINGS_MIN[Kind(subject.kind)]:
            self._history.begin(subject, since, detail, value)

    def _check_rejections(self, transport: "TransportStatus", now: Nanos) -> None:
        """Record peers that cannot be authenticated or are incompatible.

        Anyone can send such packets, so only those that claim a silent, configured peer count.
        """
        silent = {
            peer["node"]
            for peer in transport.get("peers", ())
            if not any(link["up"] for link in peer["links"])
        }
        current = set()
        for rejection in transport.get("complaints", ()):
            node = rejection["node"]
            if node in silent and rejection["seconds_ago"] < REJECTION_QUIET_SECONDS:
                kind = _REJECTION_KINDS.get(rejection["reason"], Kind.CONFIG_MISMATCH)
                subject = Subject(kind, node or 0)
                if subject not in current:
                    self._history.begin(subject, now, _describe_rejection(rejection))
                current.add(subject)
        for subject in self._rejections - current:
            self._history.end(subject, now)
        self._rejections = current


def _describe_rejection(rejection: "RejectionStatus") -> str:
    if _REJECTION_KINDS.get(rejection["reason"]) is Kind.VERSION_MISMATCH:
        return rejection["help"]
    return f"packets are rejected ({rejection['reason']}): {rejection['help']}"
