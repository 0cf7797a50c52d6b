"""The transport interface: what the daemon asks of whatever carries datagrams between nodes.

Corosync:    corosync exec/totemnet.h.
Invariants:  a transport never raises for what the network does: it counts, logs and drops.
Must not:    looks into a datagram (totem).
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Protocol, TypeAlias, cast

from unisono._base.config.settings import Settings
from unisono._base.ids import NodeId
from unisono._base.ring_interface import Buffer, Log

if TYPE_CHECKING:
    from unisono._base.status import TransportStatus

Receive: TypeAlias = Callable[[Sequence[Buffer], NodeId | None], None]
"""Takes the datagrams of one read, all from one node (None: not in the nodelist), in order."""
OnLog: TypeAlias = Callable[[Log], None]
"""Takes what is noteworthy."""


class TransportCounters:
    """What one transport did since it was opened; datagrams unless the name says otherwise."""

    __slots__ = (
        "batches_sent",
        "bytes_received",
        "bytes_sent",
        "discarded",
        "port_closed",
        "port_probes",
        "reads",
        "receive_errors",
        "received",
        "send_dropped",
        "send_errors",
        "sent",
        "too_large",
        "unlisted",
    )

    def __init__(self) -> None:
        self.reads = 0
        self.received = 0
        self.bytes_received = 0
        self.receive_errors = 0
        self.unlisted = 0
        self.discarded = 0
        self.sent = 0
        self.bytes_sent = 0
        self.batches_sent = 0
        self.send_dropped = 0
        self.send_errors = 0
        self.too_large = 0
        """Refused because they are larger than what the device takes."""
        self.port_probes = 0
        self.port_closed = 0
        """Reports of other hosts that a daemon there has ended."""

    def as_dict(self) -> "TransportStatus":
        """Every counter by name."""
        return cast("TransportStatus", {name: getattr(self, name) for name in self.__slots__})


class Transport(Protocol):
    """A way to the other nodes; its constructor opens it, or raises ConfigError."""

    counters: TransportCounters

    def send_to(self, node: NodeId, datagram: bytes) -> None:
        """Send one datagram to one configured node; an unknown node is counted and dropped."""

    def send_all(self, datagrams: Sequence[bytes]) -> None:
        """Send each datagram, in order, to every other configured node."""

    def discard_unread(self) -> int:
        """Read and drop what waits in the sockets now; how many reads that took."""

    def reconfigure(self, settings: Settings) -> None:
        """Other nodes, addresses of theirs, or times hold; nothing of this node's own differs."""

    def readdress(self, node: NodeId, link: int, address: str) -> None:
        """A node other than this one has another numeric address on that link from now on."""

    def farewell(self) -> None:
        """This node ends now, on purpose: tell the others, where there is a way to say so."""

    def status(self) -> "TransportStatus":
        """What is known besides the counters; plain values only."""

    def close(self) -> None:
        """Close the sockets; nothing is received any more. Closing twice is allowed."""
