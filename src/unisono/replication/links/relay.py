"""The packets that wait to be multicast. A body for several peers is sent only once."""

from typing import Final

from unisono._base.limits import MIB
from unisono.replication.links.wire import encode_multicast
from unisono.replication.protocol.configuration import ProcessId

BYTES_MAX: Final = 64 * MIB
MULTICASTS_MAX: Final = 65_536


class Relay:
    """A bounded queue that keeps the packets for each peer in order."""

    def __init__(self) -> None:
        self.multicasts: list[tuple[dict[ProcessId, bytes], bytes]] = []
        self._last_by_body: dict[bytes, int] = {}
        self._last_by_peer: dict[ProcessId, int] = {}
        self._bytes = 0

    def add(self, peer: ProcessId, header: bytes, body: bytes) -> None:
        """Queue a packet. If the queue is full it is dropped, and its link will send it again."""
        index = self._last_by_body.get(body, -1)
        if index <= self._last_by_peer.get(peer, -1):
            if self._bytes >= BYTES_MAX or len(self.multicasts) >= MULTICASTS_MAX:
                return
            index = self._last_by_body[body] = len(self.multicasts)
            self.multicasts.append(({}, body))
            self._bytes += len(body)
        self._last_by_peer[peer] = index
        self.multicasts[index][0][peer] = header

    def take(self) -> list[bytes]:
        """Remove and return the multicasts."""
        multicasts, self.multicasts, self._bytes = self.multicasts, [], 0
        self._last_by_body.clear()
        self._last_by_peer.clear()
        return [encode_multicast(headers, body) for headers, body in multicasts]
