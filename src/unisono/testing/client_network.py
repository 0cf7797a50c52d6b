"""Simulated connections between remote clients and members, without authentication or TLS."""

from __future__ import annotations

import errno
from collections import deque
from collections.abc import AsyncGenerator, Callable, Hashable
from contextlib import asynccontextmanager
from contextvars import Context, copy_context
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final

from unisono._base.control import Credentials
from unisono._base.errors import ConfigError
from unisono._base.ids import Pid
from unisono._os.socket_driver import Socket, WatchedSocket
from unisono.store.server.clients import Principal
from unisono.store.wire.addresses import parse_address
from unisono.store.wire.permissions import UNRESTRICTED
from unisono.testing.local_socket import LocalSocket

if TYPE_CHECKING:
    from unisono.store.server.clients import ServeOptions
    from unisono.store.server.gateway.server import Gateway
    from unisono.testing.process import ProcessState
    from unisono.testing.simulated_socket import Direction

WILDCARDS: Final = frozenset({"0.0.0.0", "::"})
CUT_BYTES_MAX: Final = 300
"""How much more a connection may carry after it is told to break, which is a few frames."""


class _End(LocalSocket):
    """One end of a connection. As with TCP, a partition delays the data instead of losing it."""

    def __init__(self, out: Direction, is_reachable: Callable[[], bool]) -> None:
        super().__init__(out, Credentials(Pid(0), 0, 0))
        self.bytes_left: int | None = None
        self._is_reachable = is_reachable
        self._delayed: deque[bytes | None] = deque()

    def arrive(self, data: bytes | None) -> None:
        self._delayed.append(data)
        self.deliver()

    def deliver(self) -> None:
        while self._delayed and self._is_reachable() and not self._peer_closed:
            data = self._delayed.popleft()
            if data is None or self.bytes_left is None:
                super().arrive(data)
            elif len(data) < self.bytes_left:
                self.bytes_left -= len(data)
                super().arrive(data)
            else:
                super().arrive(data[: self.bytes_left])
                super().arrive(None)

    def resume(self) -> None:
        self._out.schedule(self.deliver)


class ClientNetwork:
    """The addresses at which simulated members serve clients, and the connections to them."""

    def __init__(
        self,
        create_direction: Callable[[], Direction],
        is_linked: Callable[[int, int], bool],
        random: Random,
    ) -> None:
        self._create_direction = create_direction
        self._is_linked = is_linked
        self._random = random
        self._listeners: dict[Hashable, tuple[ProcessState | None, Gateway, Context]] = {}
        self._ends: list[_End] = []

    @asynccontextmanager
    async def listen(
        self, process: ProcessState | None, gateway: Gateway, options: ServeOptions
    ) -> AsyncGenerator[None, None]:
        """Pass the connections to some addresses to `gateway`."""
        keys = {_key(process, address): address for address in options.addresses}
        for key, address in keys.items():
            if self._is_listening(key):
                raise ConfigError(f"cannot listen on {address}: the address is in use")
        entry = process, gateway, copy_context()
        self._listeners |= dict.fromkeys(keys, entry)
        try:
            yield
        finally:
            self._listeners = {k: each for k, each in self._listeners.items() if each is not entry}

    async def dial(self, process: ProcessState | None, address: str) -> Socket:
        """Connect a process, or the test itself, to an address. Raises OSError."""
        if process is not None:
            await process.block_if_killed()
        if not self._is_listening(key := _key(process, address)):
            raise OSError(errno.ECONNREFUSED, "Connection refused")
        member, gateway, context = self._listeners[key]
        if not self._is_reachable(process, member):
            raise OSError(errno.EHOSTUNREACH, "No route to host")
        ours, theirs = self._create_end(process, member), self._create_end(member, process)
        ours.peer, theirs.peer = theirs, ours
        pid = process.pid if process and isinstance(parse_address(address), str) else None
        host = f"node{process.node}" if process else "test"
        client = Principal(f"process-{process.pid}" if process else "test", UNRESTRICTED, host, pid)
        context.run(lambda: gateway.accept(WatchedSocket(theirs), client))
        return WatchedSocket(ours)

    def break_connections(self) -> None:
        """Make each connection break at a random byte of what is sent next, in either direction."""
        for end in self._ends:
            end.bytes_left = self._random.randrange(CUT_BYTES_MAX)

    def resume(self) -> None:
        """Deliver what a partition has delayed."""
        for end in self._ends:
            end.resume()

    def _is_listening(self, key: Hashable) -> bool:
        entry = self._listeners.get(key)
        return entry is not None and (entry[0] is None or entry[0].is_alive)

    def _is_reachable(self, source: ProcessState | None, target: ProcessState | None) -> bool:
        return source is None or target is None or self._is_linked(source.node, target.node)

    def _create_end(self, owner: ProcessState | None, peer: ProcessState | None) -> _End:
        end = _End(self._create_direction(), partial(self._is_reachable, peer, owner))
        self._ends = [*(each for each in self._ends if not each.is_closed), end]
        if owner is not None:
            owner.track(end)
        return end


def _key(process: ProcessState | None, address: str) -> Hashable:
    """Return what an address denotes for a process. Each node has its own Unix sockets."""
    target, node = parse_address(address), process and process.node
    if isinstance(target, str):
        return node, target
    return target._replace(host=f"node{node}") if target.host in WILDCARDS else target
