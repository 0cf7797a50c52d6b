"""Batched datagram reception with recvmsg(2) and UDP_GRO.

Each read returns fresh memory, so the ring may keep views of it. At most `READS_PER_WAKE_UP_MAX`
reads happen per event-loop iteration. Compare net_deliver_fn in Corosync's exec/totemudpu.c.
"""

import asyncio
import errno
import socket
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from unisono._base.ids import NodeId
from unisono._base.limits import READS_PER_WAKE_UP_MAX
from unisono._base.log_events import Log, LogEvent
from unisono._os.linux.sockets import (
    GRO_ANCILLARY_BYTES,
    Ancillary,
    enable_receive_offload,
    received_segment_bytes,
)
from unisono.engine.limits import BAD_PACKET_SOURCES_MAX, DATAGRAM_BYTES_MAX, DISCARD_READS_MAX
from unisono.engine.net.links.datagram_batch import DatagramBatch
from unisono.engine.net.sockets.interface import OnLog, Receive, TransportCounters

_UNLISTED: Final = NodeId(-1)
"""The sentinel for an address that is not in the nodelist; real node IDs are never negative."""
_OWN: Final = NodeId(-2)
"""The sentinel for this node's own looped-back multicast."""


class Sources:
    """Maps source addresses to node IDs according to the nodelist."""

    __slots__ = ("block_unlisted", "_nodes", "_own")

    def __init__(
        self,
        nodes: Mapping[str, NodeId],
        *,
        block_unlisted: bool,
        own: tuple[str, int] | None = None,
    ) -> None:
        """Create the map. `own` is the source address and port of our own multicasts."""
        self._nodes: dict[str, NodeId] = {}
        self.learn(nodes)
        self.block_unlisted = block_unlisted
        self._own = (canonical_address(own[0]), own[1]) if own else None

    def learn(self, nodes: Mapping[str, NodeId]) -> None:
        """Replace the map of numeric addresses to nodes, skipping empty addresses."""
        self._nodes = {
            canonical_address(address): node for address, node in nodes.items() if address
        }

    def identify(self, address: tuple[str, int]) -> NodeId | None:
        """Return the sender's ID, None if it is unlisted but allowed, or a negative sentinel."""
        host = address[0]
        if self._own is not None and address[1] == self._own[1]:
            if host.partition("%")[0] == self._own[0]:
                return _OWN
        node = self._nodes.get(host)
        if node is None and "%" in host:
            node = self._nodes.get(host.partition("%")[0])
        if node is None and self.block_unlisted:
            return _UNLISTED
        return node


def canonical_address(address: str) -> str:
    """Return `address` in the canonical form that recvmsg() uses, without its zone."""
    text = address.partition("%")[0]
    family = socket.AF_INET6 if ":" in text else socket.AF_INET
    return socket.inet_ntop(family, socket.inet_pton(family, text))


class DatagramReader:
    """Reads from one bound, non-blocking UDP socket until it is closed."""

    __slots__ = (
        "_counters", "_logged_sources", "_loop", "_on_log", "_receive", "_recvmsg", "_sources",
        "socket",
    )  # fmt: skip

    def __init__(
        self,
        sock: socket.socket,
        receive: Receive,
        *,
        sources: Sources,
        counters: TransportCounters,
        on_log: OnLog,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self.socket = sock
        self._receive = receive
        self._sources = sources
        self._logged_sources: set[str] = set()
        """The unlisted addresses that have already been logged."""
        self._counters = counters
        self._on_log = on_log
        self._loop = loop
        self._recvmsg = create_receiver(sock)
        if not enable_receive_offload(sock):
            on_log(Log(LogEvent.RECEIVE_OFFLOAD_REFUSED))
        loop.add_reader(sock.fileno(), self.read)

    def read(self) -> int:
        """Process a bounded number of reads, and return how many returned data."""
        for count in range(READS_PER_WAKE_UP_MAX):
            if not self.read_one(self._receive):
                return count
        return READS_PER_WAKE_UP_MAX

    def read_one(self, receive: Receive) -> bool:
        """Read once and pass the data on unless its source is ignored; return False if empty."""
        try:
            data, ancillary, address = self._recvmsg()
        except BlockingIOError:
            return False
        except OSError as error:
            self._on_error(error)
            return False
        counters = self._counters
        counters.reads += 1
        source = self._sources.identify(address)
        if source is not None and source < 0:
            self._on_ignored(source, address)
            return True
        datagrams = join_read(data, ancillary)
        counters.received += len(datagrams)
        counters.bytes_received += len(data)
        receive(datagrams, source)
        return True

    def _on_ignored(self, source: NodeId, address: tuple[str, int]) -> None:
        if source == _UNLISTED:
            self._counters.unlisted += 1
            # Log each address once, so that a flood cannot fill the log and the blackbox.
            if (
                address[0] not in self._logged_sources
                and len(self._logged_sources) < BAD_PACKET_SOURCES_MAX
            ):
                self._logged_sources.add(address[0])
                self._on_log(Log(LogEvent.DATAGRAM_UNLISTED_SOURCE, text=address[0]))

    def _on_error(self, error: OSError) -> None:
        if self.socket.fileno() < 0:  # closed by the receive callback
            return
        self._counters.receive_errors += 1
        number = error.errno or errno.EIO
        self._on_log(Log(LogEvent.RECEIVE_FAILED, number, text=error.strerror or ""))

    def discard(self) -> int:
        """Discard the waiting datagrams, and return the number of reads."""
        return discard_unread(self.socket, self._counters)

    def close(self) -> None:
        """Stop reading and close the socket."""
        if self.socket.fileno() >= 0:
            self._loop.remove_reader(self.socket.fileno())
            self.socket.close()


def create_receiver(sock: socket.socket) -> Callable[[], tuple[bytes, list[Ancillary], Any]]:
    """Return a function that reads once, and returns the data, the ancillary data and the source.

    `recvmsg` would allocate 64 kB and shrink them to fit. Once a long-lived object occupies that
    place, the hole behind it is too small for the next read, so the heap would keep growing.
    """
    buffer = memoryview(bytearray(DATAGRAM_BYTES_MAX))

    def receive() -> tuple[bytes, list[Ancillary], Any]:
        size, ancillary, _, address = sock.recvmsg_into((buffer,), GRO_ANCILLARY_BYTES)
        return buffer[:size].tobytes(), ancillary, address

    return receive


def discard_unread(sock: socket.socket, counters: TransportCounters) -> int:
    """Discard the datagrams that are waiting in `sock`, and return the number of reads."""
    for count in range(DISCARD_READS_MAX):
        try:
            sock.recvmsg(0)
        except OSError:
            return count
        counters.discarded += 1
    return DISCARD_READS_MAX


def join_read(data: bytes, ancillary: list[Ancillary]) -> Sequence[bytes]:
    """Return the datagrams of one read, as a `DatagramBatch` if the kernel coalesced several."""
    step = received_segment_bytes(ancillary) if ancillary else 0
    return DatagramBatch(data, step) if 0 < step < len(data) else [data]
