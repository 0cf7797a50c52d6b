"""Fast detection of a peer daemon's exit by means of an idle TCP connection.

We connect to each peer's ring port and never send anything. The kernel closes the connection when
the process exits; Corosync would notice only on token loss. A closed connection is just a hint,
because it can be reset by an attacker. The listener never reads, and keeps one connection per
configured node at each address. Peers that accept no connection are probed with datagrams instead.
"""

import asyncio
import contextlib
import socket
from itertools import chain
from typing import Any, Final

from unisono._base.ids import NodeId
from unisono._engine.limits import ACCEPTS_PER_INTERVAL_MAX
from unisono._engine.net.sockets.peer_addresses import PeerAddresses
from unisono._engine.net.sockets.port_probe import OnHint, PortProbe
from unisono._linux.acceptor import Acceptor
from unisono._linux.sockets import connect_from, listen_tcp, socket_address

KEEPALIVE_SECONDS: Final = 60
"""The TCP keepalive interval, which keeps the connection in firewalls' state tables."""


class FailureDetector:
    """Watches the live peers on one link, and accepts their connections in return."""

    __slots__ = (
        "_acceptor", "_hint", "_listener", "_local", "_loop", "_peers", "_port", "_present",
        "_probe", "_watched_by", "_watching",
    )  # fmt: skip

    def __init__(
        self,
        local: str,
        port: int,
        peers: PeerAddresses,
        *,
        hint: OnHint,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """Start listening on the numeric address `local`. `peers` is consulted on each connect."""
        self._local = local
        self._port = port
        self._peers = peers
        self._hint = hint
        self._loop = loop
        self._probe = PortProbe(local, peers, hint=hint, loop=loop)
        self._present: set[NodeId] = set()
        self._watching: dict[NodeId, socket.socket] = {}
        """Established and pending connections to peers."""
        self._watched_by: dict[str, list[socket.socket]] = {}
        """Accepted connections by source address, oldest first."""
        self._listener: socket.socket | None = None
        self._acceptor: Acceptor | None = None
        self.retry()

    def readdress(self, node: NodeId) -> None:
        """Reconnect to a node whose address has changed."""
        self._disconnect(node)
        self._probe.readdress(node)
        self._close_excess()
        self.retry()

    def forget(self, node: NodeId) -> None:
        """Stop watching a node that was removed from the link."""
        self.watch(node, is_present=False)
        self._probe.forget(node)
        self._close_excess()

    def watch(self, node: NodeId, *, is_present: bool) -> None:
        """Start or stop watching a node's daemon. Initially none is watched."""
        if is_present:
            self._present.add(node)
            if node not in self._watching:
                self._connect(node)
        else:
            self._present.discard(node)
            self._disconnect(node)
            self._probe.watch(node, is_present=False)

    def retry(self) -> None:
        """Retry listening and connecting where that failed. Must be called periodically."""
        if self._listener is None:
            # If another program has the port, the peers fall back to UDP probes.
            with contextlib.suppress(OSError):
                self._listener = listen_tcp(socket_address(self._local, self._port))
                self._acceptor = Acceptor(
                    self._listener,
                    self._on_accept,
                    on_backoff=lambda _error: self._stop_accepting(),
                    loop=self._loop,
                )
        if self._acceptor is not None:
            self._acceptor.start(limit=ACCEPTS_PER_INTERVAL_MAX)
        for node in self._present - self._watching.keys():
            self._connect(node)

    def close(self) -> None:
        """Close all sockets. Idempotent."""
        self._probe.close()
        self._present.clear()
        for node in list(self._watching):
            self._disconnect(node)
        self._stop_accepting()
        for sock in chain(*self._watched_by.values()):
            sock.close()
        if self._listener is not None:
            self._listener.close()
        self._listener = self._acceptor = None
        self._watched_by.clear()

    def disown(self) -> None:
        """Close the sockets in a forked child without touching the parent's event loop."""
        self._probe.disown()
        for sock in chain(self._watching.values(), *self._watched_by.values()):
            sock.close()
        if self._listener is not None:
            self._listener.close()

    # -- outgoing connections ----------------------------------------------------------------------

    def _connect(self, node: NodeId) -> None:
        """Connect to `node`, and probe its port until the connection is established."""
        self._probe.watch(node, is_present=True)
        target = self._peers.target(node)
        if target is None:
            return
        try:
            sock = connect_from(self._local, target, socket.SOCK_STREAM)
        except OSError:  # no route or no descriptor; `retry` will try again
            return
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_SECONDS)
        self._watching[node] = sock
        self._loop.add_writer(sock.fileno(), self._on_connected, node, sock)

    def _on_connected(self, node: NodeId, sock: socket.socket) -> None:
        self._loop.remove_writer(sock.fileno())
        if sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            self._disconnect(node)
            return
        self._probe.watch(node, is_present=False)
        self._loop.add_reader(sock.fileno(), self._on_disconnect, node, sock)

    def _on_disconnect(self, node: NodeId, sock: socket.socket) -> None:
        """Handle a closed connection by falling back to probes and reporting a possible exit."""
        try:
            sock.recv(1)
            has_exited = True
        except OSError as error:
            has_exited = isinstance(error, ConnectionResetError)  # other errors mean no route
        self._disconnect(node)
        self._probe.watch(node, is_present=True)
        if has_exited:  # read its last datagrams first, so that they do not count as liveness
            self._loop.call_soon(self._hint, node)

    def _disconnect(self, node: NodeId) -> None:
        sock = self._watching.pop(node, None)
        if sock is not None:
            self._loop.remove_writer(sock.fileno())
            self._loop.remove_reader(sock.fileno())
            sock.close()

    # -- incoming connections ----------------------------------------------------------------------

    def _stop_accepting(self) -> None:
        """Accept no more connections until the next call to `retry`."""
        if self._acceptor is not None:
            self._acceptor.stop()

    def _on_accept(self, sock: socket.socket, address: Any) -> None:
        self._watched_by.setdefault(address[0], []).append(sock)
        self._close_excess()

    def _close_excess(self) -> None:
        """Close connections beyond one per node at each address, preferring dead ones."""
        for host, connections in list(self._watched_by.items()):
            while len(connections) > self._peers.count_at(host):
                sock = next(filter(_is_closed, connections), connections[0])
                connections.remove(sock)
                sock.close()
            if not connections:
                del self._watched_by[host]


def _is_closed(sock: socket.socket) -> bool:
    try:
        return not sock.recv(1, socket.MSG_PEEK)
    except BlockingIOError:
        return False
    except OSError:
        return True
