"""Multicast transport: the request goes to all hosts, and the responsible one calls back.

The agent sends one UDP datagram from each local address and retransmits until a host connects over
TCP. Every request listens on its own port, so that a late response cannot be attributed to the next
request. Silent or unauthenticated connections do not delay other hosts.

Existing firewalls often admit only fence_xvm's callback port, which is the multicast port. If no
host calls back, retransmissions therefore offer that port too; see `_SharedPort`.

Corresponds to client/mcast.c and common/mcast.c in fence-agents' agents/virt.
"""

from __future__ import annotations

import os
from _socket import (
    AF_INET,
    AF_INET6,
    IP_MULTICAST_IF,
    IP_MULTICAST_TTL,
    IPPROTO_IP,
    IPPROTO_IPV6,
    IPV6_MULTICAST_HOPS,
    IPV6_MULTICAST_IF,
    IPV6_V6ONLY,
    SO_LINGER,
    SO_REUSEADDR,
    SOCK_DGRAM,
    SOCK_STREAM,
    SOL_SOCKET,
    if_nametoindex,
    inet_ntop,
    inet_pton,
    socket,
)
from errno import EADDRINUSE
from select import POLLIN, poll
from struct import pack
from time import monotonic, sleep, time_ns

from unisono.fencing.agent.exchange import Exchange, error_message, make_request, new_seqno
from unisono.fencing.agent.options import pack_address
from unisono.fencing.wire.protocol import BLOCK_BYTES, DEVSTATUS, HOSTLIST, encode_request

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Generator
    from typing import Final, TypeAlias

    from unisono.fencing.agent.options import Options

    EventHook: TypeAlias = Callable[[str, str], None]

GROUPS: Final = {AF_INET: "225.0.0.12", AF_INET6: "ff05::3:1"}
PENDING_CONNECTIONS_MAX: Final = 16
"""Maximum number of unauthenticated connections. The oldest is dropped to admit a new one."""
BACKLOG: Final = 128
TIMED_OUT: Final = "Timed out waiting for response"
READ_BYTES: Final = 4096
LINGER_SECONDS: Final = 0.3
"""How long to wait for further hosts after the last one has called back."""
OWN_PORT_ROUNDS: Final = 4
"""Every fourth transmission names the request's own port. fence_virtd stalls for 5 s on each one
that a firewall blocks, so the interval doubles while another agent is using the shared port."""
DRAIN_SECONDS: Final = 0.2
"""How long the shared port must be quiet before callbacks on it are accepted."""
_TICK_NS: Final = 10_000_000
_last_tick: Final = [0]
"""Clock tick that selected the callback port of this process's previous request."""


def family_of(options: Options) -> int:
    """Return the configured address family, or else that of the multicast address."""
    if options.ip_family == "auto":
        return AF_INET6 if ":" in options.multicast_address else AF_INET
    return AF_INET6 if options.ip_family == "ipv6" else AF_INET


def accept_callbacks(
    options: Options, key: bytes, on_event: EventHook
) -> Generator[tuple[socket, Exchange], None, None]:
    """Send the request and yield each host that calls back and authenticates before the timeout.

    A connection is yielded as soon as the host has answered our challenge. The host's own challenge
    may arrive later, so the consumer must drive the exchange to completion and close the socket.

    Raises:
        TimeoutError: If no host authenticates in time. The message gives the reason.
        OSError: If the request cannot be sent or no callback port is available.
    """
    listener = _listen(options, monotonic() + options.timeout)
    on_event("listening", str(listener.getsockname()[1]))
    try:
        yield from _CallbackServer(options, key, on_event, listener).authenticated_connections()
    finally:
        listener.close()


def _listen(options: Options, deadline: float) -> socket:
    """Listen on a callback port that no recent request has used.

    The port is derived from the wall clock, so successive processes cycle through the range.
    """
    low, high = options.callback_port
    while True:
        _last_tick[0] = max(time_ns() // _TICK_NS, _last_tick[0] + 1)
        port = low + _last_tick[0] % (high - low + 1)
        try:
            return _bind(family_of(options), port, is_fixed_port=low == high)
        except OSError as error:
            if error.errno != EADDRINUSE or monotonic() > deadline:
                raise OSError(error.errno, f"cannot listen on port {port}: {error.strerror}")
        sleep(_TICK_NS / 1e9)


def _bind(family: int, port: int, *, is_fixed_port: bool) -> socket:
    listener = socket(family, SOCK_STREAM)
    try:
        if is_fixed_port:  # the previous request's connections may be in TIME_WAIT
            listener.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)
        if family == AF_INET6:
            listener.setsockopt(IPPROTO_IPV6, IPV6_V6ONLY, 1)
        listener.bind(("", port))
        listener.listen(BACKLOG)
    except OSError:
        listener.close()
        raise
    return listener


