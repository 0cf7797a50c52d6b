"""Runs replication plans through the public API, the real ring and real SQLite files.

The store never merges, so a mergeable plan runs on the log alone, as fencing does. Nor does the
store run in memory, so every other plan gets disks.
"""

import asyncio
import shutil
from collections import Counter
from collections.abc import Callable, Collection, Coroutine, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, cast
from unittest.mock import patch

import unisono
from tests.simulation.replication.director import Director
from tests.simulation.replication.disk import make_foreign_log
from tests.simulation.replication.history import Request
from tests.simulation.replication.ledger import Ledger
from tests.simulation.replication.plan import HOSTS, Action, Plan
from unisono import LeaseLost, Queue, StorageError
from unisono._base.ids import MS, SECOND, NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.config.settings import RingSettings
from unisono.replication import replica as replica_module
from unisono.replication.driver import ReplicaDriver
from unisono.replication.host import Host, create_host
from unisono.replication.protocol.local_state import LocalState
from unisono.replication.protocol.log import Position, ViewRecord
from unisono.replication.protocol.replica import ReplicaCore
from unisono.replication.protocol.settings import ReplicaSettings
from unisono.replication.storage import maintenance
from unisono.replication.storage.layout import LogFiles
from unisono.replication.storage.log_store import LogStore
from unisono.replication.store import open_store
from unisono.store.server import member as member_module
from unisono.store.server.member import log_name
from unisono.store.state.catalog import Catalog
from unisono.testing import Cluster, Process

FAST_RING = RingSettings(
    token_timeout_ns=500 * MS, token_retransmit_ns=120 * MS, hold_ns=90 * MS, consensus_ns=600 * MS
)


def run_on_full_stack(plan: Plan, directory: Path, log: Any = lambda text: None) -> Counter[str]:
    """Run a plan and return its event counts. Raises Violation or PropertyBroken if it fails."""
    plan = plan._replace(is_durable=plan.is_durable or not plan.is_mergeable)
    cluster = Cluster(len(HOSTS), seed=plan.seed, _settings=FAST_RING, daemons=False)
    director = Director(
        plan, lambda: int(cluster.now * SECOND), lambda text: log(f"{cluster.now:9.4f} {text}")
    )
    system = FullStack(plan, cluster, director, directory)

    def make_settings(name: str, size: int, **options: Any) -> ReplicaSettings:
        return ReplicaSettings(name, size, **options, tuning=plan.tuning)

    open_direct = Host.open_direct

    def open_planned_channel(host: Host, group: Any, receiver: Any) -> Any:
        return open_direct(host, group, receiver) if group.me[0] in plan.direct_hosts else None

    async def main() -> None:
        for seconds in director.run(system):
            await asyncio.sleep(seconds)
            system.raise_failures()

    with (
        patch.object(member_module, "ReplicaSettings", make_settings),
        patch.object(replica_module, "ReplicaSettings", make_settings),
        patch.object(Host, "open_direct", open_planned_channel),
    ):
        cluster.run(main())
    loans = cluster._world.world.log_events.get(LogEvent.TOKEN_LENT, 0)
    return director.counters + Counter(responses=director.history.acknowledged, loans=loans)


