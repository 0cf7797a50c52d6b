"""Port probe: does a process hold the peer's port? Empty datagrams, and the kernel's answer.

Interface:   UDP without payload from sockets of its own, connected to the peers' ring ports; ICMP
             port unreachable as ECONNREFUSED (udp(7)).
Corosync:    none in Corosync, where a daemon that died is noticed when the token is lost.
Invariants:  an ICMP message can be forged by anybody, and disturbs the socket that it names: so the
             ring's own sockets are told of none, and here at most one is taken in each interval.
             A port that is known to be closed is left in peace: its kernel answers each of us about
             once a second (icmp(7), icmp_ratelimit), and that answer is for the next death.
"""

import asyncio
import contextlib
import socket
from collections.abc import Callable
from typing import Final

from unisono._base.ids import NodeId
from unisono._engine.net.sockets.peer_addresses import PeerAddresses
from unisono._linux.sockets import connect_from

PROBE_SECONDS: Final = 0.05
Hint = Callable[[NodeId], None]
"""Hears that a node's port is said to be closed."""


class _ProbedPort:
    """One peer's port."""

    __slots__ = ("_listens", "_loop", "_on_closed", "socket")

    def __init__(
        self,
        sock: socket.socket,
        on_closed: Callable[[], None],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self.socket = sock
        self._on_closed = on_closed
        self._loop = loop
        self._listens = False

    def probe(self) -> None:
        try:
            self.socket.send(b"")
        except ConnectionRefusedError:  # the answer to an earlier one
            self._on_closed()
        except OSError:
            return  # no way there at the moment: that says nothing of the daemon
        if not self._listens:
            self._listens = True
            self._loop.add_reader(self.socket.fileno(), self._on_answer)

    def _on_answer(self) -> None:
        self._listens = False
        self._loop.remove_reader(self.socket.fileno())
        try:
            self.socket.recv(1)
        except ConnectionRefusedError:
            self._on_closed()
        except OSError:
            return

    def close(self) -> None:
        self._loop.remove_reader(self.socket.fileno())
        self.socket.close()


class PortProbe:
    """Probes the ports of those peers of one link who are there, until it is closed."""

    __slots__ = ("_hint", "_local", "_loop", "_peers", "_ports", "_present", "_timer")

    def __init__(
        self,
        local: str,
        peers: PeerAddresses,
        *,
        hint: Hint,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """`local` is a numeric address; `peers` are looked up when their ports are to be probed."""
        self._local = local
        self._peers = peers
        self._hint = hint
        self._loop = loop
        self._ports: dict[NodeId, _ProbedPort] = {}
        self._present: set[NodeId] = set()
        self._timer: asyncio.TimerHandle | None = None

    def readdress(self, node: NodeId) -> None:
        """The node is to be found elsewhere from now on."""
        self.forget(node)
        if node in self._present:
            self._open(node)

    def _open(self, node: NodeId) -> None:
        target = self._peers.target(node)
        if target is None:
            return
        try:
            sock = connect_from(self._local, target, socket.SOCK_DGRAM)
        except OSError:  # no route or no descriptor now: the token's time-out remains
            return
        self._ports[node] = _ProbedPort(sock, lambda: self._hint(node), self._loop)

    def forget(self, node: NodeId) -> None:
        """The node is not here any more."""
        former = self._ports.pop(node, None)
        if former is not None:
            former.close()

    def watch(self, node: NodeId, *, is_present: bool) -> None:
        """Probe the node's port from now on, or no more; at first nobody is watched."""
        if is_present:
            self._present.add(node)
            if node not in self._ports:
                self._open(node)
            if self._timer is None:
                self._arm()
        else:
            self._present.discard(node)

    def _arm(self) -> None:
        self._timer = self._loop.call_later(PROBE_SECONDS, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        if self._present:
            self._arm()
        for node, port in list(self._ports.items()):
            if node in self._present:
                port.probe()

    def disown(self) -> None:
        """Close this process's copies of the sockets; the loop that watches them is another's."""
        for port in self._ports.values():
            port.socket.close()

    def close(self) -> None:
        """Probe no more. Twice is harmless."""
        if self._timer is not None:
            self._timer.cancel()
        for port in self._ports.values():
            with contextlib.suppress(OSError):
                port.close()
        self._ports.clear()