class _SharedPort:
    """The fallback callback port, which successive requests and other agents use too.

    A response does not identify its request, so a backlogged host could pass off "on", meant for an
    abandoned status request, as the success of an off request. The first callbacks are therefore
    reset. That lets such a host work through its backlog and reach the request's own port.
    """

    def __init__(self, options: Options) -> None:
        self._options = options
        self.listener: socket | None = None
        self.is_wanted = "callback_port" not in options.explicit
        # Without a handshake, a host executes the request even if the connection is reset.
        is_harmless = options.action in (DEVSTATUS, HOSTLIST) or not options.auth
        self.trusted_at = 0.0 if is_harmless else float("inf")

    def open(self) -> socket | None:
        """Try to listen; return None if another agent has the port or it is privileged."""
        try:
            self.listener = _bind(
                family_of(self._options), self._options.ipport, is_fixed_port=True
            )
        except OSError as error:
            self.is_wanted = error.errno == EADDRINUSE
        return self.listener

    def rejects(self, connection: socket) -> bool:
        """Reset a connection and return True if it may belong to an earlier request."""
        now = monotonic()
        if now >= self.trusted_at:
            return False
        connection.setsockopt(SOL_SOCKET, SO_LINGER, pack("ii", 1, 0))
        connection.close()
        self.trusted_at = now + DRAIN_SECONDS
        return True


class _CallbackServer:
    """Sends a request and authenticates the hosts that call back."""

    def __init__(self, options: Options, key: bytes, on_event: EventHook, listener: socket) -> None:
        self._options = options
        self._key = key
        self._on_event = on_event
        self._listener = listener
        self._poll = poll()
        self._poll.register(listener, POLLIN)
        self._pending: dict[int, tuple[socket, Exchange, str]] = {}
        self._seqno = new_seqno()
        self._failure = TIMED_OUT
        self._shared = _SharedPort(options)
        self._round = 0
        self._next_send = 0.0

    def authenticated_connections(self) -> Generator[tuple[socket, Exchange], None, None]:
        """Retransmit the request until the deadline, yielding each authenticated connection."""
        deadline = monotonic() + self._options.timeout
        is_answered = False
        try:
            while (now := monotonic()) < deadline:
                if now >= self._next_send:
                    self._transmit(may_fall_back=not is_answered)
                    self._next_send = now + self._options.retrans / 10
                wait_ms = (min(self._next_send, deadline) - now) * 1000
                for descriptor, _ in self._poll.poll(wait_ms):
                    shared = self._shared.listener
                    if descriptor == self._listener.fileno():
                        descriptor = self._accept(self._listener)
                    elif shared is not None and descriptor == shared.fileno():
                        descriptor = self._accept(shared)
                    elif descriptor in self._pending:  # unless it was just evicted
                        self._receive(descriptor)
                    if (
                        descriptor in self._pending
                        and self._pending[descriptor][1].is_authenticated
                    ):
                        connection, exchange, _ = self._pending.pop(descriptor)
                        self._poll.unregister(connection)
                        is_answered = True
                        yield connection, exchange
                        deadline = min(deadline, monotonic() + LINGER_SECONDS)
            if not is_answered:
                raise TimeoutError(self._failure)
        finally:
            for descriptor in list(self._pending):
                self._drop(descriptor, "no longer needed")
            if self._shared.listener is not None:
                self._shared.listener.close()

    def _transmit(self, *, may_fall_back: bool) -> None:
        """Send the request, naming either its own port or the shared one."""
        shared, number = self._shared, self._round
        self._round += 1
        rounds = OWN_PORT_ROUNDS if shared.listener is not None else 2 * OWN_PORT_ROUNDS
        if number % rounds and may_fall_back and shared.is_wanted:
            if shared.listener is None and (listener := shared.open()) is not None:
                self._poll.register(listener, POLLIN)
                self._on_event("listening", str(self._options.ipport))
            if shared.listener is not None:
                self._send(shared.listener, is_first=False)
            if shared.is_wanted:
                return
        self._send(self._listener, is_first=not number)

    def _send(self, listener: socket, *, is_first: bool) -> None:
        """Send the request from every local address; only a failed first attempt raises."""
        options = self._options
        family = family_of(options)
        group = options.multicast_address or GROUPS[family]
        wanted = if_nametoindex(options.interface) if options.interface else 0
        failure_reason = OSError(
            "no local address of the requested family that a host could call back"
        )
        sent = 0
        for address, index in addresses_of(family):
            if wanted not in (0, index) or not _is_valid_callback_address(address):
                continue
            try:
                _send_from(
                    address,
                    index,
                    options.ttl,
                    (group, options.ipport),
                    self._datagram(address, listener),
                )
                self._on_event("sent", inet_ntop(family, address))
                sent += 1
            except OSError as error:
                self._on_event("not sent", f"{inet_ntop(family, address)}: {error.strerror}")
                failure_reason = error
        if is_first and not sent:
            raise failure_reason

    def _datagram(self, address: bytes, listener: socket) -> bytes:
        options = self._options
        port: int = listener.getsockname()[1]
        request = make_request(options, self._seqno, address, port, family_of(options))
        return encode_request(request, self._key)

    def _accept(self, listener: socket) -> int:
        """Accept a connection, send our challenge and return the file descriptor."""
        descriptor: int
        descriptor, peer = listener._accept()  # type: ignore[attr-defined]  # as in socket.accept
        connection = socket(fileno=descriptor)
        hosts = self._options.hosts
        if hosts and pack_address(peer[0].partition("%")[0]) not in hosts:
            self._on_event("refused", peer[0])
            connection.close()
            return descriptor
        if listener is not self._listener:
            self._on_event("fallback", peer[0])
            if self._shared.rejects(connection):
                self._next_send, self._round = self._shared.trusted_at, 1
                return descriptor
        if len(self._pending) == PENDING_CONNECTIONS_MAX:
            self._drop(next(iter(self._pending)), "too many pending connections")
        exchange = Exchange(self._options.auth, self._key, os.urandom(BLOCK_BYTES))
        exchange.host = peer[0]
        self._pending[descriptor] = connection, exchange, peer[0]
        self._poll.register(connection, POLLIN)
        self._on_event("called", peer[0])
        connection.settimeout(0)
        self._send_handshake(descriptor, exchange.begin())
        return descriptor

    def _receive(self, descriptor: int) -> None:
        """Read from a pending connection and advance its handshake."""
        connection, exchange, _ = self._pending[descriptor]
        try:
            data = connection.recv(READ_BYTES)
            reply = exchange.receive(data)
        except OSError as error:
            self._drop(descriptor, error_message(error))
        except Exception as error:  # noqa: BLE001  # no caller may keep another host from answering
            self._failure = str(error)
            self._drop(descriptor, self._failure)
        else:
            if data:
                self._send_handshake(descriptor, reply)
            else:
                self._drop(descriptor, "closed the connection")

    def _send_handshake(self, descriptor: int, data: bytes) -> None:
        """Send handshake data, which is small enough to fit in a new connection's buffer."""
        try:
            if data:
                self._pending[descriptor][0].send(data)
        except OSError as error:
            self._drop(descriptor, error_message(error))

    def _drop(self, descriptor: int, reason: str) -> None:
        connection, _, address = self._pending.pop(descriptor)
        self._poll.unregister(connection)
        connection.close()
        self._on_event("dropped", f"{address}: {reason}")


