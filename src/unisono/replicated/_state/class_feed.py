"""What a member sends to a client's mirror of an application's class.

The member keeps nothing about the mirror. Each request has a `Cursor`, and is answered with the
steps that follow it. The mirror downloads the image only if the history no longer reaches back.
"""

from bisect import bisect_right
from collections.abc import Collection, Iterator
from itertools import islice
from typing import Annotated, Final, TypeAlias

from msgspec import Meta, Struct, msgpack
from msgspec.structs import replace

from unisono._base.limits import KIB
from unisono.replicated._state.history import Calls, History, Step, Verdict
from unisono.replicated._state.memory import Footprint
from unisono.replicated._state.object_state import ObjectState

PAGE_BYTES: Final = 256 * KIB
PAGE_STEPS_MAX: Final = 256
HOLDERS_SHOWN_MAX: Final = 16
"""The number of older holders by which a mirror can tell its rank."""

Count: TypeAlias = Annotated[int, Meta(ge=0)]


class Cursor(Struct, array_like=True):
    """How much of an object a mirror has."""

    lineage: int = -1
    """The log's token base, which changes whenever positions may be used again."""
    changes: int = -1
    """`ObjectState.changes`, or 0 if the object does not exist."""
    position: int = -1
    verified: int = -1
    image_position: int | None = None
    """The position of its image, for as long as the mirror would prefer a later one."""


class Page(Struct, array_like=True):
    """The answer to a cursor. It has an image, steps or a state, or the last two."""

    lineage: int
    steps: list[Step] = []
    is_last: bool = False
    state: ObjectState | None = None
    """The bookkeeping that follows the last page, unless the object does not exist."""
    participants: tuple[bytes, ...] = ()
    image: tuple[bytes, int] | None = None
    """The ID and position of the image that the mirror has to load first."""


class ImageCursor(Struct, array_like=True):
    """How much of an image a mirror has."""

    image: bytes
    record: Count = 0
    offset: Count = 0


def can_resume(cursor: Cursor, state: ObjectState, history: History) -> bool:
    """Return True if the history has all the steps and verdicts that follow the cursor."""
    if cursor.image_position is not None and cursor.image_position < history.position:
        return False
    has_image = cursor.image_position == history.position
    has_verdicts = has_image or cursor.verified >= min(history.position, state.verified)
    return has_verdicts and history.position <= cursor.position <= state.position


def list_steps(cursor: Cursor, history: History) -> tuple[list[Step], bool]:
    """Return a page of steps, and whether the state can follow in the same one."""
    steps: list[Step] = []
    size = 0
    for step in _follow(cursor, history.steps):
        size += len(step.batch.runs if type(step) is Calls else msgpack.encode(step))
        if steps and (size > PAGE_BYTES or len(steps) == PAGE_STEPS_MAX):
            return steps, False
        steps.append(step)
    return steps, size <= PAGE_BYTES


def _follow(cursor: Cursor, steps: list[Step]) -> Iterator[Step]:
    def is_new(index: int) -> bool:
        step = steps[index]
        return step.position > (cursor.verified if type(step) is Verdict else cursor.position)

    start = bisect_right(range(len(steps)), 0, key=is_new)
    return map(steps.__getitem__, range(start, len(steps)))


def summarize(state: ObjectState, client: bytes, participants: Collection[bytes]) -> ObjectState:
    """Return what `client` needs of the bookkeeping, whatever the number of other holders."""
    shown = [*islice(state.holders, HOLDERS_SHOWN_MAX), *participants]
    holders = {each: b"" for each in shown if each in state.holders}
    if client in state.holders:
        holders[client] = state.holders[client]
    voters = [*islice(state.votes, 1), client]
    votes = {each: state.votes[each] for each in voters if each in state.votes}
    return replace(state, holders=holders, votes=votes, writers=[], footprint=Footprint())


class ImageReader:
    """Random access to an image, whose records may be encoded only as they are first needed."""

    def __init__(self, identity: bytes, history: History) -> None:
        self.identity = identity
        """It is unique, since two members' images of one position need not be the same bytes."""
        self._unread = history.read_image()
        self._records: list[bytes] = []

    def read(self, cursor: ImageCursor) -> tuple[bytes, bool] | None:
        """Return a part of a record and whether it is the last, or None after the last record."""
        if cursor.record == len(self._records):
            self._records += islice(self._unread, 1)
        if cursor.record >= len(self._records):
            return None
        record, end = self._records[cursor.record], cursor.offset + PAGE_BYTES
        return record[cursor.offset : end], end >= len(record)