class Application:
    """The program on one host: a member of the store, whose ledger is a `Queue`."""

    def __init__(self, director: Director, host: int) -> None:
        self.jobs: asyncio.Queue[Callable[[unisono.Cluster], Coroutine[Any, Any, None]]]
        self.jobs = asyncio.Queue()
        self._ledger: Any
        self._catalog: Catalog
        self.core: ReplicaCore | None = None
        self.is_wanted = True
        self._director, self._host = director, host

    async def run(self, process: Process, data_dir: Path | None, size: int) -> None:
        try:
            await self._run(process, data_dir, size)
        except* StorageError as errors:
            if self.is_wanted:
                self._director.on_refused(self._host, str(errors.exceptions[0]))

    async def _run(self, process: Process, data_dir: Path | None, size: int) -> None:
        async with process.member(data_dir=data_dir, voters=size, timeout=None) as node:
            await self._serve(node)

    def read(self) -> list[int]:
        return _read_ledger(self._catalog)

    async def _serve(self, node: unisono.Cluster) -> None:
        member = node._route.member
        self.core, self._catalog = member.driver.core, member.catalog
        state = self.core.state
        vars(state)["start_view"] = partial(self._start_view, state)
        async with asyncio.TaskGroup() as tasks:
            worker = tasks.create_task(self._work(node, tasks))
            await member.driver.stopped.wait()
            worker.cancel()
            await member.close()
            assert member.error is not None
            raise member.error

    def _start_view(self, state: LocalState, position: Position, record: ViewRecord) -> None:
        LocalState.start_view(state, position, record)
        voters = [int(voter.name.removeprefix("node")) for voter in record.configuration.voters]
        self._director.on_view(record.number, voters)

    async def _work(self, node: unisono.Cluster, tasks: asyncio.TaskGroup) -> None:
        self._ledger = await self._retry(partial(node.open, "ledger", Queue))
        while True:
            tasks.create_task((await self.jobs.get())(node))

    async def _retry(self, call: Any) -> Any:
        """Repeat a call that a full disk refuses."""
        while True:
            try:
                return await call()
            except StorageError as error:
                if "No space" not in str(error):
                    raise
                await asyncio.sleep(1)

    async def respond(self, request: Request, node: unisono.Cluster) -> None:
        try:
            token = await self._retry(partial(self._perform, node, request))
        except (unisono.CommitUnknown, LeaseLost):
            if self.is_wanted:
                self._director.on_unknown(request)
            return
        assert self.core is not None
        if self.is_wanted:
            view = self.core.state.executor.view
            self._director.on_response(request, self.read(), token, view)

    async def _perform(self, node: unisono.Cluster, request: Request) -> int:
        if request.action is Action.WRITE:
            await self._ledger.put(request.number)
        elif request.action is Action.LOCK:
            async with node.lock("job") as lock:
                return lock.token
        else:
            await self._ledger.count()
        return 0


class MergingApplication(Application):
    """The program on one host if every partition accepts writes."""

    def __init__(self, director: Director, host: int) -> None:
        super().__init__(director, host)
        self._ledger = Ledger()
        self._driver: ReplicaDriver

    async def _run(self, process: Process, data_dir: Path | None, size: int) -> None:
        name = log_name("default")
        async with process.connect(reconnect=True) as cluster:
            store = None if data_dir is None else open_store(data_dir, name)
            host = create_host(cluster._node)
            self._driver = await replica_module.create_driver(
                host, self._ledger, voters=size, store=store, is_mergeable=True
            )
            async with self._driver.run(host, host.group(name)), asyncio.TaskGroup() as tasks:
                self.core = self._driver.core
                while True:
                    tasks.create_task((await self.jobs.get())(cluster))

    def read(self) -> list[int]:
        return [*self._ledger.writes]

    async def _perform(self, node: unisono.Cluster, request: Request) -> int:
        await self._driver.commit(*[b"%d" % request.number] * (request.action is Action.WRITE))
        return 0


