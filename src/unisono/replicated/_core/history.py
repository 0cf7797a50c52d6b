"""History: which operations are in a state.

Invariants:  an operation counts once, however often its writer had to send it.
"""

from collections.abc import Iterable
from hashlib import sha256

from unisono.replicated._limits import WRITERS_REMEMBERED_MAX


class History:
    """Of one copy of the state."""

    __slots__ = ("chain", "count", "last")

    def __init__(
        self, count: int = 0, chain: bytes = bytes(32), last: Iterable[tuple[bytes, int]] = ()
    ) -> None:
        self.count = count
        """Operations in the state."""
        self.chain = chain
        """Digest of which operations these are, in their order."""
        self.last = dict(last)
        """Number of each writer's last one; who wrote last stands last."""

    def note(self, writer: bytes, number: int) -> bool:
        """Whether this operation is new; it is not from now on."""
        last = self.last
        if number <= last.get(writer, 0):
            return False
        last.pop(writer, None)
        last[writer] = number
        while len(last) > WRITERS_REMEMBERED_MAX:
            del last[next(iter(last))]
        return True

    def add(self, writer: bytes, number: int) -> None:
        """One more operation is in the state."""
        self.count += 1
        self.chain = sha256(self.chain + writer + number.to_bytes(8, "little")).digest()
