"""The TLS handshakes of peers that are not authenticated yet, bounded in number, time and cost.

Source addresses take turns, and the one with the most handshakes loses its oldest when there is no
room. A flood therefore slows down only the clients that share its address.

Each source's newest message is handled first (Maurer, "Fail at Scale", 2015). In the order of
arrival, a backlog would make every handshake too late for its client, which would then add another.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from time import monotonic
from typing import Any

from unisono._os import forks
from unisono._os.socket_driver import Socket, WatchedSocket
from unisono.store.server.gateway import limits
from unisono.store.server.gateway.budget import Budget, Demand
from unisono.store.server.gateway.host import Host
from unisono.store.wire.tls import ACCEPTED, RECORD_BYTES_MAX, RENEWALS_PREFIX, TlsStream

_IPV6_PREFIX_BYTES = 8
_TCP_ESTABLISHED = 1


class Handshakes:
    """Turns accepted TCP connections into authenticated streams."""

    def __init__(
        self,
        choose_context: Callable[[socket.socket], ssl.SSLContext],
        on_authenticated: Callable[[Socket, TlsStream, str], object],
        host: Host[Any],
        count_max: int,
    ) -> None:
        """`on_authenticated` receives each stream, its TLS session and the peer's address."""
        self.choose_context = choose_context
        self.on_authenticated = on_authenticated
        self.counters, self.audit = host.counters, host.member.audit
        self.budget = Budget(limits.HANDSHAKE_SHARE, Demand(), is_lifo=True)
        self._count_max = count_max
        self._count = 0
        self._by_source: dict[object, dict[_Handshake, None]] = {}

    def accept(self, stream: socket.socket, address: Any) -> None:
        """Start a handshake."""
        if self._count >= self._count_max:
            busiest = max(self._by_source.values(), key=len)
            next(iter(busiest)).fail("dropped_handshakes")
        handshake = _Handshake(self, stream, address[0])
        self._by_source.setdefault(handshake.source, {})[handshake] = None
        self._count += 1

    def remove(self, handshake: _Handshake) -> None:
        """Discard a handshake that has ended."""
        siblings = self._by_source[handshake.source]
        del siblings[handshake]
        self._count -= 1
        if not siblings:
            del self._by_source[handshake.source]

    def close(self) -> None:
        """Abort all handshakes."""
        for handshake in [each for group in self._by_source.values() for each in group]:
            handshake.fail("dropped_handshakes")


class _Handshake:
    def __init__(self, owner: Handshakes, stream: socket.socket, host: str) -> None:
        self.source = _source_of(host)
        self._host = host
        self._renews = False
        self._owner = owner
        self._stream = stream
        self._loop, self._descriptor = asyncio.get_running_loop(), stream.fileno()
        """Given the socket, the selector would format it, with system calls, at every change."""
        self._tls: TlsStream | None = None
        """Created when the first bytes arrive, so that an idle peer costs only a descriptor."""
        self._timer = self._loop.call_later(
            limits.HANDSHAKE_SECONDS_MAX, self.fail, "expired_handshakes"
        )
        self._loop.add_reader(self._descriptor, self._on_ready)
        forks.watch(self)

    @property
    def _party(self) -> object:
        """Renewals, and handshakes that have begun, have turns of their own within a source."""
        return self.source, self._renews, self._tls is None

    def fail(self, counter: str) -> None:
        self._owner.counters[counter] += 1
        self._end()
        self._stream.close()

    def disown(self) -> None:
        self._stream.close()

    def _end(self) -> None:
        self._timer.cancel()
        self._unwatch()
        self._owner.budget.cancel(self._continue, self._party)
        self._owner.remove(self)

    def _unwatch(self) -> None:
        self._loop.remove_reader(self._descriptor)
        self._loop.remove_writer(self._descriptor)

    def _on_ready(self) -> None:
        self._unwatch()
        if self._tls is None:
            with suppress(OSError):
                hello = self._stream.recv(RECORD_BYTES_MAX, socket.MSG_PEEK)
                self._renews = RENEWALS_PREFIX.encode() in hello
        self._owner.budget.wait(self._continue, self._party)

    def _continue(self) -> None:
        started_at, owner = monotonic(), self._owner
        try:
            if self._tls is None:
                _check_established(self._stream)
                self._stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self._tls = TlsStream(self._stream, owner.choose_context(self._stream), None)
            self._tls.handshake()
            self._tls.sendmsg([ACCEPTED], (), 0)
        except BlockingIOError:
            if self._tls is not None and self._tls.is_write_blocked:
                self._loop.add_writer(self._descriptor, self._on_ready)
            else:
                self._loop.add_reader(self._descriptor, self._on_ready)
        except OSError as error:
            if isinstance(error, ssl.SSLCertVerificationError):
                text = f"Rejected the credentials of a client on {self._host}: "
                owner.audit.report("rejections", "unverified clients", text + error.verify_message)
            self.fail("failed_handshakes")
        else:
            self._end()
            tls = self._tls
            owner.on_authenticated(WatchedSocket(tls), tls, self._host)
        # A share of CPU time could be all that a starved process gets, and leave none for the ring.
        owner.budget.charge(min(monotonic() - started_at, limits.HANDSHAKE_CHARGE_SECONDS_MAX))


def _check_established(stream: socket.socket) -> None:
    """Raise OSError if the peer has given up, which shows only after its unread ClientHello."""
    option = getattr(socket, "TCP_INFO", None)
    if option and stream.getsockopt(socket.IPPROTO_TCP, option, 1)[0] != _TCP_ESTABLISHED:
        raise ConnectionAbortedError


def _source_of(host: str) -> object:
    """Return an IPv4 address, or the /64 of an IPv6 address, all of which one host may own."""
    if "." in host:
        return host
    return socket.inet_pton(socket.AF_INET6, host.partition("%")[0])[:_IPV6_PREFIX_BYTES]
