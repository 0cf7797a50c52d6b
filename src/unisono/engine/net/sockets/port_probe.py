"""A check of whether a silent peer's port is closed, which is used only for the diagnosis.

An ICMP port unreachable error appears as ECONNREFUSED; see udp(7). A firewall or an attacker can
send one too, so it never affects the ring. It also disturbs the socket that it names, which is why
probes use their own sockets.
"""

import asyncio
import contextlib
import socket
from collections.abc import Callable
from typing import Final

from unisono._base.ids import NodeId
from unisono._os.linux.sockets import connect_from
from unisono.engine.net.sockets.peer_addresses import PeerAddresses

PROBE_SECONDS: Final = 0.05
CHECK_PROBES: Final = 50
"""The length of a check. Linux sends us one ICMP error per second, which any packet may use up."""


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

    def disown(self) -> None:
        """Close the sockets in a forked child without touching the parent's event loop."""
        for port, _ in self._checks.values():
            port.socket.close()

    def close(self) -> None:
        """Close the sockets. Idempotent."""
        for node in list(self._checks):
            self._stop(node)
