"""The udpu transport, which unicasts each datagram to every other node in the nodelist.

Corosync's exec/totemudpu.c binds an extra send socket per member. Peers check only the source
address, so we use one socket for everything, which also preserves the order.
"""

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING

from unisono._base.ids import NodeId
from unisono._base.log_events import Log, LogEvent
from unisono._os.linux.sockets import SocketAddress, socket_address
from unisono.engine.config.settings import Settings
from unisono.engine.net.sockets.bind import bind_ring_socket, own_address
from unisono.engine.net.sockets.interface import OnLog, Receive, TransportCounters
from unisono.engine.net.sockets.reader import DatagramReader, Sources
from unisono.engine.net.sockets.sender import Sender

if TYPE_CHECKING:
    from unisono.engine.status import TransportStatus


class UdpuTransport:
    """The `Transport` for `transport: udpu`."""

    __slots__ = (
        "_addresses",
        "_me",
        "_on_log",
        "_others",
        "_port",
        "_reader",
        "_sender",
        "_sources",
        "_targets",
        "counters",
    )  # fmt: skip

    def __init__(
        self,
        settings: Settings,
        receive: Receive,
        *,
        on_log: OnLog,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """Bind the socket and start reading, or raise `ConfigError`."""
        config = settings.transport
        self.counters = TransportCounters()
        self._on_log = on_log
        self._me = settings.node_id
        self._port = config.port
        self._addresses = {node.node_id: node.addresses[0] for node in settings.nodes}
        self._targets: dict[NodeId, SocketAddress] = {}
        self._others: list[SocketAddress] = []
        self._update_targets()
        local = own_address(config.bind_address, config.port)
        sock = bind_ring_socket(local, on_log=on_log, dscp=config.dscp)
        self._sources = Sources(
            {address: node for node, address in self._addresses.items()},
            block_unlisted=config.block_unlisted_ips,
        )
        self._reader = DatagramReader(
            sock, receive, sources=self._sources, counters=self.counters, on_log=on_log, loop=loop
        )
        self._sender = Sender(sock, self.counters, on_log)

    def send_to(self, node: NodeId, datagram: bytes) -> None:
        address = self._targets.get(node)
        if address is None:
            self.counters.send_errors += 1
            self._on_log(Log(LogEvent.TARGET_UNKNOWN, node))
            return
        self._sender.send(datagram, address)

    def send_all(self, datagrams: Sequence[bytes]) -> None:
        self._sender.send_each(datagrams, self._others)

    def _update_targets(self) -> None:
        self._targets = {
            node: socket_address(address, self._port) for node, address in self._addresses.items()
        }
        self._others = [address for node, address in self._targets.items() if node != self._me]

    def discard_unread(self) -> int:
        return self._reader.discard()

    def readdress(self, node: NodeId, link: int, address: str) -> None:
        """Change a peer's address. This transport has only link 0."""
        if link == 0 and node != self._me and node in self._addresses:
            self._addresses[node] = address
            self._rebuild_index()

    def reconfigure(self, settings: Settings) -> None:
        self._sources.block_unlisted = settings.transport.block_unlisted_ips
        self._addresses = {node.node_id: node.addresses[0] for node in settings.nodes}
        self._rebuild_index()

    def _rebuild_index(self) -> None:
        self._sources.learn({address: node for node, address in self._addresses.items()})
        self._update_targets()

    def announce_shutdown(self) -> None:
        """Do nothing; the ring's leave message is the only shutdown notification."""

    def status(self) -> "TransportStatus":
        return {}

    def close(self) -> None:
        self._reader.close()
