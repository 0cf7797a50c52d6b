"""Buffering of client outputs until their operations are committed.

A daemon that is being partitioned may apply operations that the majority never receives, and these
are later rolled back. Outputs are therefore held until the same or a later operation is known to be
committed. For most operations the ring reports this on delivery; otherwise it is known when one of
this daemon's own operations commits.

Outputs keep their order, and none is released after a state transfer has rolled it back.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from itertools import chain

from unisono.ais._wire.objects import Output


class Outbox:
    """The outputs of one daemon's uncommitted operations."""

    def __init__(self) -> None:
        self._waiting: deque[tuple[bytes, Sequence[Output]]] = deque()
        """Operations and their outputs. Those of other daemons are represented by empty bytes."""

    @property
    def needs_tick(self) -> bool:
        """Whether held outputs need a further operation from this daemon to be released."""
        return bool(self._waiting) and not self._waiting[-1][0]

    def applied(
        self,
        operation: bytes,
        outputs: Sequence[Output],
        *,
        is_own: bool,
        is_committed: bool = False,
    ) -> Sequence[Output]:
        """Record the outputs of an applied operation and return those that can be delivered.

        `is_committed` means that all daemons have received the operation.
        """
        if is_committed:
            released = [*chain.from_iterable(before for _, before in self._waiting), *outputs]
            self._waiting.clear()
            return released
        if is_own or outputs:
            self._waiting.append((operation if is_own else b"", outputs))
        return ()

    def committed(self, operation: bytes) -> Iterable[Output]:
        """Return the outputs released by the commit of one of this daemon's operations."""
        if all(own != operation for own, _ in self._waiting):
            return []  # applied by state transfer; `catch_up` has supplied the response
        released: list[Output] = []
        while True:
            own, outputs = self._waiting.popleft()
            released += outputs
            if own == operation:
                return released

    def restored(self, caught_up: Sequence[Output]) -> None:
        """Replace the held outputs with those from `State.catch_up` after a state transfer."""
        self._waiting.clear()
        self.applied(b"", caught_up, is_own=False)
