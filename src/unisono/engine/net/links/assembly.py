"""Reassembly of one peer's fragmented frames, in any order of arrival.

The first fragment received for an index is kept. The number and total size of partial frames are
bounded, and the oldest is evicted first. Authentication is left to the caller.
"""

from collections.abc import Hashable, Iterable
from typing import Final, Generic, NamedTuple, TypeVar

from unisono._base.ids import SECOND, Buffer, Nanos
from unisono.engine.limits import SECURE_PARTIAL_BYTES_MAX, SECURE_PARTIAL_FRAMES_MAX

REASSEMBLY_TIMEOUT_NS: Final = SECOND
"""The reassembly timeout, by which time the ring has long since requested a retransmission."""
Tag = TypeVar("Tag")
"""The type of the caller's data that is stored with each partial frame."""


class Sizes(NamedTuple):
    """The number and sizes of a frame's fragments."""

    fragments: int
    step: int = 0
    """The size of every fragment but the last, or 0 if any size is allowed."""
    last: int = 0
    """The size of the last fragment."""


class Partial(Generic[Tag]):
    """A frame of which some fragments have arrived."""

    __slots__ = ("created_at", "bytes", "missing", "fragments", "tag")

    def __init__(self, tag: Tag, count: int, created_at: Nanos) -> None:
        self.tag = tag
        self.created_at = created_at
        self.bytes = 0
        self.missing = count
        self.fragments: list[bytes | None] = [None] * count


class Assembly(Generic[Tag]):
    """The reassembly buffers for one peer."""

    __slots__ = ("_bytes", "_partials", "conflicting", "dropped", "wrong_size", "repeated")

    def __init__(self) -> None:
        self._partials: dict[Hashable, Partial[Tag]] = {}
        """The partial frames, in order of their first fragment's arrival."""
        self._bytes = 0
        self.conflicting = 0
        """The number of fragments that differed from an earlier one with the same index."""
        self.dropped = 0
        """The number of fragments discarded because their frame was evicted or timed out."""
        self.wrong_size = 0
        """The number of fragments that had the wrong size."""
        self.repeated = 0
        """The number of duplicate fragments."""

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
        """Add fragments from the zero-based index `number`, and return the frame if complete.

        All fragments with the same `key` must have the same fragment count. A completed frame is
        removed, whether or not it turns out to be authentic.
        """
        partial = self._partials.get(key)
        if partial is None:
            partial = self._partials[key] = Partial(tag, sizes.fragments, now)
        self._store(partial, sizes, number, bodies)
        if partial.missing:
            return None
        self.remove(key)
        return b"".join([data for data in partial.fragments if data is not None])

    def _store(
        self, partial: Partial[Tag], sizes: Sizes, first: int, bodies: Iterable[Buffer]
    ) -> None:
        """Copy fragments into the slots that are still empty."""
        slots = partial.fragments
        count, step, last = sizes
        before = partial.bytes
        for number, body in enumerate(bodies, first):
            existing = slots[number]
            if existing is not None:
                if existing == body:
                    self.repeated += 1
                else:
                    self.conflicting += 1
            elif step and len(body) != (last if number == count - 1 else step):
                self.wrong_size += 1
            else:
                slots[number] = bytes(body)
                partial.missing -= 1
                partial.bytes += len(body)
        self._bytes += partial.bytes - before

    def remove(self, key: Hashable) -> None:
        """Discard the partial frame with this key, if any."""
        partial = self._partials.pop(key, None)
        if partial is not None:
            self._bytes -= partial.bytes

    def clear(self) -> None:
        """Discard all partial frames."""
        self._partials.clear()
        self._bytes = 0

    def evict(self) -> list[Partial[Tag]]:
        """Evict and return the oldest partial frames until the limits are met."""
        evict: list[Partial[Tag]] = []
        while (
            len(self._partials) > SECURE_PARTIAL_FRAMES_MAX
            or self._bytes > SECURE_PARTIAL_BYTES_MAX
        ):
            evict.append(self._pop_oldest())
        return evict

    @property
    def deadline(self) -> Nanos | None:
        """When the oldest partial frame expires, or None."""
        if not self._partials:
            return None
        return Nanos(next(iter(self._partials.values())).created_at + REASSEMBLY_TIMEOUT_NS)

    def expire(self, now: Nanos) -> int:
        """Discard the partial frames that have timed out, and return their number."""
        count = 0
        while (due := self.deadline) is not None and due <= now:
            self._pop_oldest()
            count += 1
        return count

    def _pop_oldest(self) -> Partial[Tag]:
        partial = self._partials.pop(next(iter(self._partials)))
        self._bytes -= partial.bytes
        self.dropped += len(partial.fragments) - partial.missing
        return partial
