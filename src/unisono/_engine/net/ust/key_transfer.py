"""Transfer of authkeys between nodes, in chunks.

A key is resent a bounded number of times, until the recipient reports over the ring that it has it.
Only one key per peer is reassembled at a time.
"""

from dataclasses import dataclass
from typing import Final

from unisono._base.crypto.keys import AUTHKEY_BYTES_MAX, AUTHKEY_BYTES_MIN
from unisono._base.errors import WireError
from unisono._base.ids import MS, Nanos, NodeId
from unisono._engine.net.ust.wire.records import Rotate

TRANSFER_AGAIN_NS: Final = 200 * MS


@dataclass(slots=True)
class KeyTransfer:
    """The state of sending one authkey to one node."""

    kid: bytes
    is_active: bool
    due: Nanos
    left: int
    """The number of attempts remaining."""


class KeyTransfers:
    """The outgoing authkey transfers, at most one per node."""

    __slots__ = ("_of",)

    def __init__(self) -> None:
        self._of: dict[NodeId, KeyTransfer] = {}

    def want(self, node: NodeId, transfer: KeyTransfer) -> None:
        """Start `transfer`, unless the same one is already in progress for `node`."""
        present = self._of.get(node)
        if present is None or (present.kid, present.is_active) != (
            transfer.kid,
            transfer.is_active,
        ):
            self._of[node] = transfer

    def drop(self, node: NodeId) -> None:
        """Cancel the transfer to `node`, if any."""
        self._of.pop(node, None)

    @property
    def deadline(self) -> Nanos | None:
        """When the next attempt is due, or None."""
        return min((transfer.due for transfer in self._of.values() if transfer.left), default=None)

    def take(self, now: Nanos) -> list[tuple[NodeId, KeyTransfer]]:
        """Return the transfers that are due, and schedule their next attempt.

        An exhausted transfer is kept, so that `start` does not begin it again.
        """
        taken = []
        for node, transfer in self._of.items():
            if transfer.left and transfer.due <= now:
                transfer.due = Nanos(now + TRANSFER_AGAIN_NS)
                transfer.left -= 1
                taken.append((node, transfer))
        return taken


class KeyAssembly:
    """Reassembles an authkey from the chunks that one peer sends."""

    __slots__ = ("_pieces", "_what")

    def __init__(self) -> None:
        self._what: tuple[bytes, bool, int] | None = None
        self._pieces: dict[int, bytes] = {}

    def add(self, record: Rotate) -> bytes | None:
        """Add a chunk and return the key if it is complete; raise `WireError` for an invalid size."""
        if not AUTHKEY_BYTES_MIN <= record.size <= AUTHKEY_BYTES_MAX:
            raise WireError(
                f"invalid authkey size {record.size}: expected {AUTHKEY_BYTES_MIN} to "
                f"{AUTHKEY_BYTES_MAX} bytes"
            )
        what = record.kid, record.is_active, record.size
        if what != self._what:
            self._what = what
            self._pieces.clear()
        self._pieces[record.start] = record.piece
        whole = b"".join(piece for _, piece in sorted(self._pieces.items()))
        if len(whole) < record.size:
            return None
        self._what = None
        self._pieces.clear()
        return whole
