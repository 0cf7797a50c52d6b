"""Control messages between two Unisono daemons on knet, and their replay protection.

libknet echoes the clock in a ping without reading it, so Unisono puts a marker and a random nonce
into the clock's unused bits. A control packet is sent only to a host whose latest ping had the
marker, and echoes that ping's nonce and time. The nonce binds the packet to one incarnation of the
recipient, the time orders the sender's incarnations, and a counter rejects duplicates.

The clock also holds the sender's ring levels. A host with no level in common gets no pong, so its
links never come up, and `Topic.RELEASE` is the only topic that is exchanged with it.
"""

from typing import Final

from unisono._base.crypto import ReplayWindow
from unisono._base.ids import NodeId
from unisono._base.levels import Levels, common
from unisono.engine.net.knet.wire.packets import Control, decode_clock, levels_of, nonce_of
from unisono.engine.net.links.events import Topic

WINDOW: Final = 256
"""The number of control messages by which one may be overtaken and still be accepted."""


class ControlChannel:
    """The state for exchanging control messages with one host."""

    __slots__ = (
        "_counter", "_echo", "_newest_echo_ns", "_peer_nonce", "_window", "is_incompatible",
        "is_unisono", "levels", "nonce",
    )  # fmt: skip

    def __init__(self, nonce: bytes, levels: Levels) -> None:
        self.nonce = nonce
        """The random value in our pings to the host."""
        self.is_unisono = False
        """Whether the host's latest ping came from Unisono."""
        self.levels = levels
        """The ring levels in our pings."""
        self.is_incompatible = False
        """Whether the host's latest ping had no level in common with ours."""
        self._echo: bytes | None = None
        self._counter = 0
        self._peer_nonce = b""
        self._newest_echo_ns = -1
        self._window = ReplayWindow(WINDOW)

    def on_ping(self, clock: bytes) -> None:
        """Learn from a ping which implementation the host is running now."""
        theirs = levels_of(clock)
        self.is_unisono = theirs is not None
        self.is_incompatible = theirs is not None and common((self.levels, theirs)) is None
        self._echo = clock if self.is_unisono else None

    def make(self, me: NodeId, topic: int, payload: bytes) -> Control | None:
        """Build the next packet, for link 0, or return None if the host may not be Unisono."""
        if self._echo is None or not self._allows(topic):
            return None
        self._counter += 1
        return Control(me, 0, self._echo, self.nonce, self._counter, topic, payload)

    def accept(self, packet: Control) -> bool:
        """Record `packet`, and return False if it is a duplicate, a replay or not allowed."""
        if nonce_of(packet.echo) != self.nonce or not self._allows(packet.topic):
            return False
        echo_ns = decode_clock(packet.echo)
        if packet.nonce != self._peer_nonce:
            if echo_ns <= self._newest_echo_ns:
                return False
            self._peer_nonce = packet.nonce
            self._window = ReplayWindow(WINDOW)
        self._newest_echo_ns = max(self._newest_echo_ns, echo_ns)
        return self._window.accept(packet.counter)

    def _allows(self, topic: int) -> bool:
        return topic == Topic.RELEASE or not self.is_incompatible
