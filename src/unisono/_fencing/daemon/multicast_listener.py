"""Multicast listener: requests come as datagrams, and the host connects back to their agents.

Corosync:    fence-agents agents/virt/server/mcast.c.
Invariants:  a datagram that is dropped costs no connection; the host connects only to the address
             that the datagram came from, in the networks of the configuration.
             fence_xvm uses one port for all its requests, and an answer does not say which one it
             is for: so nobody is called back for a request after which the same port has made
             another one.
"""

import asyncio
import errno
import ipaddress
import socket
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, TypeAlias

from unisono._base.limits import READS_PER_WAKE_UP_MAX, SOCKET_BUFFER_BYTES
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._fencing.core.admission import Admitted, Rules, Why, callback_fault
from unisono._fencing.core.proof import KeyRing
from unisono._fencing.core.replays import Repeated
from unisono._fencing.core.settings import MulticastSettings
from unisono._fencing.daemon.interfaces import Interfaces
from unisono._fencing.daemon.listener import Shared, SignedListener
from unisono._fencing.limits import FENCING_CONNECT_SECONDS_MAX, FENCING_SOURCES_MAX
from unisono._fencing.wire.protocol import REQUEST_BYTES
from unisono._linux.sockets import family_of, grow_buffers, join_group, open_udp

JOIN_SECONDS: Final = 2.0
"""Between two looks for interfaces that have come since."""
_HINT: Final = "; name the machines' interface in its section, or see sysctl igmp_max_memberships"
_ANY: Final = {4: "0.0.0.0", 6: "::"}  # the requests go to the group's address


Connect: TypeAlias = Callable[[str, int], Coroutine[Any, Any, socket.socket]]
"""Connects to an address and a port. OSError."""


async def connect_tcp(address: str, port: int) -> socket.socket:
    """A non-blocking connection."""
    stream = socket.socket(family_of(address), socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        await asyncio.get_running_loop().sock_connect(stream, (address, port))
    except BaseException:
        stream.close()
        raise
    return stream


class MulticastListener(SignedListener):
    """One multicast address on one interface, or on all."""

    def __init__(
        self,
        settings: MulticastSettings,
        keys: KeyRing,
        shared: Shared,
        *,
        connect: Connect = connect_tcp,
    ) -> None:
        super().__init__(shared)
        self._connect = connect
        version = ipaddress.ip_address(settings.address).version
        self._interfaces = Interfaces(settings.interface, version)
        self._any = _ANY[version]
        self._loop = asyncio.get_running_loop()
        self._socket: socket.socket | None = None
        self._joined: set[int] = set()
        self._newest: dict[tuple[str, int], Repeated] = {}
        """What was asked for last from each address and port; the newest stands last."""
        self._timer: asyncio.TimerHandle | None = None
        self._is_waiting = False
        self.change(settings, keys)

    def change(self, settings: MulticastSettings, keys: KeyRing) -> None:
        """Another name, other keys, other rules."""
        self.settings = self._signed = settings
        allowed = settings.callback_networks
        networks = (lambda: allowed) if allowed else self._interfaces.networks
        fault = callback_fault(networks, settings.callback_ports)
        self._rules = Rules(keys, settings.hash_type_min, fault, "udp ")

    def open(self) -> None:
        """Bind the port; interfaces may come later, and other interfaces have other listeners."""
        self._socket = open_udp((self._any, self.settings.port), shared=True)
        grow_buffers(self._socket, SOCKET_BUFFER_BYTES)
        self._loop.add_reader(self._socket, self._on_readable, self._socket)
        self._join()

    def close(self) -> None:
        """Leave the group."""
        if self._timer is not None:
            self._timer.cancel()
        if self._socket is not None:
            self._loop.remove_reader(self._socket)
            self._socket.close()
            self._socket = None

    def _join(self) -> None:
        """Join the group on each interface that has come since."""
        self._timer = self._loop.call_later(JOIN_SECONDS, self._join)
        assert self._socket is not None
        there = self._interfaces.indexes()
        self._joined &= there
        for index in there - self._joined:
            try:
                join_group(self._socket, self.settings.address, interface_index=index)
            except OSError as error:
                if error.errno != errno.EADDRINUSE:  # joined before it was away
                    self._tell(f"hears nothing from interface {index}: {error.strerror}{_HINT}")
            self._joined.add(index)
        if bool(there) == self._is_waiting:
            self._is_waiting = not there
            which = self.settings.interface or "network"
            state = "waits until interface {} is up" if not there else "listens on {}"
            self._tell(state.format(which))

    def _tell(self, text: str) -> None:
        text = f"Listener {self.settings.name} {text}"
        self._shared.on_log(Log(LogEvent.HYPERVISOR_TOLD, text=text))

    # -- requests ----------------------------------------------------------------------------------

    def _on_readable(self, source: socket.socket) -> None:
        for _ in range(READS_PER_WAKE_UP_MAX):
            try:
                data, address = source.recvfrom(REQUEST_BYTES + 1)
            except OSError:  # nothing more, or an error that a former answer has met
                return
            self.received(data, address[0])

    def received(self, data: bytes, source: str) -> None:
        """A datagram from this address."""
        admitted = self._admit(data, source)
        if admitted is None:
            return
        self._remember(admitted)
        sessions, at_end = self._shared.sessions, partial(self._end, admitted)
        if not sessions.start(source, partial(self._serve, admitted), at_end):
            at_end(False)
            text = "too many are served (requests_max)"
            self._shared.drop(self.settings.name, source, Why.BUSY, text)

    def _end(self, admitted: Admitted, is_answered: bool) -> None:
        now = self._shared.clock()
        self._shared.admission.current.end(admitted.repeated, now, is_answered=is_answered)

    def _remember(self, admitted: Admitted) -> None:
        port = admitted.source.address, admitted.request.port
        self._newest.pop(port, None)
        self._newest[port] = admitted.repeated
        if len(self._newest) > FENCING_SOURCES_MAX:
            del self._newest[next(iter(self._newest))]

    def _check_newest(self, admitted: Admitted) -> None:
        """OSError when another request has come from there: the agent of this one has given up."""
        port = admitted.source.address, admitted.request.port
        if self._newest.get(port, admitted.repeated) != admitted.repeated:
            raise OSError(errno.ESTALE, "another request has come from there since")

    def _repeated(self, admitted: Admitted) -> None:
        self._remember(admitted)
        current, way = self._shared.admission.current, partial(self._call_back, admitted)
        current.add_way(admitted.repeated, admitted.source.address, way)

    async def _serve(self, admitted: Admitted) -> bool:
        shared = self._shared
        if not await shared.responder.is_for_us(admitted.request):
            return False
        is_answered = await self._call_back(admitted)
        while is_answered is None:
            way = shared.admission.current.next_way(admitted.repeated)
            if way is None:
                await shared.responder.pass_on(admitted.request)
                return False
            is_answered = await way()
        return is_answered

    async def _call_back(self, admitted: Admitted) -> bool | None:
        """Serve the agent at the address that it has asked from; None if it cannot be reached."""
        port = admitted.request.port
        try:
            self._check_newest(admitted)
            async with asyncio.timeout(FENCING_CONNECT_SECONDS_MAX):
                stream = await self._connect(admitted.source.address, port)
            with stream:
                self._check_newest(admitted)
                return await self._converse(stream, admitted)
        except (OSError, TimeoutError) as error:
            reason = getattr(error, "strerror", None) or "no answer in time"
            text = f"cannot connect back to port {port}: {reason}"
            self._shared.drop(self.settings.name, str(admitted.source), Why.CALLBACK, text)
            return None
