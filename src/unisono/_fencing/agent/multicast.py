"""Multicast: the request goes to all hosts, and the one that has the machine calls back.

Interface:   one UDP datagram from each address of this machine until a host connects over TCP.
Corosync:    fence-agents agents/virt/client/mcast.c, common/mcast.c.
Invariants:  each request has a port of its own, so that no answer to another one can be taken for
             its answer; whoever cannot prove that it has the key, or says nothing, holds up nobody.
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
    SO_REUSEADDR,
    SOCK_DGRAM,
    SOCK_STREAM,
    SOL_SOCKET,
    if_nametoindex,
    inet_ntop,
    socket,
)
from errno import EADDRINUSE
from select import POLLIN, poll
from struct import pack
from time import monotonic, sleep, time_ns

from unisono._fencing.agent.exchange import Exchange, make_request, new_seqno, reason_of
from unisono._fencing.agent.options import pack_address
from unisono._fencing.wire.protocol import BLOCK_BYTES, encode_request
from unisono._linux.netlink import addresses_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Generator
    from typing import Final, TypeAlias

    from unisono._fencing.agent.options import Options

    Note: TypeAlias = Callable[[str, str], None]

GROUPS: Final = {AF_INET: "225.0.0.12", AF_INET6: "ff05::3:1"}
CALLERS_MAX: Final = 16
"""Connections that have proven nothing yet (ours); beyond, the oldest is dropped."""
BACKLOG: Final = 128
TIMED_OUT: Final = "Timed out waiting for response"
READ_BYTES: Final = 4096
QUIET_SECONDS: Final = 0.3
"""After the last host has called: others of the same network would have called by then."""
_TICK_NS: Final = 10_000_000
_last_tick: Final = [0]
"""Of the request before this one, if this process has made one."""


def family_of(options: Options) -> int:
    """The address family that is asked for, or that of the group."""
    if options.ip_family == "auto":
        return AF_INET6 if ":" in options.multicast_address else AF_INET
    return AF_INET6 if options.ip_family == "ipv6" else AF_INET


def calls(
    options: Options, key: bytes, note: Note
) -> Generator[tuple[socket, Exchange], None, None]:
    """Send the request; each host that calls back and has proven itself, until time is up.

    Nobody who calls is answered but those that are taken. TimeoutError, with the reason, when there
    was none; OSError when this machine cannot ask at all.
    """
    listener = _listen(options, monotonic() + options.timeout)
    note("listening", str(listener.getsockname()[1]))
    try:
        yield from _Callers(options, key, note, listener).proven()
    finally:
        listener.close()


def _listen(options: Options, deadline: float) -> socket:
    """A listener on a port that no request had while an answer to it could be on its way.

    For that the clock goes through the ports, and each request takes the clock's.
    """
    low, high = options.callback_port
    while True:
        _last_tick[0] = max(time_ns() // _TICK_NS, _last_tick[0] + 1)
        port = low + _last_tick[0] % (high - low + 1)
        try:
            return _bind(family_of(options), port, is_only_one=low == high)
        except OSError as error:
            if error.errno != EADDRINUSE or monotonic() > deadline:
                raise OSError(error.errno, f"cannot listen on port {port}: {error.strerror}")
        sleep(_TICK_NS / 1e9)


def _bind(family: int, port: int, *, is_only_one: bool) -> socket:
    listener = socket(family, SOCK_STREAM)
    try:
        if is_only_one:  # connections of the request before this one may still be remembered
            listener.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)
        if family == AF_INET6:
            listener.setsockopt(IPPROTO_IPV6, IPV6_V6ONLY, 1)
        listener.bind(("", port))
        listener.listen(BACKLOG)
    except OSError:
        listener.close()
        raise
    return listener


class _Callers:
    """The hosts that have called back, until one of them has proven itself."""

    def __init__(self, options: Options, key: bytes, note: Note, listener: socket) -> None:
        self._options = options
        self._key = key
        self._note = note
        self._listener = listener
        self._poll = poll()
        self._poll.register(listener, POLLIN)
        self._callers: dict[int, tuple[socket, Exchange, str]] = {}
        self._seqno = new_seqno()
        self._problem = TIMED_OUT

    def proven(self) -> Generator[tuple[socket, Exchange], None, None]:
        """Send and listen."""
        deadline = monotonic() + self._options.timeout
        next_send = 0.0
        is_answered = False
        try:
            while (now := monotonic()) < deadline:
                if now >= next_send:
                    self._send(is_first=not next_send)
                    next_send = now + self._options.retrans / 10
                wait_ms = (min(next_send, deadline) - now) * 1000
                for descriptor, _ in self._poll.poll(wait_ms):
                    if descriptor == self._listener.fileno():
                        descriptor = self._accept()
                    elif descriptor in self._callers:  # else it was just dropped
                        self._hear(descriptor)
                    if descriptor in self._callers and self._callers[descriptor][1].is_proven:
                        caller, exchange, _ = self._callers.pop(descriptor)
                        self._poll.unregister(caller)
                        is_answered = True
                        yield caller, exchange
                        deadline = min(deadline, monotonic() + QUIET_SECONDS)
            if not is_answered:
                raise TimeoutError(self._problem)
        finally:
            for descriptor in list(self._callers):
                self._drop(descriptor, "no longer needed")

    def _send(self, *, is_first: bool) -> None:
        """One datagram from each address of this machine; OSError if the first cannot be sent."""
        options = self._options
        family = family_of(options)
        group = options.multicast_address or GROUPS[family]
        wanted = if_nametoindex(options.interface) if options.interface else 0
        problem = OSError("no address of this family that a host could call back")
        sent = 0
        for address, index in addresses_of(family):
            if wanted not in (0, index) or not _can_be_called(address):
                continue
            try:
                _send_from(
                    address, index, options.ttl, (group, options.ipport), self._datagram(address)
                )
                self._note("sent", inet_ntop(family, address))
                sent += 1
            except OSError as error:
                self._note("not sent", f"{inet_ntop(family, address)}: {error.strerror}")
                problem = error
        if is_first and not sent:
            raise problem

    def _datagram(self, address: bytes) -> bytes:
        options = self._options
        port: int = self._listener.getsockname()[1]
        request = make_request(options, self._seqno, address, port, family_of(options))
        return encode_request(request, self._key)

    def _accept(self) -> int:
        """Somebody has called: challenge it. Its descriptor."""
        descriptor: int
        descriptor, peer = self._listener._accept()  # type: ignore[attr-defined]  # socket.accept's
        caller = socket(fileno=descriptor)
        hosts = self._options.hosts
        if hosts and pack_address(peer[0].partition("%")[0]) not in hosts:
            self._note("refused", peer[0])
            caller.close()
            return descriptor
        if len(self._callers) == CALLERS_MAX:
            self._drop(next(iter(self._callers)), "too many callers")
        exchange = Exchange(self._options.auth, self._key, os.urandom(BLOCK_BYTES))
        exchange.host = peer[0]
        self._callers[descriptor] = caller, exchange, peer[0]
        self._poll.register(caller, POLLIN)
        self._note("called", peer[0])
        caller.settimeout(0)
        self._say(descriptor, exchange.begin())
        return descriptor

    def _hear(self, descriptor: int) -> None:
        """Take what a caller says, and answer it."""
        caller, exchange, _ = self._callers[descriptor]
        try:
            data = caller.recv(READ_BYTES)
            reply = exchange.receive(data)
        except OSError as error:
            self._drop(descriptor, reason_of(error))
        except ValueError as error:
            self._problem = str(error)
            self._drop(descriptor, self._problem)
        else:
            if data:
                self._say(descriptor, reply)
            else:
                self._drop(descriptor, "closed the connection")

    def _say(self, descriptor: int, data: bytes) -> None:
        """At most a block: it fits into the buffer of a new connection."""
        try:
            if data:
                self._callers[descriptor][0].send(data)
        except OSError as error:
            self._drop(descriptor, reason_of(error))

    def _drop(self, descriptor: int, reason: str) -> None:
        caller, _, address = self._callers.pop(descriptor)
        self._poll.unregister(caller)
        caller.close()
        self._note("dropped", f"{address}: {reason}")


def _can_be_called(address: bytes) -> bool:
    """Whether hosts can use it: an IPv6 address of one link would need their interface's name."""
    return len(address) == 4 or not (
        address == bytes(15) + b"\1" or (address[0] == 0xFE and 0x80 <= address[1] < 0xC0)
    )


def _send_from(
    address: bytes, index: int, ttl: int, target: tuple[str, int], datagram: bytes
) -> None:
    """Send over the interface that has the address, with the address as its source."""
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
