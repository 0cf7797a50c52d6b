"""Transfer of authkeys between nodes, in chunks.

A key is resent a bounded number of times, until the recipient reports over the ring that it has it.
Only one key per peer is reassembled at a time.
"""

from dataclasses import dataclass
from typing import Final

from unisono._base.crypto import AUTHKEY_BYTES_MAX, AUTHKEY_BYTES_MIN
from unisono._base.errors import WireError
from unisono._base.ids import MS, Nanos, NodeId
from unisono.engine.net.ust.wire.records import Rotate

TRANSFER_RETRY_NS: Final = 200 * MS


@dataclass(slots=True)
class KeyTransfer:
    """The state of sending one authkey to one node."""

    kid: bytes
    is_active: bool
    due: Nanos
    attempts_left: int
    """The number of attempts remaining."""


class KeyTransfers:
    """The outgoing authkey transfers, at most one per node."""

    __slots__ = ("_by_node",)

    def __init__(self) -> None:
        self._by_node: dict[NodeId, KeyTransfer] = {}

    def start(self, node: NodeId, transfer: KeyTransfer) -> None:
        """Start `transfer`, unless the same one is already in progress for `node`."""
        existing = self._by_node.get(node)
        if existing is None or (existing.kid, existing.is_active) != (
            transfer.kid,
            transfer.is_active,
        ):
            self._by_node[node] = transfer

    def drop(self, node: NodeId) -> None:
        """Cancel the transfer to `node`, if any."""
        self._by_node.pop(node, None)

    @property
    def deadline(self) -> Nanos | None:
        """When the next attempt is due, or None."""
        return min(
            (transfer.due for transfer in self._by_node.values() if transfer.attempts_left),
            default=None,
        )

    def take(self, now: Nanos) -> list[tuple[NodeId, KeyTransfer]]:
        """Return the transfers that are due, and schedule their next attempt.

        An exhausted transfer is kept, so that `start` does not begin it again.
        """
        due_transfers = []
        for node, transfer in self._by_node.items():
            if transfer.attempts_left and transfer.due <= now:
                transfer.due = Nanos(now + TRANSFER_RETRY_NS)
                transfer.attempts_left -= 1
                due_transfers.append((node, transfer))
        return due_transfers


class KeyAssembly:
    """Reassembles an authkey from the chunks that one peer sends."""

    __slots__ = ("_chunks", "_identity")

    def __init__(self) -> None:
        self._identity: tuple[bytes, bool, int] | None = None
        self._chunks: dict[int, bytes] = {}

    def add(self, record: Rotate) -> bytes | None:
        """Add a chunk and return the key if complete; raise `WireError` for an invalid size."""
        if not AUTHKEY_BYTES_MIN <= record.size <= AUTHKEY_BYTES_MAX:
            raise WireError(
                f"invalid authkey size {record.size}: expected {AUTHKEY_BYTES_MIN} to "
                f"{AUTHKEY_BYTES_MAX} bytes"
            )
        identity = record.kid, record.is_active, record.size
        if identity != self._identity:
            self._identity = identity
            self._chunks.clear()
        self._chunks[record.start] = record.chunk
        key = b"".join(chunk for _, chunk in sorted(self._chunks.items()))
        if len(key) < record.size:
            return None
        self._identity = None
        self._chunks.clear()
        return key
