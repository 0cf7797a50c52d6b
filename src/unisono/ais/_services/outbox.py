"""What programs are told only when it is true for good.

A daemon that is being cut off may apply operations that the others never get: what it writes then
is not written, for the others go on without it. So outputs wait until an operation that comes after
them is certain: then all have what came before it. Of most operations the ring says so when it
delivers them; of the others it is known when one of this daemon is committed.

Interface:   `Outbox`: `applied` after each operation, `certain` when an own one is committed,
             `copied` after a state transfer. With `needs_tick` an own operation is missing.
Invariants:  outputs keep their order; none is given out that a state transfer has taken back.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from itertools import chain

from unisono.ais._wire.objects import Output


class Outbox:
    """Of one daemon."""

    def __init__(self) -> None:
        self._waiting: deque[tuple[bytes, Sequence[Output]]] = deque()
        """Operations with their outputs; empty bytes for those of other daemons."""

    @property
    def needs_tick(self) -> bool:
        """Whether to write a TICK, unless the daemon has written something that is on its way."""
        return bool(self._waiting) and not self._waiting[-1][0]

    def applied(
        self, operation: bytes, outputs: Sequence[Output], *, is_own: bool, is_certain: bool = False
    ) -> Sequence[Output]:
        """The state has applied it, and `drain` gave this: what is to be delivered now.

        `is_certain`: all daemons have the operation.
        """
        if is_certain:
            released = [*chain.from_iterable(before for _, before in self._waiting), *outputs]
            self._waiting.clear()
            return released
        if is_own or outputs:
            self._waiting.append((operation if is_own else b"", outputs))
        return ()

    def certain(self, operation: bytes) -> Iterable[Output]:
        """An own operation cannot get lost any more: what is to be delivered now."""
        if all(own != operation for own, _ in self._waiting):
            return []  # it came with the state of another daemon, and its answer with `catch_up`
        released: list[Output] = []
        while True:
            own, outputs = self._waiting.popleft()
            released += outputs
            if own == operation:
                return released

    def copied(self, caught_up: Sequence[Output]) -> None:
        """The state is another one now; `catch_up` has what programs must know of it."""
        self._waiting.clear()
        self.applied(b"", caught_up, is_own=False)
