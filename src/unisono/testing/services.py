"""The AIS daemons of a simulated cluster.

Each daemon runs the real `AisService` on a simulated node. A test fails if a service raises an
internal error, or if two nodes that have applied the same operations end up with different states.
"""

from __future__ import annotations

import asyncio
import errno
import tempfile
from collections import deque
from collections.abc import AsyncGenerator, Callable, Hashable
from contextlib import asynccontextmanager
from contextvars import Context, copy_context
from functools import partial
from pathlib import Path
from random import Random
from socket import socket
from typing import TYPE_CHECKING, Any, Final, cast

from unisono._base.control import Credentials
from unisono._base.errors import ConfigError, ConnectionLost, UsageError
from unisono._base.ids import SECOND, NodeId, Pid
from unisono._base.log_events import Level
from unisono._os.socket_driver import Socket, WatchedSocket
from unisono.ais.daemon.admission import Admission
from unisono.ais.daemon.facilities import Facilities
from unisono.ais.daemon.service import AisService
from unisono.ais.services.configuration import load
from unisono.ais.wire.clm import UNKNOWN_TIME, ClusterNode
from unisono.ais.wire.objects import Principal as AisDaemonsPrincipal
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
from unisono.testing.process import local_socket_connect as connect
from unisono.testing.simulator.linked_cluster import LinkedNode

if TYPE_CHECKING:
    from unisono.store.server.clients import ServeOptions
    from unisono.store.server.gateway.server import Gateway


# -- Ais daemons -----------------------------------------------------------------------------------


CONFIGURATION: Final = """
ais {{
    allow_insecure_ring: yes
    admit: everybody
    instance: {}
}}
"""
DAEMON: Final = Credentials(Pid(1), 0, 0)
START_SECONDS_MAX: Final = 60.0


class _Accounts:
    """An account database with no users or groups."""

    def user(self, _name: str) -> None: ...
    def group(self, _name: str) -> None: ...


class _Admission(Admission):
    """An `Admission` that accepts simulated connections instead of listening on a socket."""

    is_open = False

    def _listen(self, path: Path) -> Any:
        return None

    def open(self) -> None:
        self.is_open = True

    def close(self) -> None:
        self.is_open = False


class _Daemon:
    """The AIS daemon of one node."""

    def __init__(self, process: ProcessState) -> None:
        self.process = process
        self.service: AisService | None = None
        self.streams: list[LocalSocket] = []
        """The daemon's ends of its client connections."""


