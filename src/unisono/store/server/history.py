"""The outages, absences and changes of primary that follow from the store's recent views."""

from collections.abc import Callable, Iterator, Sequence
from itertools import groupby, pairwise, starmap
from typing import Final, NamedTuple

from msgspec import DecodeError, msgpack
from msgspec.structs import replace

from unisono._base.conditions import Code
from unisono.replication.status import StoreCondition
from unisono.store.server.admin.overview import AbsenceSummary, OutageSummary, PrimarySummary
from unisono.store.state.view_history import PastView

OUTAGE_SECONDS_MIN: Final = 1.0
"""An ordinary view change is shorter, and calls only wait for it."""
ABSENCES_MAX: Final = 100
"""They are part of every answer to a monitor, and each view may add one for each voter."""
_ALL_STOPPED: Final = StoreCondition(Code.STOPPED, "all members had stopped")


class StoreHistory(NamedTuple):
    """The history in an `Overview`, oldest first."""

    outages: tuple[OutageSummary, ...]
    primaries: tuple[PrimarySummary, ...]
    absences: tuple[AbsenceSummary, ...]
    seconds: float
    """How far back it goes."""
    is_agreed: bool


class HistoryReader:
    """Reads views at `now_ms` on the store's clock. `show` turns stored names into those in use."""

    def __init__(
        self, views: Sequence[PastView], now_ms: float, show: Callable[[str], str]
    ) -> None:
        self._views = _restore_lost_time(views)
        self._now_ms = max(now_ms, views[-1].began_ms)
        self._show = show

    def read(self) -> StoreHistory:
        """Return the history. Only the ages in it depend on the member."""
        absences = sorted(self._list_absences(), key=lambda each: (-each.seconds_ago, each.name))
        return StoreHistory(
            tuple(filter(None, starmap(self._find_outage, pairwise(self._views)))),
            tuple(self._list_primaries()),
            tuple(absences[-ABSENCES_MAX:]),
            self._age(self._views[0].began_ms),
            is_agreed=True,
        )

    def _age(self, at_ms: int) -> float:
        return round((self._now_ms - at_ms) / 1000, 3)

    def _find_outage(self, previous: PastView, view: PastView) -> OutageSummary | None:
        """Return the outage that ended with `view`, if there was one."""
        ending = view.ending
        if ending is None and view.has_survivor:
            return None
        latest_ms = view.began_ms
        if ending is not None:
            latest_ms = min(max(ending.stalled_ms, previous.began_ms), latest_ms)
        earliest_ms = min(max(_find_earliest_outage(view), previous.began_ms), latest_ms)
        is_witnessed = ending is not None and ending.earliest_ms is not None
        # Without a witness, even members that were back at once may have been down for long.
        length_ms = view.began_ms - (latest_ms if is_witnessed else earliest_ms)
        if length_ms < 1000 * OUTAGE_SECONDS_MIN:
            return None
        witness = ending if view.has_survivor else None
        return OutageSummary(
            seconds_ago=self._age(latest_ms),
            length_seconds=(view.began_ms - latest_ms) / 1000,
            reason=_decode_reason(witness.reason) if witness else _ALL_STOPPED,
            margin_seconds=(latest_ms - earliest_ms) / 1000,
            member=self._show(witness.member) if witness else "",
            restarted=tuple(map(self._show, view.restarted)),
        )

    def _list_primaries(self) -> Iterator[PrimarySummary]:
        reported = (view for view in self._views if view.primary)
        for name, (first, *_) in groupby(reported, key=lambda view: view.primary):
            yield PrimarySummary(self._age(first.began_ms), first.number, self._show(name))

    def _list_absences(self) -> Iterator[AbsenceSummary]:
        left_in: dict[str, PastView] = {}
        for view in self._views:
            for name in left_in.keys() - view.absent:
                yield self._summarize_absence(name, left_in.pop(name), view)
            left_in = dict.fromkeys(view.absent, view) | left_in
        yield from (self._summarize_absence(name, view, None) for name, view in left_in.items())

    def _summarize_absence(
        self, name: str, first: PastView, end: PastView | None
    ) -> AbsenceSummary:
        """Return the absence from view `first` until view `end`."""
        earliest_ms = min(_find_earliest_end(first), first.began_ms)
        is_bounded = first is not self._views[0]
        return AbsenceSummary(
            name=self._show(name),
            seconds_ago=self._age(first.began_ms),
            length_seconds=None if end is None else (end.began_ms - first.began_ms) / 1000,
            margin_seconds=(first.began_ms - earliest_ms) / 1000 if is_bounded else None,
        )


def _restore_lost_time(views: Sequence[PastView]) -> list[PastView]:
    """Return the views as on a clock that has lost no time before the last of them."""
    restored = []
    lost_ms = 0
    for view in reversed(views):
        ending = view.ending and replace(
            view.ending,
            earliest_ms=view.ending.earliest_ms and view.ending.earliest_ms - lost_ms,
            stalled_ms=view.ending.stalled_ms - lost_ms,
            noticed_ms=view.ending.noticed_ms - lost_ms,
            served_ms=view.ending.served_ms - lost_ms,
        )
        began_ms = view.began_ms - lost_ms
        lost_ms += ending.lost_ms if ending else 0
        served_ms = view.served_ms - lost_ms
        restored.append(replace(view, began_ms=began_ms, served_ms=served_ms, ending=ending))
    return restored[::-1]


def _find_earliest_end(view: PastView) -> int:
    """Return the earliest time for the failure that has ended the view before this one."""
    ending = view.ending
    if ending is None:
        return view.served_ms
    if ending.earliest_ms is not None:
        return min(ending.earliest_ms, ending.stalled_ms)
    # Members whose daemons were frozen may commit in the old view when they thaw, after the outage.
    if view.served_ms > ending.noticed_ms:
        return ending.served_ms
    return max(view.served_ms, ending.served_ms)


def _find_earliest_outage(view: PastView) -> int:
    """Return the earliest time at which commits stopped. They may outlast a member's failure."""
    earliest_ms = _find_earliest_end(view)
    return max(earliest_ms, view.ending.served_ms) if view.ending else earliest_ms


def _decode_reason(data: bytes) -> StoreCondition:
    try:
        return msgpack.decode(data, type=StoreCondition)
    except (DecodeError, UnicodeError):  # one bad entry must not cost every monitor its answer
        return StoreCondition(Code.FAILED, "its reason cannot be read")
