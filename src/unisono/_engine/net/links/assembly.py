"""Assembly: frames of one peer of which some pieces have come, in any order.

Interface:   `add(key, tag, sizes, number, bodies)` -> the body when its last piece has come.
Invariants:  the first piece for a place stays, whoever sends another; at most so many frames and
             bytes, of which the oldest goes first.
Must not:    whether a body is authentic (its owner).
"""

from collections.abc import Hashable, Iterable
from typing import Final, Generic, NamedTuple, TypeVar

from unisono._base.ids import SECOND, Nanos
from unisono._base.ring_interface import Buffer
from unisono._engine.limits import SECURE_PARTIAL_BYTES_MAX, SECURE_PARTIAL_FRAMES_MAX

PARTIAL_NS: Final = SECOND
"""A frame whose pieces have not come by then is lost; the ring has asked for it again long ago."""
Tag = TypeVar("Tag")
"""What the owner wants to know of a frame that is given up."""


class Sizes(NamedTuple):
    """How a frame was cut."""

    pieces: int
    step: int = 0
    """Bytes of every piece but the last; 0: nobody knows, and any size will do."""
    last: int = 0
    """Bytes of the last."""


class Partial(Generic[Tag]):
    """A frame of which some pieces have come."""

    __slots__ = ("born", "bytes", "missing", "pieces", "tag")

    def __init__(self, tag: Tag, count: int, born: Nanos) -> None:
        self.tag = tag
        self.born = born
        self.bytes = 0
        self.missing = count
        self.pieces: list[bytes | None] = [None] * count


class Assembly(Generic[Tag]):
    """The partial frames of one peer."""

    __slots__ = ("_bytes", "_partials", "contradicted", "dropped", "misfit", "repeated")

    def __init__(self) -> None:
        self._partials: dict[Hashable, Partial[Tag]] = {}
        """By age: a partial frame keeps its place from its first piece on."""
        self._bytes = 0
        self.contradicted = 0
        """Pieces that differ from an earlier one for the same place."""
        self.dropped = 0
        """Pieces of frames that were pushed out or grew too old."""
        self.misfit = 0
        """Pieces that have not the size of their place."""
        self.repeated = 0
        """Pieces that had come before."""

    def __len__(self) -> int:
        return len(self._partials)

    def add(
        self,
        key: Hashable,
        tag: Tag,
        sizes: Sizes,
        number: int,
        bodies: Iterable[Buffer],
        now: Nanos,
    ) -> bytes | None:
        """Add the pieces from `number` (0 is the first) on. The whole, if it is.

        All pieces of one frame agree in `key`, and so in the number of pieces. A whole body is
        removed, authentic or not.
        """
        partial = self._partials.get(key)
        if partial is None:
            partial = self._partials[key] = Partial(tag, sizes.pieces, now)
        self._place(partial, sizes, number, bodies)
        if partial.missing:
            return None
        self.remove(key)
        return b"".join([data for data in partial.pieces if data is not None])

    def _place(
        self, partial: Partial[Tag], sizes: Sizes, first: int, bodies: Iterable[Buffer]
    ) -> None:
        """Copy the pieces to their places, unless these are taken."""
        slots = partial.pieces
        count, step, last = sizes
        before = partial.bytes
        for number, body in enumerate(bodies, first):
            held = slots[number]
            if held is not None:
                if held == body:
                    self.repeated += 1
                else:
                    self.contradicted += 1
            elif step and len(body) != (last if number == count - 1 else step):
                self.misfit += 1
            else:
                slots[number] = bytes(body)
                partial.missing -= 1
                partial.bytes += len(body)
        self._bytes += partial.bytes - before

    def remove(self, key: Hashable) -> None:
        """Forget this frame, if anything of it is here."""
        partial = self._partials.pop(key, None)
        if partial is not None:
            self._bytes -= partial.bytes

    def clear(self) -> None:
        """Forget all frames: their numbers will come again."""
        self._partials.clear()
        self._bytes = 0

    def shed(self) -> list[Partial[Tag]]:
        """Push out the oldest, as many as are beyond the bounds."""
        shed: list[Partial[Tag]] = []
        while (
            len(self._partials) > SECURE_PARTIAL_FRAMES_MAX
            or self._bytes > SECURE_PARTIAL_BYTES_MAX
        ):
            shed.append(self._pop_oldest())
        return shed

    @property
    def deadline(self) -> Nanos | None:
        """When `expire` has something to drop."""
        for partial in self._partials.values():
            return Nanos(partial.born + PARTIAL_NS)
        return None

    def expire(self, now: Nanos) -> int:
        """Drop the frames that are too old; how many."""
        count = 0
        while (due := self.deadline) is not None and due <= now:
            self._pop_oldest()
            count += 1
        return count

    def _pop_oldest(self) -> Partial[Tag]:
        partial = self._partials.pop(next(iter(self._partials)))
        self._bytes -= partial.bytes
        self.dropped += len(partial.pieces) - partial.missing
        return partial
