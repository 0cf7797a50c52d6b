"""The simulated cluster that tests of users' programs run on.

Interface:   `process`, `connect`, `spawn` for programs; crash, partition and the like for faults;
             `run` for the test.
Invariants:  a run is a function of its seed and of what the test does; every property that the
             simulator's checkers know is judged, while it runs and at its end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextvars import Context, copy_context
from itertools import count
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final, TypeVar

import unisono
from unisono._base.config.settings import RingSettings
from unisono._base.errors import UsageError
from unisono._base.ids import MS, SECOND, NodeId, Pid
from unisono._client.aio.backend import Connection, opener
from unisono._client.aio.node import TIMEOUT_SECONDS
from unisono._engine.embedded.running_member import Plan, starter
from unisono._engine.services import ServiceManager
from unisono._linux.entropy import source as entropy
from unisono._linux.qb.endpoint import Endpoint
from unisono._linux.wall_clock import clock as wall_clock
from unisono._runtime.blocking_calls import at_once
from unisono.ais._client.aio.backend import opener as ais_opener
from unisono.testing._simulator import cluster as simulated
from unisono.testing._simulator.checkers import Violation, group_checkers, ring_checkers
from unisono.testing._simulator.clients import engine_settings
from unisono.testing._simulator.network import NetworkOptions
from unisono.testing._simulator.trace import format_record
from unisono.testing.ipc_server import SimulatedIpcServer
from unisono.testing.labels import Labels
from unisono.testing.loop import Deadlock, VirtualLoop, place_of, task_owner
from unisono.testing.process import Process
from unisono.testing.simulated_member import SimulatedMember, start_simulated
from unisono.testing.simulated_socket import Direction

if TYPE_CHECKING:
    from unisono.testing.ais_daemons import AisDaemons
    from unisono.testing.local_socket import LocalSocket

_T = TypeVar("_T")

FIRST_PID: Final = 1_001
USER: Final = 1_000
"""Whose processes are, unless the test says something else."""
EPOCH_NS: Final = 1_700_000_000 * SECOND
"""Wall clocks at the beginning of a run."""
SOCKET_DELAY_NS: Final = (5_000, 50_000)
"""A frame through a local socket takes between these, drawn from the seed."""
START_SPREAD_NS: Final = 50 * MS
FORM_NS_MAX: Final = 60 * SECOND
QUIET: Final = NetworkOptions()
EXCERPT_RECORDS: Final = 40
"""Records of the trace shown with a broken property."""
HOURS_MAX: Final = 6.0
"""A test that waits for ever ends after some seconds."""


class PropertyBroken(AssertionError):
    """The cluster violated a guarantee: an error of Unisono, not of the program under test."""


class Cluster:
    """`nodes` machines, numbered from 1, each with a daemon; `settings` are the ring's timers.

    With `daemons=False` there are none: programs that are spawned use `unisono.embedded`, one on
    each machine.

    With `ais` each machine has an AIS daemon as well, for programs that use `unisono.ais`. Text
    has more of their configuration: sections of unisono-aisd.conf, such as quotas.

    Create it, and `run` a coroutine that starts programs and causes faults. It can run only once.
    """

    def __init__(
        self,
        nodes: int,
        *,
        seed: int = 1,
        settings: RingSettings | None = None,
        daemons: bool = True,
        ais: bool | str = False,
    ) -> None:
        self.seed = seed
        self._has_daemons = daemons
        node_ids = tuple(NodeId(number) for number in range(1, nodes + 1))
        self.nodes: tuple[int, ...] = node_ids
        """The machines' numbers, which are their node ids."""
        self._random = Random(f"{seed}/testing")
        self._world = simulated.Cluster(
            node_ids,
            seed=str(seed),
            settings=settings or RingSettings(),
            options=QUIET,
            checkers=ring_checkers() + group_checkers(),
            make_group=lambda node, ring: ServiceManager(
                engine_settings(node, node_ids, ring, votequorum=True)
            ),
        )
        labels = Labels()
        self._ipc_servers = {
            node: SimulatedIpcServer(machine, labels, self._draw_arrival_ns)
            for node, machine in self._world.nodes.items()
        }
        self._pids = {node: count(FIRST_PID) for node in node_ids}
        self._processes: dict[str, Process] = {}
        self._loop: VirtualLoop | None = None
        self._clocks = dict.fromkeys(node_ids, EPOCH_NS)
        """What the wall clocks showed at the beginning."""
        self._ais: AisDaemons | None = None
        if ais:
            from unisono.testing.ais_daemons import AisDaemons, describe

            self._ais = AisDaemons(
                self, self._make_direction, describe(node_ids), "" if ais is True else str(ais)
            )

    # -- programs ----------------------------------------------------------------------------------

    def process(self, node: int, *, uid: int = USER, gid: int = USER) -> Process:
        """A process on that machine, for programs that are given an `instance`.

        `uid` and `gid`: whose it is, for the AIS services.
        """
        where = self._check(node)
        process = Process(self, where, Pid(next(self._pids[where])), uid, gid)
        self._processes[process.__fspath__()] = process
        return process

    def connect(
        self, node: int, *, reconnect: bool = False, timeout: float = TIMEOUT_SECONDS
    ) -> unisono.Node:
        """`unisono.connect` from a new process on that machine."""
        return self.process(node).connect(reconnect=reconnect, timeout=timeout)

    def spawn(
        self,
        node: int,
        program: Callable[..., Coroutine[Any, Any, Any]],
        *arguments: Any,
        uid: int = USER,
        gid: int = USER,
    ) -> Process:
        """Run `program(instance, *arguments)` as a new process on that machine.

        What it raises is raised by `Process.wait`, or, if nobody waits, at the end of the run.
        """
        if not callable(program):
            raise UsageError("spawn takes the function itself: write `spawn(node, program, ...)`")
        process = self.process(node, uid=uid, gid=gid)
        process.start(program, arguments)
        return process

    # -- faults ------------------------------------------------------------------------------------

    def crash(self, node: int) -> None:
        """SIGKILL for the daemon: its clients lose their connections, its ring state stays."""
        self._world.kill(self._check(node))

    def stop(self, node: int) -> None:
        """SIGTERM for the daemon: it leaves the cluster cleanly."""
        self._world.leave(self._check(node))

    def power_off(self, node: int) -> None:
        """Switch the machine off: the daemon and all processes on it die."""
        self.crash(node)
        if self._ais is not None:
            self._ais.kill(node)
        for process in list(self._processes.values()):
            if process.node == node and process.is_alive:
                process.kill()

    def start(self, node: int, *, keep_store: bool = True) -> None:
        """Start the daemon again, with the ring sequence that it has stored or without it."""
        self._world.start(self._check(node), keep_store=keep_store)
        if self._ais is not None:
            self._ais.start(node)

    def crash_ais(self, node: int) -> None:
        """SIGKILL for the AIS daemon."""
        self.ais.kill(self._check(node))

    def stop_ais(self, node: int) -> None:
        """SIGTERM for the AIS daemon: it tells its programs."""
        self.ais.stop(self._check(node))

    def start_ais(self, node: int) -> None:
        """Start the AIS daemon again."""
        self.ais.start(self._check(node))

    def set_clock(self, node: int, seconds: float) -> None:
        """Move the machine's wall clock: forward, or back if negative.

        It is the clock for times that programs give to AIS services; `time.time()` is the real one.
        """
        self._clocks[self._check(node)] += int(seconds * SECOND)

    def pause(self, node: int) -> None:
        """SIGSTOP for the daemon."""
        self._world.pause(self._check(node))

    def resume(self, node: int) -> None:
        """SIGCONT for the daemon."""
        self._world.resume(self._check(node))

    def partition(self, *sides: Sequence[int]) -> None:
        """Cut the network between the sides; a machine on none of them is alone."""
        self._world.partition([[self._check(node) for node in side] for side in sides])

    def cut(self, source: int, target: int) -> None:
        """Lose everything that `source` sends to `target`, in this direction only."""
        self._world.cut_one_way(self._check(source), self._check(target))

    def heal(self) -> None:
        """Repair the network: end all partitions and cuts."""
        self._world.heal()

    def network_faults(self, **options: float) -> None:
        """Set how often datagrams are lost, duplicated or reordered, each from 0 to 1.

        The usual options are `loss`, `duplicate` and `reorder`; all of them are the fields of
        `unisono.testing._simulator.network.NetworkOptions`.
        """
        self._world.set_network(**options)

    # -- the run -----------------------------------------------------------------------------------

    @property
    def now(self) -> float:
        """Virtual seconds since the daemons started; the loop's `time()`."""
        return self._world.now / SECOND

    @property
    def digest(self) -> str:
        """A hash of all that has happened so far: equal for equal courses of events."""
        return self._world.trace.hexdigest()

    @property
    def last(self) -> list[str]:
        """What happened last, one line each."""
        records = list(self._world.trace.last)
        return [format_record(record) for record in records[-EXCERPT_RECORDS:]]

    def run(self, main: Coroutine[Any, Any, _T], *, hours: float = HOURS_MAX) -> _T:
        """Start the cluster, run `main` in virtual time, and check; returns what `main` returns.

        Raises what `main` or a spawned program raises; PropertyBroken; Deadlock when `hours` of
        virtual time do not suffice.
        """
        if not asyncio.iscoroutine(main):
            raise UsageError("run takes a coroutine: write `run(main())` for `async def main()`")
        if self._loop is not None:
            main.close()
            raise UsageError("a cluster runs once: build another")
        loop = self._loop = VirtualLoop(self._world.scheduler)
        try:
            with asyncio.Runner(loop_factory=lambda: loop) as runner:
                try:
                    self._form()
                    loop.end_ns = self._world.now + int(hours * 3600 * SECOND)
                    result = runner.run(
                        self._run_with_ais(main, self._ais) if self._ais else main,
                        context=self.context(None),
                    )
                    self._check_programs(None)
                    self._judge()
                except Violation as violation:
                    raise PropertyBroken(self._report(str(violation))) from violation
                except Deadlock as stuck:
                    stuck.add_note(self._waiting(loop))
                    self._check_programs(stuck)
                    raise
                finally:
                    self._end(loop)
        except BaseException as error:
            error.add_note(f"at {self.now:.6f} virtual seconds of {self!r}")
            raise
        finally:
            main.close()
        return result

    async def _run_with_ais(self, main: Coroutine[Any, Any, _T], ais: AisDaemons) -> _T:
        for node in self.nodes:
            ais.start(node)
        try:
            await ais.until_served()
            result = await asyncio.get_running_loop().create_task(main)
            if wrong := ais.check():
                raise PropertyBroken("\n".join([wrong, *ais.lines]))
            return result
        finally:
            await ais.close()

    def __repr__(self) -> str:
        return f"Cluster({len(self.nodes)}, seed={self.seed})"

    # -- for processes -----------------------------------------------------------------------------

    @property
    def ais(self) -> AisDaemons:
        """The AIS daemons."""
        if self._ais is None:
            raise UsageError("no AIS daemons: create the cluster with `ais=True`")
        return self._ais

    def ipc_server(self, node: NodeId) -> SimulatedIpcServer:
        """The daemon's end of the sockets of that machine."""
        return self._ipc_servers[node]

    def context(self, process: Process | None) -> Context:
        """The context of a program: `unisono.connect` leads to these daemons."""

        def find(path: str) -> Process:
            owner = self._processes.get(path, process)
            if owner is None:
                raise UsageError("which machine? use `cluster.connect(node)` or `cluster.spawn`")
            return owner

        async def connect(endpoint: Endpoint) -> Connection:
            return await find("" if endpoint.path is None else str(endpoint.path.parent)).open(
                endpoint
            )

        async def connect_ais(directory: Path | None) -> LocalSocket:
            return await find(str(directory or "")).open_ais()

        def wall_time() -> int:
            return self._world.now + (self._clocks[process.node] if process else EPOCH_NS)

        async def start(plan: Plan, _deadline: float) -> SimulatedMember:
            if process is None:
                raise UsageError("which machine? use `cluster.spawn`")
            process.member = start_simulated(process, plan, len(self.nodes))
            return process.member

        context = copy_context()
        context.run(opener.set, connect)
        context.run(starter.set, start)
        context.run(ais_opener.set, connect_ais)
        context.run(wall_clock.set, wall_time)
        context.run(at_once.set, True)
        context.run(entropy.set, Random(f"{self.seed}/{process}").randbytes)
        context.run(task_owner.set, None if process is None else process.tasks)
        return context

    def _make_direction(self) -> Direction:
        return Direction(self._world.scheduler.at, self._draw_arrival_ns)

    # -- parts of a run ----------------------------------------------------------------------------

    def _form(self) -> None:
        world = self._world
        if not self._has_daemons:
            return
        for node in self._ipc_servers:
            world.scheduler.at(self._random.randrange(START_SPREAD_NS), world.start, node)
        world.run_until(START_SPREAD_NS)
        if not world.run_until_together(FORM_NS_MAX):
            raise Violation("liveness", world.now, "the ring was not formed")

    def _judge(self) -> None:
        """End every fault, let the cluster come to rest, and let every checker conclude."""
        world = self._world
        deadline = world.calm(QUIET)
        world.run_until_together(deadline)
        world.run_until_settled(deadline + world.recovery_bound(QUIET))
        world.conclude()

    def _check_programs(self, cause: BaseException | None) -> None:
        """Raise what a spawned program raised and nobody waited for."""
        for process in self._processes.values():
            error = None if process.was_awaited else process.failure
            if error is not None:
                error.add_note(f"in process {process}")
                raise error from cause

    def _end(self, loop: VirtualLoop) -> None:
        """The world stops; programs that still run see their connections end."""
        loop.is_over = True
        for process in self._processes.values():
            process.kill()

    def _report(self, text: str) -> str:
        return "\n".join([text, *self.last])

    def _waiting(self, loop: VirtualLoop) -> str:
        """Where each task of the test and its programs waits."""
        tasks = sorted(asyncio.all_tasks(loop), key=hash)
        places = {task.get_name(): place_of(task) for task in tasks}
        return "\n".join(f"{name} waits at {place}" for name, place in places.items() if place)

    def _check(self, node: int) -> NodeId:
        if node not in self._world.nodes:
            raise UsageError(f"no node {node} in {self!r}")
        return NodeId(node)

    def _draw_arrival_ns(self) -> int:
        return self._world.now + self._random.randint(*SOCKET_DELAY_NS)