class FullStack:
    """A `System` on `unisono.testing.Cluster`. A process hangs by pausing its daemon."""

    def __init__(self, plan: Plan, cluster: Cluster, director: Director, directory: Path) -> None:
        self._plan, self._cluster, self._director = plan, cluster, director
        self._directory = directory
        self._random = Random(plan.seed)
        self._applications: dict[int, Application] = {}
        self._processes: dict[int, Process] = {}
        self._clocks = dict.fromkeys(HOSTS, 0.0)
        self._backup = directory / "backup"

    def raise_failures(self) -> None:
        for process in self._processes.values():
            if error := process._state.failure:
                raise error

    def _path(self, host: int) -> Path:
        return self._directory / str(host)

    def _release(self, host: int) -> None:
        """Kill a program that is still shutting down."""
        if host in self._processes:
            self._processes[host].kill()

    def start(self, host: int, size: int) -> None:
        self._release(host)
        self._cluster.start(host)
        kind = MergingApplication if self._plan.is_mergeable else Application
        application = self._applications[host] = kind(self._director, host)
        data_dir = self._path(host) if self._plan.is_durable else None
        self._processes[host] = self._cluster.spawn(host, application.run, data_dir, size)

    def shut_down(self, host: int, action: Action) -> None:
        self._applications[host].is_wanted = False
        process = self._processes[host]
        if action is Action.STOP and process.task:
            process.task.cancel()
        elif action is Action.KILL:
            process.kill()
        else:
            self._cluster.power_off(host)

    def submit(self, request: Request) -> None:
        application = self._applications[request.host]
        application.jobs.put_nowait(partial(application.respond, request))

    def read(self, host: int) -> Sequence[int]:
        return self._applications[host].read()

    def sees_strangers(self, host: int) -> bool:
        core = self._applications[host].core
        return bool(core and core.mismatches)

    def partition(self, sides: Mapping[int, int]) -> None:
        self._cluster.heal()
        numbers = sorted({*sides.values()})
        self._cluster.partition(*([host for host in sides if sides[host] == n] for n in numbers))

    def disturb(self, host: int, action: Action, value: float) -> None:
        cluster = self._cluster
        disk = cluster._disks[NodeId(host)]
        application = self._applications.get(host)
        match action:
            case Action.RESTART_DAEMON if (
                application and application.core and application.is_wanted
            ):
                cluster.crash(host)
                asyncio.get_running_loop().call_later(value, cluster.start, host)
            case Action.DELAY_PROCESS if application and application.core:
                cluster.pause(host)
            case Action.DELAY_DISK:
                disk.delay_seconds = value
            case Action.FILL_DISK:
                cluster.fill_disk(host)
            case Action.DISCARD_STATE if application and application.core:
                application.core.discard_state()
            case Action.SET_CLOCK:
                cluster.set_clock(host, value - self._clocks[host])
                self._clocks[host] = value
            case Action.REPAIR:
                cluster.resume(host)
                cluster.fill_disk(host, full=False)
                disk.delay_seconds = 0
            case _:
                pass

    def alter_disk(self, host: int, action: Action) -> None:
        path, copy = self._path(host), self._directory / f"copy-{host}"
        if action is Action.COPY_DISK:
            _replace_directory(copy, path)
            return
        self._release(host)
        databases = sorted(path.glob("*.db"))
        match action:
            case Action.WIPE:
                shutil.rmtree(path, ignore_errors=True)
            case Action.FLIP_BIT if databases:
                self._flip_bits(self._random.choice(databases))
            case Action.TEAR if databases:
                file = self._random.choice(databases)
                file.write_bytes(
                    file.read_bytes()[: self._random.randrange(file.stat().st_size + 1)]
                )
            case Action.USE_STALE_COPY:
                _replace_directory(path, copy)
            case Action.REVERT_DISK if (
                copy.exists()
            ):  # in place, so that the files keep their inodes
                for file in path.glob("*.db-*"):
                    file.unlink()
                shutil.copytree(copy, path, dirs_exist_ok=True)
            case Action.USE_FOREIGN_DISK:
                shutil.rmtree(path, ignore_errors=True)
                store = LogStore(LogFiles(path), log_name("default"))
                store.open()
                store.write(make_foreign_log(self._random))
                store.close()
            case _:
                pass

    def _flip_bits(self, file: Path) -> None:
        data = bytearray(file.read_bytes())
        used = [index for index, byte in enumerate(data) if byte]
        for index in self._random.sample(used, min(len(used), 2)):
            data[index] ^= 1 << self._random.randrange(8)
        file.write_bytes(data)

    def reconfigure(self, host: int, add: Collection[int], remove: Collection[int]) -> None:
        added, removed = ([f"node{each}" for each in sorted(hosts)] for hosts in (add, remove))
        self._applications[host].jobs.put_nowait(partial(_reconfigure, added, removed))

    def back_up(self, host: int) -> bool:
        try:
            maintenance.backup(self._path(host), self._backup)
        except StorageError:
            return False
        return True

    def seed_cluster(self, host: int, action: Action) -> Sequence[int] | None:
        self._release(host)
        path = self._path(host)
        if action is Action.RESTORE:
            shutil.rmtree(path, ignore_errors=True)
            maintenance.restore(self._backup, path)
        else:
            try:
                maintenance.force_new_cluster(path)
            except StorageError:
                return None
        catalog = Catalog()
        maintenance.replay(maintenance.read_log(path).contents, cast("Any", catalog))
        return _read_ledger(catalog)


def _read_ledger(catalog: Catalog) -> list[int]:
    jobs = catalog.export("ledger") if b"ledger" in catalog.objects else []
    return [job["value"] for job in jobs]


def _replace_directory(target: Path, source: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    if source.exists():
        shutil.copytree(source, target)


async def _reconfigure(add: list[str], remove: list[str], node: unisono.Cluster) -> None:
    await asyncio.sleep(0.5)  # let the new members start
    with suppress(unisono.UsageError, unisono.ClusterError, StorageError, TimeoutError):
        async with asyncio.timeout(1.5):
            while add and remove:
                await node.admin.replace_member(remove.pop(), add.pop())
            for name in add:
                await node.admin.add_member(name)
            for name in remove:
                await node.admin.remove_member(name)
