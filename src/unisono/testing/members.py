"""The members of the store in a simulated cluster, and the connections of their clients.

A member either uses its node's daemon or embeds the ring. `StoreMembers` runs the first kind, and
`SimulatedMember` stands in for the ring member that `unisono.embedded` would start. Remote clients
reach both kinds through the `ClientNetwork`, which has neither authentication nor TLS.
"""

from __future__ import annotations

import asyncio
import errno
from collections import deque
from collections.abc import AsyncGenerator, Callable, Hashable
from contextlib import asynccontextmanager
from contextvars import Context, copy_context
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Final

from unisono._base.errors import ConfigError, ConnectionLost, UsageError
from unisono._base.ids import Credentials, NodeId, Pid
from unisono._os.socket_driver import Socket, WatchedSocket
from unisono.engine.client.aio.stream import StreamConnection
from unisono.engine.ring_interface import StoreVote
from unisono.store.client.member_options import DEFAULT_NAMESPACE
from unisono.store.client.url import member_socket
from unisono.store.embedded.member import DirectChannels
from unisono.store.embedded.running_member import MemberSpec
from unisono.store.server.clients import Principal
from unisono.store.wire.addresses import parse_address
from unisono.store.wire.permissions import UNRESTRICTED
from unisono.testing.ipc_server import Direction
from unisono.testing.process import LocalSocket, Process, ProcessState
from unisono.testing.simulator.linked_cluster import LinkedNode

if TYPE_CHECKING:
    from unisono.store.server.clients import ServeOptions
    from unisono.store.server.gateway.server import Gateway

PORT: Final = 7000
WILDCARDS: Final = frozenset({"0.0.0.0", "::"})
START_SECONDS: Final = 3_600.0
"""A real member would be restarted until its daemon responds."""
DAEMON_POLL_SECONDS: Final = 0.1
STOP_POLL_SECONDS: Final = 0.001
CUT_BYTES_MAX: Final = 300
"""How much more a connection may carry after it is told to break, which is a few frames."""


class StoreMembers:
    """The `unisono member --daemon` processes that a test has started, at most one per node."""

    def __init__(self, spawn: Callable[..., Process]) -> None:
        self._spawn = spawn
        self._processes: dict[int, Process] = {}
        self._options: dict[int, dict[str, Any]] = {}

    def start(self, node: int, options: dict[str, Any]) -> Process:
        """Start the member of a node, unless it is running."""
        self._options[node] = self._options.get(node, {}) | options
        process = self._processes.get(node)
        if process is None or not process.is_alive or (process.task and process.task.done()):
            process = self._processes[node] = self._spawn(node, _serve, self._options[node])
        return process

    async def stop(self, node: int) -> None:
        """Stop the member of a node cleanly, if it is running."""
        process = self._processes.get(node)
        if process is not None and process.task is not None:
            process.task.cancel()
            await asyncio.wait([process.task])


async def _serve(process: Process, options: dict[str, Any]) -> None:
    path = member_socket(None, options.get("namespace", DEFAULT_NAMESPACE))
    addresses = [f"unix:{path}", f"0.0.0.0:{PORT}"]
    while not process._state.server.node.running:
        await asyncio.sleep(DAEMON_POLL_SECONDS)
    async with process.member(reconnect=True, serve=addresses, timeout=START_SECONDS, **options):
        await asyncio.Event().wait()


class SimulatedMember:
    """A `RunningMember` that is backed by a simulated node, and crashes with its process."""

    def __init__(self, process: ProcessState) -> None:
        self._process = process
        self._loop = asyncio.get_running_loop()
        self._context = copy_context()
        self._unread: list[tuple[memoryview, NodeId]] = []
        self._incarnation = process.server.node.process
        self.direct = DirectChannels(self._transmit)
        process.server.node.on_direct = self._on_direct

    def connect(self) -> StreamConnection:
        """Open a connection to the member. Raises ConnectionLost if it has stopped."""
        if not self._process.server.node.running:
            raise ConnectionLost(f"the embedded member on node {self._process.node} has stopped")
        return StreamConnection(self._process.open_stream())

    def report_vote(self, vote: StoreVote) -> None:
        """Tell the health monitor, if the node has one, whether the store can count on it."""
        node = self._process.server.node
        if self._is_running and isinstance(node, LinkedNode):
            node.report_vote(vote)

    async def stop(self) -> None:
        """Leave the ring and wait until the member has stopped."""
        node = self._process.server.node
        self._process.has_embedded_member = False
        node.leave()
        while node.running:
            await asyncio.sleep(STOP_POLL_SECONDS)

    @property
    def _is_running(self) -> bool:
        node = self._process.server.node
        return node.running and node.process == self._incarnation

    def _transmit(self, target: NodeId, datagram: bytes) -> None:
        if self._is_running:
            self._process.server.node.send_direct(target, datagram)

    def _on_direct(self, data: memoryview, source: NodeId) -> None:
        """Hand a datagram over from the simulator to the event loop and the process's context."""
        if not self._unread and not self._loop.is_closed():
            self._loop.call_soon(self._read, context=self._context)
        self._unread.append((data, source))

    def _read(self) -> None:
        unread, self._unread = self._unread, []
        if self._is_running:
            for data, source in unread:
                self.direct.on_datagram(data, source)
            self.direct.on_batch_end()


def start_simulated(process: ProcessState, plan: MemberSpec, node_count: int) -> SimulatedMember:
    """Start an embedded member on the process's node.

    Raises:
        UsageError: If the plan is for a larger cluster, or the node already has a member.
    """
    if plan.members.count > node_count:
        raise UsageError(
            f"the program expects a cluster of {plan.members.count} nodes, "
            f"but the simulated cluster has {node_count}"
        )
    if process.server.node.running:
        raise UsageError(
            f"node {process.node} already has a ring member: use Cluster(..., daemons=False) "
            "and start one embedded member per node"
        )
    process.server.node.start()
    process.has_embedded_member = True
    return SimulatedMember(process)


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
        self._ends: dict[_End, None] = {}
        self._closed_ends: list[_End] = []
        """They are removed later, because one can close during an iteration over all."""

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
        end.on_close = self._closed_ends.append
        while self._closed_ends:
            del self._ends[self._closed_ends.pop()]
        self._ends[end] = None
        if owner is not None:
            owner.track(end)
        return end


class _End(LocalSocket):
    """One end of a connection. As with TCP, a partition delays the data instead of losing it."""

    def __init__(self, out: Direction, is_reachable: Callable[[], bool]) -> None:
        super().__init__(out, Credentials(Pid(0), 0, 0))
        self.bytes_left: int | None = None
        self.on_close: Callable[[_End], object] = id
        self._is_reachable = is_reachable
        self._delayed: deque[bytes | None] = deque()

    def close(self) -> None:
        if not self.is_closed:
            self.on_close(self)
        super().close()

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


def _key(process: ProcessState | None, address: str) -> Hashable:
    """Return what an address denotes for a process. Each node has its own Unix sockets."""
    target, node = parse_address(address), process and process.node
    if isinstance(target, str):
        return node, target
    return target._replace(host=f"node{node}") if target.host in WILDCARDS else target