class AisDaemons:
    """The AIS daemons of all nodes."""

    def __init__(
        self,
        create_process: Callable[[int], ProcessState],
        clock: Callable[[], float],
        create_direction: Callable[[], Direction],
        nodes: dict[int, ClusterNode],
        sections: str,
    ) -> None:
        """Prepare the daemons. `sections` is appended to each daemon's configuration."""
        self._create_process = create_process
        self._clock = clock
        self._create_direction = create_direction
        self._nodes = nodes
        self._sections = sections
        self._daemons: dict[int, _Daemon] = {}
        self._stopping: dict[int, asyncio.Task[object]] = {}
        self._directory = tempfile.TemporaryDirectory(prefix="unisono-ais-")
        """The parent of each node's state directory."""
        self.lines: list[str] = []
        """The log output of all daemons."""

    # -- daemons -----------------------------------------------------------------------------------

    def start(self, node: int) -> None:
        """Start the node's daemon unless it is already running."""
        if node not in self._daemons:
            daemon = self._daemons[node] = _Daemon(self._create_process(node))
            daemon.process.start(self._serve, (daemon,))

    async def _serve(self, _instance: Process, daemon: _Daemon) -> None:
        if (previous := self._stopping.get(daemon.process.node)) and not previous.done():
            await asyncio.wait([previous])  # it still owns the state directory
        text = CONFIGURATION.format(daemon.process.handle.__fspath__()) + self._sections
        settings, _ = load(text, "unisono.testing", _Accounts())
        facilities = Facilities(
            admission=_Admission,
            boot_time=lambda: SECOND,
            is_running=lambda _pid, _process: False,
            read_nodes=lambda _instance: self._nodes,
        )
        log = self._logger_for(daemon.process.node)
        path = Path(self._directory.name, f"node{daemon.process.node}", "ais.sock")
        daemon.service = AisService(settings, [b"key"], path, log, facilities)
        await daemon.service.serve()

    def _logger_for(self, node: int) -> Callable[[Level, str, str], None]:
        def log(level: Level, subsystem: str, text: str) -> None:
            if level != Level.DEBUG:
                self.lines.append(f"{self._clock():.6f} node {node} {subsystem}: {text}")

        return log

    def kill(self, node: int) -> None:
        """Kill the node's daemon without notifying its clients (SIGKILL)."""
        if daemon := self._daemons.pop(node, None):
            for stream in daemon.streams:
                stream.close()
            daemon.process.kill()

    def stop(self, node: int) -> None:
        """Shut down the node's daemon cleanly, notifying its clients (SIGTERM)."""
        if daemon := self._daemons.pop(node, None):
            assert daemon.process.task is not None
            daemon.process.task.cancel()
            if daemon.service is not None:
                self._stopping[node] = daemon.process.task

    async def wait_until_serving(self) -> None:
        """Wait until every running daemon accepts client requests."""
        async with asyncio.timeout(START_SECONDS_MAX):
            while not all(
                entry.service and entry.service.status()["ais"]["serves"]
                for entry in self._daemons.values()
            ):
                await asyncio.sleep(0.01)

    # -- clients -----------------------------------------------------------------------------------

    def connect(self, process: ProcessState) -> LocalSocket:
        """Connect `process` to its node's daemon and return the client's socket.

        Raises:
            ConnectionLost: If the daemon is not accepting connections.
        """
        daemon = self._daemons.get(process.node)
        admission = daemon and daemon.service and daemon.service._admission
        if not daemon or not isinstance(admission, _Admission) or not admission.is_open:
            raise ConnectionLost(
                f"unisono-aisd is not running on node {process.node}: call "
                f"`start_ais({process.node})`"
            )
        credentials = Credentials(process.pid, process.uid, process.gid)
        client, stream = connect(credentials, DAEMON, self._create_direction)
        daemon.streams = [entry for entry in daemon.streams if not entry.is_closed]
        daemon.streams.append(stream)
        principal = AisDaemonsPrincipal(
            process.node, process.uid, process.gid, pid=process.pid, process=process.pid
        )
        # Like a real listening socket, accept in a later iteration and in the daemon's context.
        loop = asyncio.get_running_loop()
        loop.call_soon(
            admission.receive, cast("socket", stream), principal, context=daemon.process.context()
        )
        return client

    # -- final checks ------------------------------------------------------------------------------

    def check(self) -> str:
        """Return a description of the first problem found in the services, or "" if none."""
        states: dict[object, dict[str, str]] = {}
        for daemon in self._daemons.values():
            shared = daemon.service and daemon.service._state
            if shared and shared.position:
                digests = shared.state.digests()
                if states.setdefault(shared.position, digests) != digests:
                    return "AIS state has diverged between nodes that applied the same operations"
        errors = (line for line in self.lines if "Internal error in the AIS services" in line)
        return next(errors, "")

    async def close(self) -> None:
        """Kill all daemons and wait for their tasks to finish."""
        tasks = [entry.process.task for entry in self._daemons.values() if entry.process.task]
        for node in tuple(self._daemons):
            self.kill(node)
        await asyncio.gather(*tasks, return_exceptions=True)
        self._directory.cleanup()


def describe(nodes: tuple[NodeId, ...]) -> dict[int, ClusterNode]:
    """Return the cluster membership records of the simulated nodes."""
    return {
        node: ClusterNode(node, b"node%d" % node, (b"10.0.0.%d" % node,), False, UNKNOWN_TIME, 0)
        for node in nodes
    }


# -- Store members ---------------------------------------------------------------------------------
# Simulated `unisono member --daemon` processes, at most one for each node.


PORT: Final = 7000
POLL_SECONDS: Final = 0.1
START_SECONDS: Final = 3_600.0
"""A real member would be restarted until its daemon responds."""


class StoreMembers:
    """The members that a test has started, and their settings."""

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
        await asyncio.sleep(POLL_SECONDS)
    async with process.member(reconnect=True, serve=addresses, timeout=START_SECONDS, **options):
        await asyncio.Event().wait()


# -- Simulated member ------------------------------------------------------------------------------
# The simulated counterpart of the ring member that `unisono.embedded` starts.
#
# The member lives as long as its process: killing the process crashes the member.


POLL_INTERVAL_SECONDS: Final = 0.001


class SimulatedMember:
    """A `RunningMember` that is backed by a simulated node."""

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
            await asyncio.sleep(POLL_INTERVAL_SECONDS)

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


# -- Client network --------------------------------------------------------------------------------
# Simulated connections between remote clients and members, without authentication or TLS.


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
