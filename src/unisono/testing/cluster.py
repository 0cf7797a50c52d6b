"""The simulated cluster on which users test their applications.

A run is fully determined by its seed and by the test's own actions. The simulator's checkers verify
the ring and group properties during the run and again at its end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import closing, nullcontext
from contextvars import Context
from dataclasses import replace
from functools import partial
from itertools import count
from os import PathLike
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final, TypeVar

import unisono
from unisono._base.errors import UsageError
from unisono._base.ids import MS, SECOND, NodeId, Pid
from unisono._base.inline_calls import run_inline
from unisono._os.entropy import source as entropy
from unisono._os.lease_host import ProcessIdentity, lease_host
from unisono._os.linux.endpoint import Endpoint
from unisono._os.linux.process_table import process_table
from unisono._os.socket_driver import Socket
from unisono._os.wall_clock import clock as wall_clock
from unisono.ais.client.aio.backend import opener as ais_opener
from unisono.engine.client.aio.backend import Connection, opener
from unisono.engine.client.instance import find_instance
from unisono.engine.config.settings import Failover, LinkSettings, RingSettings
from unisono.engine.services import ServiceManager
from unisono.replication.driver import core_factory
from unisono.replication.interfaces import Store
from unisono.replication.storage.layout import LogFiles
from unisono.replication.store import UnsyncedStore, store_factory
from unisono.store.client.fences import context_without_deadline
from unisono.store.client.remote.dial import dialer
from unisono.store.client.url import MEMBER_RUN_DIR
from unisono.store.embedded.running_member import MemberSpec, parse_failover, starter
from unisono.store.server.gateway.listeners import listener
from unisono.store.wire.addresses import UNIX
from unisono.testing.first_founding import FoundingReplica
from unisono.testing.ipc_server import Direction, Labels, SimulatedIpcServer
from unisono.testing.loop import Deadlock, VirtualLoop, task_owner, waiting_location
from unisono.testing.members import (
    PORT,
    ClientNetwork,
    SimulatedMember,
    StoreMembers,
    start_simulated,
)
from unisono.testing.process import Process, ProcessState
from unisono.testing.simulated_host import SimulatedDisk, SimulatedHost
from unisono.testing.simulator import cluster as simulated
from unisono.testing.simulator.checkers import Violation, group_checkers, ring_checkers
from unisono.testing.simulator.cluster import engine_settings
from unisono.testing.simulator.html_report import recording
from unisono.testing.simulator.network import NetworkOptions
from unisono.testing.simulator.trace import format_record

if TYPE_CHECKING:
    from unisono.testing.ais_daemons import AisDaemons
    from unisono.testing.process import LocalSocket

_T = TypeVar("_T")

FIRST_PID: Final = 1_001
DEFAULT_UID: Final = 1_000
"""The default user ID and group ID of simulated processes."""
EPOCH_NS: Final = 1_700_000_000 * SECOND
"""The wall-clock time at the start of a run."""
SOCKET_DELAYS_NS: Final = range(5_000, 50_001)
"""The range from which the latency of a local socket is sampled."""
START_SPREAD_NS: Final = 50 * MS
FORM_NS_MAX: Final = 60 * SECOND
QUIET: Final = NetworkOptions()
EXCERPT_RECORDS: Final = 40
"""The number of trace records included in a failure report."""
HOURS_MAX: Final = 6.0
"""The default limit on virtual time, which a hung test reaches in seconds of real time."""


class PropertyBroken(AssertionError):
    """Raised by `Cluster.run` when the simulated cluster violates one of Unisono's guarantees.

    This indicates a bug in Unisono, not in the application under test. The message names the
    property and lists the last events of the run. Please report it together with the seed.

    Example:
        >>> from unisono.testing import Cluster, PropertyBroken
        >>> def check(seed):
        ...     try:
        ...         Cluster(3, seed=seed).run(asyncio.sleep(1))
        ...     except PropertyBroken as error:
        ...         return f"seed {seed} found a bug in Unisono: {error}"
        ...     return "ok"
        >>> check(7)
        'ok'
    """


class Cluster:
    """A simulated cluster with a virtual network and virtual time.

    Create a cluster, then pass `run` a coroutine that starts processes and injects faults. A
    cluster can be run only once. It is not thread-safe: while it runs, use it only from that
    coroutine and the tasks it starts.

    Clients need no credentials. `start_members` runs members for them, and any member that serves
    `"0.0.0.0:7000"` on node 2 is reached at `"node2:7000"`. Partitions apply to spawned clients,
    but not to those that the test's own coroutine opens.

    Each node has a simulated disk, on which its member keeps its data. A spawned program may pass
    `data_dir` instead. Give each node its own temporary directory: the files are real, but writes
    take virtual time, so the run stays deterministic.

    The first store grants locks immediately. One that starts after all disks have been wiped has
    the lock delay of any new cluster.

    Args:
        nodes: The number of nodes. Their IDs are 1 to `nodes`.
        seed: The seed for all random choices, such as network delays. The same seed and the same
            test produce the same run.
        failover_timeout: How long a node may be silent before it is excluded, in virtual seconds;
            see `unisono.embedded`, whose own argument has no effect here. Pass 0.4 to test with
            the default of real members. This simulates the secure transport and its heartbeats,
            which is much slower. With 0, only the ring's default timeouts apply.
        daemons: Whether to start a daemon on each node. Pass False if the spawned processes use
            `unisono.embedded`, one per node.
        ais: Whether to also start an AIS daemon on each node, for applications that use
            `unisono.ais`. A string enables the daemons and is appended to their
            `unisono-aisd.conf`, for example to set quotas.

    Raises:
        UsageError: If `failover_timeout` is out of range.

    Example:
        >>> from unisono.testing import Cluster
        >>> cluster = Cluster(3, seed=1)
        >>> async def main():
        ...     async with cluster.connect(1) as minority:
        ...         cluster.partition([1], [2, 3])
        ...         await asyncio.sleep(30)  # virtual seconds
        ...         return (await minority.admin.status())["quorate"]
        >>> cluster.run(main())
        False
    """

    def __init__(
        self,
        nodes: int,
        *,
        seed: int = 1,
        failover_timeout: float = 0,
        daemons: bool = True,
        ais: bool | str = False,
        _settings: RingSettings | None = None,
    ) -> None:
        self.seed = seed
        """The seed of the run."""
        self._has_daemons = daemons
        node_ids = tuple(NodeId(number) for number in range(1, nodes + 1))
        self.nodes: tuple[int, ...] = node_ids
        """The IDs of all nodes, in ascending order."""
        self._random = Random(f"{seed}/testing")
        failover = parse_failover(failover_timeout, nodes)
        self._world = self._choose_world(failover)(
            node_ids,
            seed=str(seed),
            settings=_settings or RingSettings(),
            options=QUIET,
            checkers=ring_checkers() + group_checkers(),
            create_services=lambda node, ring: ServiceManager(
                replace(engine_settings(node, node_ids, ring, votequorum=True), failover=failover)
            ),
        )
        labels = Labels()
        self._ipc_servers = {
            node: SimulatedIpcServer(host, labels, self._draw_arrival_ns)
            for node, host in self._world.nodes.items()
        }
        self._pids = {node: count(FIRST_PID) for node in node_ids}
        self._disks = {node: SimulatedDisk(Random(f"{seed}/disk/{node}")) for node in node_ids}
        self._processes: dict[str, ProcessState] = {}
        self._clients = ClientNetwork(
            self._create_direction,
            self._is_reachable,
            Random(f"{seed}/clients"),
        )
        self._members = StoreMembers(self.spawn)
        self._create_replica = partial(FoundingReplica, {}, on_broken=self._on_broken_invariant)
        self._loop: VirtualLoop | None = None
        self._clocks = dict.fromkeys(node_ids, EPOCH_NS)
        """The offset of each node's wall clock from virtual time, in nanoseconds."""
        self._boots = dict.fromkeys(node_ids, 0)
        self._ais: AisDaemons | None = None
        if ais:
            from unisono.testing.ais_daemons import AisDaemons, describe

            self._ais = AisDaemons(
                lambda node: self._create_process(node, 0, 0),
                lambda: self.now,
                self._create_direction,
                describe(node_ids),
                "" if ais is True else str(ais),
            )

    # -- processes ---------------------------------------------------------------------------------

    def process(self, node: int, *, uid: int = DEFAULT_UID, gid: int = DEFAULT_UID) -> Process:
        """Create a process on a node without running anything in it.

        Pass the result as the first argument of `unisono.connect` or `unisono.ais.connect` to
        connect as that process.

        Args:
            node: The ID of the node.
            uid: The process's user ID, as seen by the AIS services.
            gid: The process's group ID, as seen by the AIS services.

        Returns:
            The new process.

        Raises:
            UsageError: If there is no such node.
        """
        return self._create_process(node, uid, gid).handle

    def connect(self, node: int, **options: Any) -> unisono.Cluster:
        """Create a process on a node, and return its connection to the daemon and the member there.

        As on a real host, the first use of an object or a lock starts the member if there is none.

        Args:
            node: The ID of the node.
            **options: Keyword arguments of `unisono.connect`. Times are in virtual seconds.

        Returns:
            A `unisono.Cluster`, to be used with `async with`.

        Raises:
            UsageError: If there is no such node.
        """
        return self.process(node).connect(**options)

    def member(self, node: int, **options: Any) -> unisono.Cluster:
        """Create a process on a node, and return a member that is embedded in it.

        Args:
            node: The ID of the node.
            **options: Keyword arguments, as for `Process.member`.

        Returns:
            A `unisono.Cluster`, to be used with `async with`.

        Raises:
            UsageError: If there is no such node.
        """
        return self.process(node).member(**options)

    @property
    def url(self) -> str:
        """The URL at which clients reach the members that `start_members` runs."""
        return "tls://" + ",".join(f"node{node}:{PORT}" for node in self.nodes)

    def start_members(
        self, *nodes: int, data_dir: str | PathLike[str] | None = None, **options: Any
    ) -> dict[int, Process]:
        """Run the equivalent of `unisono member --daemon` on some nodes, unless it already runs.

        A member that is started again keeps its earlier settings.

        Args:
            *nodes: The IDs of the nodes. The default is all of them.
            data_dir: The directory under which each member gets its own, such as `node1`. Without
                one, the members use their nodes' simulated disks, which is faster.
            **options: `voters`, as for `unisono.embedded`.

        Returns:
            The process of each member, by node ID. `Process.kill` crashes it.

        Raises:
            UsageError: If there is no such node.
        """
        processes: dict[int, Process] = {}
        for node in map(self._validate_node, nodes or self.nodes):
            own = {} if data_dir is None else {"data_dir": Path(data_dir, f"node{node}")}
            processes[node] = self._members.start(node, options | own)
        return processes

    async def stop_member(self, node: int) -> None:
        """Stop a member from `start_members` as with SIGTERM, and wait until it has left.

        Args:
            node: The ID of the node.

        Raises:
            UsageError: If there is no such node.
        """
        await self._members.stop(self._validate_node(node))

    def spawn(
        self,
        node: int,
        program: Callable[..., Coroutine[Any, Any, Any]],
        *arguments: Any,
        uid: int = DEFAULT_UID,
        gid: int = DEFAULT_UID,
    ) -> Process:
        """Run `program(instance, *arguments)` in a new process on a node.

        `instance` is the new `Process`. If the program raises an exception, `Process.wait`
        re-raises it; if the test never waits for the process, `run` raises it at the end.

        Args:
            node: The ID of the node.
            program: The async function to run.
            *arguments: Additional positional arguments for `program`.
            uid: The process's user ID, as seen by the AIS services.
            gid: The process's group ID, as seen by the AIS services.

        Returns:
            The new process.

        Raises:
            UsageError: If there is no such node, or `program` is not callable.
        """
        if not callable(program):
            raise UsageError(
                f"expected an async function, got {type(program).__name__}: write "
                "`spawn(node, program, ...)`"
            )
        process = self._create_process(node, uid, gid)
        process.start(program, arguments)
        return process.handle

    # -- faults ------------------------------------------------------------------------------------

    def crash(self, node: int) -> None:
        """Kill a node's daemon, as with SIGKILL.

        Its clients lose their connections. The stored ring sequence is preserved.

        Args:
            node: The ID of the node.

        Raises:
            UsageError: If there is no such node.
        """
        self._world.kill(self._validate_node(node))

    def stop(self, node: int) -> None:
        """Ask a node's daemon to leave the cluster and exit, as with SIGTERM.

        The method returns immediately; the daemon exits as virtual time advances.

        Args:
            node: The ID of the node.

        Raises:
            UsageError: If there is no such node.
        """
        self._world.leave(self._validate_node(node))

    def power_off(self, node: int) -> None:
        """Power off a node, killing its daemons and all of its processes.

        Writes to a `data_dir` that have not reached the disk yet are lost.

        Args:
            node: The ID of the node.

        Raises:
            UsageError: If there is no such node.
        """
        self.crash(node)
        self._boots[NodeId(node)] += 1
        if self._ais is not None:
            self._ais.kill(node)
        for process in list(self._processes.values()):
            if process.node == node and process.is_alive:
                process.kill()

    def start(self, node: int) -> None:
        """Start a node's daemon, and its AIS daemon if enabled, unless already running.

        Args:
            node: The ID of the node.

        Raises:
            UsageError: If there is no such node.
        """
        self._world.start(self._validate_node(node))
        if self._ais is not None:
            self._ais.start(node)

    def wipe_disk(self, node: int) -> None:
        """Power off a node and delete the stores on its disk and those of its spawned programs.

        Args:
            node: The ID of the node.

        Raises:
            UsageError: If there is no such node.
        """
        self.power_off(node)
        self._disks[self._validate_node(node)].wipe()

    def damage_disk(self, node: int) -> None:
        """Power off a node and damage the stores on its disk and those of its spawned programs.

        In a `data_dir`, this overwrites a random page, which may happen to be unused.

        Args:
            node: The ID of the node.

        Raises:
            UsageError: If there is no such node.
        """
        self.power_off(node)
        self._disks[self._validate_node(node)].damage()

    def fill_disk(self, node: int, *, full: bool = True) -> None:
        """Make all writes to a node's disk and to the directories of its spawned programs fail.

        Args:
            node: The ID of the node.
            full: Pass False to make room again.

        Raises:
            UsageError: If there is no such node.
        """
        self._disks[self._validate_node(node)].is_full = full

    def crash_ais(self, node: int) -> None:
        """Kill a node's AIS daemon, as with SIGKILL.

        Args:
            node: The ID of the node.

        Raises:
            UsageError: If there is no such node, or the cluster was created without `ais`.
        """
        self._ais_daemons.kill(self._validate_node(node))

    def stop_ais(self, node: int) -> None:
        """Ask a node's AIS daemon to notify its clients and exit, as with SIGTERM.

        Args:
            node: The ID of the node.

        Raises:
            UsageError: If there is no such node, or the cluster was created without `ais`.
        """
        self._ais_daemons.stop(self._validate_node(node))

    def start_ais(self, node: int) -> None:
        """Start a node's AIS daemon, unless it is already running.

        Args:
            node: The ID of the node.

        Raises:
            UsageError: If there is no such node, or the cluster was created without `ais`.
        """
        self._ais_daemons.start(self._validate_node(node))

    def set_clock(self, node: int, seconds: float) -> None:
        """Step a node's wall clock forward or backward.

        This affects the timestamps of replicated commands and the AIS services. It does not affect
        `time.time()` or the event loop's clock.

        Args:
            node: The ID of the node.
            seconds: The amount to add to the clock, in seconds. May be negative.

        Raises:
            UsageError: If there is no such node.
        """
        self._clocks[self._validate_node(node)] += int(seconds * SECOND)

    def pause(self, node: int) -> None:
        """Suspend a node's daemon, as with SIGSTOP.

        Args:
            node: The ID of the node.

        Raises:
            UsageError: If there is no such node.
        """
        self._world.pause(self._validate_node(node))

    def resume(self, node: int) -> None:
        """Resume a daemon that was suspended by `pause`, as with SIGCONT.

        Args:
            node: The ID of the node.

        Raises:
            UsageError: If there is no such node.
        """
        self._world.resume(self._validate_node(node))

    def partition(self, *sides: Sequence[int]) -> None:
        """Partition the network until `heal` is called.

        Two nodes can communicate only if they are on the same side. A node that is not listed is
        isolated. Earlier partitions and cuts remain in effect.

        Args:
            *sides: The node IDs on each side of the partition.

        Raises:
            UsageError: If a side contains an unknown node.
        """
        self._world.partition([[self._validate_node(node) for node in side] for side in sides])

    def cut(self, source: int, target: int) -> None:
        """Drop all datagrams from one node to another until `heal` is called.

        The opposite direction is not affected.

        Args:
            source: The ID of the sending node.
            target: The ID of the receiving node.

        Raises:
            UsageError: If either node does not exist.
        """
        self._world.cut_one_way(self._validate_node(source), self._validate_node(target))

    def heal(self) -> None:
        """Remove all partitions and cuts. Rates set by `network_faults` remain in effect."""
        self._world.heal()
        self._clients.resume()

    def break_client_connections(self) -> None:
        """Make the connection of each remote client break within its next few messages.

        The break may fall in the middle of a request or a response. The clients then reconnect.
        """
        self._clients.break_connections()

    def network_faults(self, **options: float) -> None:
        """Set the rates at which the network drops, duplicates or reorders datagrams.

        Args:
            **options: The settings to change; the others keep their values. `loss`, `duplicate` and
                `reorder` are per-datagram probabilities from 0 to 1. `delay_min_ns` is the minimum
                latency and `delay_mean_ns` the mean additional latency, in nanoseconds.

        Raises:
            TypeError: If an option is unknown.
        """
        self._world.set_network(**options)

    # -- running -----------------------------------------------------------------------------------

    @property
    def now(self) -> float:
        """The virtual time since the start of the run, in seconds; equal to `loop.time()`."""
        return self._world.now / SECOND

    @property
    def digest(self) -> str:
        """A hash of the trace so far. Identical runs have identical digests."""
        return self._world.trace.hexdigest()

    def run(
        self,
        main: Coroutine[Any, Any, _T],
        *,
        hours: float = HOURS_MAX,
        report: str | PathLike[str] | None = None,
    ) -> _T:
        """Start the cluster and run a coroutine in virtual time.

        Like `asyncio.run`, this method creates its own event loop and cannot be called while
        another loop is running in the same thread. When `main` returns, all faults are repaired,
        the checkers verify the run, and any remaining processes are killed. Exceptions from `main`,
        and from spawned programs that the test did not wait for, propagate with a note that gives
        the virtual time and the seed.

        Args:
            main: The coroutine to run.
            hours: The limit on virtual time, in hours.
            report: A file to overwrite with a timeline of the run, whether it passes or fails. It
                is a self-contained HTML page of at most about 3 MB, so a long run loses its oldest
                events. Recording does not change the run.

        Returns:
            The return value of `main`.

        Raises:
            PropertyBroken: If the cluster violates one of Unisono's guarantees.
            Deadlock: If `main` can make no progress or exceeds the time limit.
            UsageError: If `main` is not a coroutine, or the cluster has already been run.
            OSError: If `report` cannot be written.
        """
        if not asyncio.iscoroutine(main):
            raise UsageError(
                f"expected a coroutine, got {type(main).__name__}: write `run(main())` for "
                "`async def main()`"
            )
        if self._loop is not None:
            main.close()
            raise UsageError(f"{self!r} has already been run: create a new Cluster")
        page = nullcontext() if report is None else recording(self._world, self.seed, Path(report))
        with closing(main), page:
            return self._run(main, hours)

    def _run(self, main: Coroutine[Any, Any, _T], hours: float) -> _T:
        loop = self._loop = VirtualLoop(self._world.scheduler)
        try:
            with asyncio.Runner(loop_factory=lambda: loop) as runner:
                try:
                    self._form_ring()
                    loop.end_ns = self._world.now + int(hours * 3600 * SECOND)
                    result = runner.run(
                        self._run_with_ais(main, self._ais) if self._ais else main,
                        context=self._context(None),
                    )
                    self._check_programs(None)
                    self._run_final_checks()
                except Violation as violation:
                    raise PropertyBroken(self._report(str(violation))) from violation
                except Deadlock as deadlock:
                    deadlock.add_note(self._describe_blocked_tasks(loop))
                    self._check_programs(deadlock)
                    raise
                finally:
                    self._shut_down(loop)
        except BaseException as error:
            error.add_note(f"at {self.now:.6f} virtual seconds of {self!r}")
            raise
        return result

    async def _run_with_ais(self, main: Coroutine[Any, Any, _T], ais: AisDaemons) -> _T:
        for node in self.nodes:
            ais.start(node)
        try:
            await ais.wait_until_serving()
            result = await asyncio.get_running_loop().create_task(main)
            if problem := ais.check():
                raise PropertyBroken("\n".join([problem, *ais.lines]))
            return result
        finally:
            await ais.close()

    def __repr__(self) -> str:
        return f"Cluster({len(self.nodes)}, seed={self.seed})"

    # -- process environment -----------------------------------------------------------------------

    @property
    def _ais_daemons(self) -> AisDaemons:
        """The AIS daemons. Raises UsageError if they are not enabled."""
        if self._ais is None:
            raise UsageError("this cluster has no AIS daemons: create it with `ais=True`")
        return self._ais

    def _create_process(self, node: int, uid: int, gid: int) -> ProcessState:
        node_id = self._validate_node(node)
        pid = Pid(next(self._pids[node_id]))
        process = ProcessState(self._ipc_servers[node_id], pid, uid, gid, self._context)
        self._processes[process.handle.__fspath__()] = process
        return process

    def _context(self, process: ProcessState | None) -> Context:
        """Return a context in which the client library uses this cluster.

        `process` is None for the test's own coroutine, which belongs to no node.
        """

        def find(path: str) -> ProcessState:
            owner = self._processes.get(path, process)
            if owner is None:
                raise UsageError(
                    "cannot tell which node to connect to: use `cluster.connect(node)` or "
                    "`cluster.spawn`"
                )
            return owner

        async def connect(endpoint: Endpoint) -> Connection:
            return await find("" if endpoint.path is None else str(endpoint.path.parent)).open(
                endpoint
            )

        async def connect_ais(directory: Path | None) -> LocalSocket:
            owner = find(str(directory or ""))
            await owner.block_if_killed()
            stream = self._ais_daemons.connect(owner)
            owner.track(stream)
            return stream

        async def dial(address: str) -> Socket:
            """Map the socket in an instance directory to that of the node's member."""
            owner, path = process, Path(address.removeprefix(UNIX))
            if str(path.parent) in self._processes or path.parent == find_instance(None):
                owner, address = find(str(path.parent)), f"{UNIX}{MEMBER_RUN_DIR / path.name}"
            return await self._clients.dial(owner, address)

        def open_store(files: LogFiles, name: bytes) -> Store:
            owner = self._processes.get(str(files.directory.parent), process)
            if owner is None:
                return UnsyncedStore(files, name)
            return self._disks[owner.node].open_store(owner, files, name)

        def wall_time() -> int:
            return self._world.now + (self._clocks[process.node] if process else EPOCH_NS)

        async def start(plan: MemberSpec, _deadline: float) -> SimulatedMember:
            if process is None:
                raise UsageError(
                    "an embedded member needs a simulated node: start the program with "
                    "`cluster.spawn`"
                )
            return start_simulated(process, plan, len(self.nodes))

        context = context_without_deadline()
        context.run(opener.set, connect)
        context.run(starter.set, start)
        context.run(ais_opener.set, connect_ais)
        context.run(dialer.set, dial)
        context.run(listener.set, partial(self._clients.listen, process))
        context.run(wall_clock.set, wall_time)
        context.run(lease_host.set, host := self._create_host(process))
        context.run(process_table.set, host)
        context.run(run_inline.set, True)
        context.run(core_factory.set, self._create_replica)
        context.run(store_factory.set, open_store)
        context.run(entropy.set, Random(f"{self.seed}/{process}").randbytes)
        context.run(task_owner.set, None if process is None else process.tasks)
        return context

    def _on_broken_invariant(self, error: AssertionError) -> None:
        """Fail the run from outside the replica, whose owner might survive an exception."""

        def fail() -> None:
            raise Violation("invariant", self._world.now, str(error)) from error

        self._world.scheduler.after(0, fail)

    def _create_host(self, process: ProcessState | None) -> SimulatedHost:
        if process is None:
            return SimulatedHost(lambda: self.now, ProcessIdentity("", 0, 0), {}, 0)
        identity = ProcessIdentity(f"{process.node}.{self._boots[process.node]}", process.pid, 0)
        return SimulatedHost(lambda: self.now, identity, self._processes, process.node)

    @staticmethod
    def _choose_world(failover: Failover) -> Callable[..., simulated.Cluster]:
        """Return the cheapest kind of simulation that can detect failures in this time."""
        if not failover.timeout_ns:
            return simulated.Cluster
        from unisono.testing.simulator.secure_cluster import SecureCluster, SecureOptions

        link = LinkSettings(0, 0)
        options = SecureOptions(
            ping_interval_ns=link.ping_interval_ns,
            ping_timeout_ns=link.ping_timeout_ns,
            failover_ns=failover.timeout_ns,
        )
        return partial(SecureCluster, secure_options=options)

    def _is_reachable(self, source: int, target: int) -> bool:
        network: Any = self._world.network
        planes = getattr(network, "planes", [network])  # a ring with fast failover has links
        return bool(planes[0].is_open((NodeId(source), NodeId(target))))

    def _create_direction(self) -> Direction:
        return Direction(self._world.scheduler.at, self._draw_arrival_ns)

    # -- phases of a run ---------------------------------------------------------------------------

    def _form_ring(self) -> None:
        world = self._world
        if not self._has_daemons:
            return
        for node in self._ipc_servers:
            world.scheduler.at(self._random.randrange(START_SPREAD_NS), world.start, node)
        world.run_until(START_SPREAD_NS)
        if not world.run_until_converged(FORM_NS_MAX):
            raise Violation(
                "liveness",
                world.now,
                f"the ring did not form within {FORM_NS_MAX // SECOND} virtual seconds",
            )

    def _run_final_checks(self) -> None:
        """Repair all faults, wait for the cluster to settle, and run the final checks."""
        world = self._world
        deadline = world.clear_faults(QUIET)
        world.run_until_converged(deadline)
        world.run_until_settled(deadline + world.recovery_bound(QUIET))
        world.conclude()

    def _check_programs(self, cause: BaseException | None) -> None:
        """Re-raise the exception of any spawned program that the test did not wait for."""
        for process in self._processes.values():
            error = None if process.was_awaited else process.failure
            if error is not None:
                error.add_note(f"in process {process}")
                raise error from cause

    def _shut_down(self, loop: VirtualLoop) -> None:
        """Stop the simulation and kill the remaining processes."""
        loop.is_stopped = True
        for process in self._processes.values():
            process.kill()

    def _report(self, text: str) -> str:
        records = list(self._world.trace.last)[-EXCERPT_RECORDS:]
        return "\n".join([text, *map(format_record, records)])

    def _describe_blocked_tasks(self, loop: VirtualLoop) -> str:
        """Return the source location at which each of the user's tasks is blocked."""
        tasks = sorted(asyncio.all_tasks(loop), key=hash)
        locations = [(task.get_name(), waiting_location(task)) for task in tasks]
        return "\n".join(f"{name} waits at {location}" for name, location in locations if location)

    def _validate_node(self, node: int) -> NodeId:
        if node not in self._world.nodes:
            raise UsageError(f"unknown node {node}: expected a node ID from 1 to {len(self.nodes)}")
        return NodeId(node)

    def _draw_arrival_ns(self) -> int:
        return self._world.scheduler.now + self._random.choice(SOCKET_DELAYS_NS)
