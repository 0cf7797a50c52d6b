"""Datagrams between the replicas of embedded members, which bypass the ring.

They are encrypted and authenticated like the ring's own, but are neither ordered nor retransmitted.
Each starts with `DIRECT_PREFIX`, a hash of its group's name, and the sender's PID.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from struct import Struct
from typing import Final, TypeAlias

from unisono._base.ids import NodeId
from unisono.engine.net.links.events import DIRECT_PREFIX
from unisono.replication.interfaces import DirectChannel, DirectReceiver
from unisono.replication.protocol.configuration import ProcessId

_SCOPE_BYTES: Final = 8
_HEADER: Final = Struct(f"<{_SCOPE_BYTES}sI")
Transmit: TypeAlias = Callable[[NodeId, bytes], None]


class DirectChannels:
    """The channels of one member, which has at most one replica in each group."""

    def __init__(self, transmit: Transmit) -> None:
        self.dropped = 0
        """The number of datagrams that were malformed, or were for no open channel."""
        self._transmit = transmit
        self._receivers: dict[bytes, DirectReceiver] = {}
        self._batch: dict[bytes, DirectReceiver] = {}

    def open(self, name: bytes, me: ProcessId, receiver: DirectReceiver) -> DirectChannel:
        """Open the channel of the group `name`."""
        scope = sha256(name).digest()[:_SCOPE_BYTES]
        self._receivers[scope] = receiver
        header = DIRECT_PREFIX + _HEADER.pack(scope, me[1])
        return _Channel(self._transmit, header, partial(self._close, scope, receiver))

    def on_datagram(self, data: memoryview, source: NodeId) -> None:
        """Pass on a datagram, given without `DIRECT_PREFIX`."""
        scope, pid = _HEADER.unpack_from(data) if len(data) >= _HEADER.size else (b"", 0)
        if (receiver := self._receivers.get(scope)) is None:
            self.dropped += 1
            return
        self._batch[scope] = receiver
        receiver.on_datagram(data[_HEADER.size :], (source, pid))

    def on_batch_end(self) -> None:
        """Notify the receivers that no more datagrams are waiting."""
        while self._batch:
            self._batch.popitem()[1].on_batch_end()

    def _close(self, scope: bytes, receiver: DirectReceiver) -> None:
        if self._receivers.get(scope) is receiver:
            del self._receivers[scope]
            self._batch.pop(scope, None)


@dataclass(slots=True)
class _Channel:
    transmit: Transmit
    header: bytes
    close: Callable[[], None]

    def send(self, target: ProcessId, datagram: bytes) -> None:
        self.transmit(NodeId(target[0]), self.header + datagram)
