"""Detection of a peer daemon's exit by sending empty datagrams to its port.

An ICMP port unreachable error appears as ECONNREFUSED; see udp(7). ICMP can be forged and disturbs
the socket that it names, so probes use their own sockets and accept at most one error per interval.
A port known to be closed is not probed, which saves the peer's rate-limited ICMP replies
(icmp_ratelimit in icmp(7)) for the next exit. Corosync has no equivalent.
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
CHECK_PROBES: Final = 50
"""The length of a check. Linux sends us one ICMP error per second, which any packet may use up."""
OnHint = Callable[[NodeId], None]
"""A callback for a hint that a node's port is closed."""


class _ProbedPort:
    """A UDP socket connected to one peer's ring port."""

    __slots__ = ("_is_reading", "_loop", "_on_closed", "socket")

    def __init__(
        self,
        sock: socket.socket,
        on_closed: Callable[[], None],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self.socket = sock
        self._on_closed = on_closed
        self._loop = loop
        self._is_reading = False

    def probe(self) -> None:
        if not self._is_reading:  # first, because `on_closed` may close the socket
            self._is_reading = True
            self._loop.add_reader(self.socket.fileno(), self._on_answer)
        try:
            self.socket.send(b"")
        except ConnectionRefusedError:  # the error for an earlier probe
            self._on_closed()
        except OSError:
            return  # a routing error says nothing about the daemon

    def _on_answer(self) -> None:
        self._is_reading = False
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


class PortCheck:
    """Finds out whether a peer that has fallen silent has closed its port."""

    __slots__ = ("_checks", "_local", "_loop", "_peers")

    def __init__(self, local: str, peers: PeerAddresses, loop: asyncio.AbstractEventLoop) -> None:
        self._local = local
        self._peers = peers
        self._loop = loop
        self._checks: dict[NodeId, tuple[_ProbedPort, asyncio.Handle]] = {}

    def check(self, node: NodeId, on_closed: Callable[[], None]) -> None:
        """Probe `node` for a while, and call `on_closed` once if its port is reported closed."""

        def finish() -> None:
            self._stop(node)
            on_closed()

        self._stop(node)
        if (target := self._peers.target(node)) is not None:
            with contextlib.suppress(OSError):  # no route or no descriptor
                sock = connect_from(self._local, target, socket.SOCK_DGRAM)
                port = _ProbedPort(sock, finish, self._loop)
                self._probe(node, port, CHECK_PROBES)

    def _probe(self, node: NodeId, port: _ProbedPort, remaining: int) -> None:
        if not remaining:
            self._stop(node)
            return
        timer = self._loop.call_later(PROBE_SECONDS, self._probe, node, port, remaining - 1)
        self._checks[node] = port, timer
        port.probe()

    def _stop(self, node: NodeId) -> None:
        if node in self._checks:
            port, timer = self._checks.pop(node)
            timer.cancel()
            port.close()

    def close(self) -> None:
        """Close the sockets. Idempotent."""
        for node in list(self._checks):
            self._stop(node)


class PortProbe:
    """Periodically probes the ports of the live peers on one link."""

    __slots__ = ("_hint", "_local", "_loop", "_peers", "_ports", "_present", "_timer")

    def __init__(
        self,
        local: str,
        peers: PeerAddresses,
        *,
        hint: OnHint,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """Prepare to probe `peers` from the numeric address `local`."""
        self._local = local
        self._peers = peers
        self._hint = hint
        self._loop = loop
        self._ports: dict[NodeId, _ProbedPort] = {}
        self._present: set[NodeId] = set()
        self._timer: asyncio.TimerHandle | None = None

    def readdress(self, node: NodeId) -> None:
        """Reconnect to a node whose address has changed."""
        self.forget(node)
        if node in self._present:
            self._open(node)

    def _open(self, node: NodeId) -> None:
        target = self._peers.target(node)
        if target is None:
            return
        try:
            sock = connect_from(self._local, target, socket.SOCK_DGRAM)
        except OSError:  # no route or no descriptor; the token timeout still applies
            return
        self._ports[node] = _ProbedPort(sock, lambda: self._hint(node), self._loop)

    def forget(self, node: NodeId) -> None:
        """Close the socket for `node`, if any."""
        previous = self._ports.pop(node, None)
        if previous is not None:
            previous.close()

    def watch(self, node: NodeId, *, is_present: bool) -> None:
        """Start or stop probing a node's port. Initially none is probed."""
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
        """Close the sockets in a forked child without touching the parent's event loop."""
        for port in self._ports.values():
            port.socket.close()

    def close(self) -> None:
        """Stop probing and close the sockets. Idempotent."""
        if self._timer is not None:
            self._timer.cancel()
        for port in self._ports.values():
            with contextlib.suppress(OSError):
                port.close()
        self._ports.clear()
