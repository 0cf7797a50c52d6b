"""What remains of an object that has run empty, from format level 7.

A member names such objects in a `Reclaim`, which takes them out of the quota. Only a `Dict` leaves
anything behind: its watch history, as a *vacant* object that counts against the budget for
histories. When that budget evicts it, it is *forgotten*.

A `Dict` that does not exist has revision 1, from which a watch begins with its first change. Once
one has been forgotten, its revision would thus go back, and such a watch would miss its whole life.
The revision of a missing `Dict` is therefore the current *turn*, a number above all revisions of
those that have fallen vacant. A watch may continue from a turn unless a `Dict` has been forgotten
that fell vacant in a later one. A Bloom filter exempts most of the names that were never vacant.
These turns have nothing to do with those that transactions take in `turns`.
"""

from typing import Final
from zlib import crc32

from msgspec import Struct

from unisono.store.state.collection_types import CounterState, SetState
from unisono.store.state.commands import ObjectState
from unisono.store.state.dictionary import DictState
from unisono.store.state.job_queue import QueueState
from unisono.store.state.watch_history import FIRST_REVISION, WatchHistory
from unisono.store.wire.calls import DumpPage, from_wire

RECLAIM_LEVEL: Final = 7
_FILTER_BYTES: Final = 2**15
_DELETIONS_MAX: Final = 2**12
_UNUSED, _VACATED, _FORGOTTEN = range(3)
"""The most that has happened to any name with one place in the filter."""


def is_empty(state: ObjectState) -> bool:
    """Return True if an object has no contents, limits or marks of an import."""
    if state.measure():
        return False
    if isinstance(state, CounterState):
        return state.get() == 0
    if isinstance(state, QueueState) and state.import_marks:
        return False
    assert isinstance(state, DictState | QueueState | SetState)
    return not from_wire(DumpPage, state.dump(0, None)).limits


def hash_name(name: bytes) -> int:
    """Return the place of a name in `Vacancies.deletions`."""
    return crc32(name) % _DELETIONS_MAX


class Vacancies(Struct, array_like=True):
    """What is known about all the `Dict` objects that have gone, in bounded space."""

    turn: int = FIRST_REVISION
    base: int = 0
    """The first turn. A lower revision may be of a deleted `Dict`, or of entries that are lost."""
    horizon: int = FIRST_REVISION
    """The latest turn in which one fell vacant that has been forgotten since."""
    names: bytearray = bytearray()
    """The Bloom filter, with one mark for each place. It is empty until the first vacancy."""
    deletions: dict[int, int] = {}
    """The turn that followed the latest deletion. Older cursors must not pass for turns."""

    def start_view(self, token_base: int, floor: int) -> None:
        """Begin above all earlier revisions, at first and whenever entries may have been lost."""
        if not self.base or token_base > self.base:
            self.base = max(self.turn, token_base, floor) + 1
            self.turn = self.base

    def on_vacated(self, name: bytes, history: WatchHistory) -> None:
        """Begin the next turn."""
        self.turn = max(self.turn, history.revision) + 1
        vars(history)["vacated_in"] = self.turn
        self._mark(name, _VACATED)

    def on_forgotten(self, name: bytes, history: WatchHistory) -> None:
        """Invalidate the positions from which a watch would miss that history."""
        self.horizon = max(self.horizon, history.vacated_in)
        self._mark(name, _FORGOTTEN)

    def on_deleted(self, name: bytes, history: WatchHistory) -> None:
        """Invalidate the cursors of a `Dict` that a client has deleted."""
        self.turn = max(self.turn, history.revision) + 1
        self.deletions[hash_name(name)] = self.turn

    def _mark(self, name: bytes, mark: int) -> None:
        self.names = self.names or bytearray(_FILTER_BYTES)
        place = crc32(name) % _FILTER_BYTES
        self.names[place] = max(self.names[place], mark)

    def prepare(self, name: bytes, state: ObjectState) -> None:
        """Give the history of a `Dict` that does not exist yet its first revision."""
        if not self.names or type(state) is not DictState:
            return
        mark = self.names[crc32(name) % _FILTER_BYTES]
        if mark == _UNUSED:
            state.history.begin_at(FIRST_REVISION, FIRST_REVISION, has_predecessor=False)
            return
        is_forgotten = mark == _FORGOTTEN
        earliest = max(self.base, self.deletions.get(hash_name(name), 0))
        if is_forgotten:
            earliest = max(earliest, self.horizon)
        state.history.begin_at(self.turn, earliest, has_predecessor=is_forgotten)