def addresses_of(family: int) -> list[tuple[bytes, int]]:
    """Return each local address of a family, packed, with the index of its interface."""
    from unisono._os.linux.interfaces import local_addresses  # the other transports do not need it

    found = [each for each in local_addresses() if (":" in each.address) == (family == AF_INET6)]
    return [(inet_pton(family, each.address), each.interface_index) for each in found]


def _is_valid_callback_address(address: bytes) -> bool:
    """Return False for IPv6 loopback and link-local addresses, which a host cannot call back."""
    return len(address) == 4 or not (
        address == bytes(15) + b"\1" or (address[0] == 0xFE and 0x80 <= address[1] < 0xC0)
    )


def _send_from(
    address: bytes, index: int, ttl: int, target: tuple[str, int], datagram: bytes
) -> None:
    """Send a multicast datagram from `address`, on the interface that has that address."""
    family = AF_INET if len(address) == 4 else AF_INET6
    sender = socket(family, SOCK_DGRAM)
    try:
        if family == AF_INET:
            sender.setsockopt(IPPROTO_IP, IP_MULTICAST_IF, address)
            sender.setsockopt(IPPROTO_IP, IP_MULTICAST_TTL, ttl)
        else:
            sender.setsockopt(IPPROTO_IPV6, IPV6_MULTICAST_IF, pack("i", index))
            sender.setsockopt(IPPROTO_IPV6, IPV6_MULTICAST_HOPS, ttl)
        sender.bind((inet_ntop(family, address), 0))
        sender.sendto(datagram, target)
    finally:
        sender.close()
