"""Failure detector: the kernel of a host tells at once that the daemon there has ended.

Interface:   one TCP connection to each peer's ring port; nothing is ever sent over it, and the
             kernel closes what an ended process leaves open.
Corosync:    none in Corosync, where a daemon that died is noticed when the token is lost.
Invariants:  an idle connection costs no wake-up. One that ends is a hint, no proof: anybody may
             reset it. What is sent to the listening socket is never read; an address has as many
             connections here as nodes of the list, others have none. A peer that accepts none (a
             firewall, an older version) is probed by datagrams.
"""

import asyncio
import contextlib
import socket
from itertools import chain
from typing import Any, Final

from unisono._base.ids import NodeId
from unisono._engine.limits import CONNECTIONS_PER_LOOK_MAX
from unisono._engine.net.sockets.peer_addresses import PeerAddresses
from unisono._engine.net.sockets.port_probe import Hint, PortProbe
from unisono._linux.acceptor import Acceptor
from unisono._linux.sockets import connect_from, listen_tcp, socket_address

KEEPALIVE_SECONDS: Final = 60
"""The kernels see to it that firewalls between them remember the connection."""


class FailureDetector:
    """Watches those peers of one link who are there, and lets them watch this daemon."""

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
        hint: Hint,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """`local` is a numeric address; `peers` are looked up whenever one is to be reached."""
        self._local = local
        self._port = port
        self._peers = peers
        self._hint = hint
        self._loop = loop
        self._probe = PortProbe(local, peers, hint=hint, loop=loop)
        self._present: set[NodeId] = set()
        self._watching: dict[NodeId, socket.socket] = {}
        """Connections to peers, made or in the making."""
        self._watched_by: dict[str, list[socket.socket]] = {}
        """Connections that were accepted, oldest first, by the address they came from."""
        self._listener: socket.socket | None = None
        self._acceptor: Acceptor | None = None
        self.retry()

    def readdress(self, node: NodeId) -> None:
        """The node is to be found elsewhere from now on."""
        self._disconnect(node)
        self._probe.readdress(node)
        self._drop_surplus()
        self.retry()

    def forget(self, node: NodeId) -> None:
        """The node is not here any more."""
        self.watch(node, is_present=False)
        self._probe.forget(node)
        self._drop_surplus()

    def watch(self, node: NodeId, *, is_present: bool) -> None:
        """Watch the node's daemon from now on, or no more; at first nobody is watched."""
        if is_present:
            self._present.add(node)
            if node not in self._watching:
                self._connect(node)
        else:
            self._present.discard(node)
            self._disconnect(node)
            self._probe.watch(node, is_present=False)

    def retry(self) -> None:
        """Try again what was refused; to be called now and then."""
        if self._listener is None:
            # Another program may have the port: then the peers send probes.
            with contextlib.suppress(OSError):
                self._listener = listen_tcp(socket_address(self._local, self._port))
                self._acceptor = Acceptor(
                    self._listener,
                    self._on_accept,
                    on_backoff=lambda _error: self._stop_accepting(),
                    loop=self._loop,
                )
        if self._acceptor is not None:
            self._acceptor.start(limit=CONNECTIONS_PER_LOOK_MAX)
        for node in self._present - self._watching.keys():
            self._connect(node)

    def close(self) -> None:
        """Watch no more. Twice is harmless."""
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
        """Close this process's copies of the sockets; the loop that watches them is another's."""
        self._probe.disown()
        for sock in chain(self._watching.values(), *self._watched_by.values()):
            sock.close()
        if self._listener is not None:
            self._listener.close()

    # -- peers that this daemon watches ------------------------------------------------------------

    def _connect(self, node: NodeId) -> None:
        """Until there is a connection, probes do its work."""
        self._probe.watch(node, is_present=True)
        target = self._peers.target(node)
        if target is None:
            return
        try:
            sock = connect_from(self._local, target, socket.SOCK_STREAM)
        except OSError:  # no route, or no descriptor: it is tried again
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
        self._loop.add_reader(sock.fileno(), self._on_end, node, sock)

    def _on_end(self, node: NodeId, sock: socket.socket) -> None:
        """The connection is closed: probes go on, until it is known whether the daemon lives."""
        try:
            sock.recv(1)
            has_ended = True
        except OSError as error:
            has_ended = isinstance(error, ConnectionResetError)  # else there is no way to the host
        self._disconnect(node)
        self._probe.watch(node, is_present=True)
        if has_ended:  # what it sent before is read first: it is no sign of life
            self._loop.call_soon(self._hint, node)

    def _disconnect(self, node: NodeId) -> None:
        sock = self._watching.pop(node, None)
        if sock is not None:
            self._loop.remove_writer(sock.fileno())
            self._loop.remove_reader(sock.fileno())
            sock.close()

    # -- peers that watch this daemon --------------------------------------------------------------

    def _stop_accepting(self) -> None:
        """Accept no more connections until the next call to `retry`."""
        if self._acceptor is not None:
            self._acceptor.stop()

    def _on_accept(self, sock: socket.socket, address: Any) -> None:
        self._watched_by.setdefault(address[0], []).append(sock)
        self._drop_surplus()

    def _drop_surplus(self) -> None:
        """Close what is more than one connection for each node that an address has."""
        for host, kept in list(self._watched_by.items()):
            while len(kept) > self._peers.count_at(host):
                sock = next(filter(_has_ended, kept), kept[0])
                kept.remove(sock)
                sock.close()
            if not kept:
                del self._watched_by[host]


def _has_ended(sock: socket.socket) -> bool:
    try:
        return not sock.recv(1, socket.MSG_PEEK)
    except BlockingIOError:
        return False
    except OSError:
        return True
