"""What leases and replicas run on in a simulation, in place of a real host.

`Cluster` gives each process a `SimulatedHost` as its clock and process table, and opens its logs on
the node's `SimulatedDisk`. Every replica runs as a `CheckedReplica`, so that a broken invariant
fails the test at the step that broke it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from itertools import chain
from pathlib import Path
from random import Random
from typing import Any, Final

from unisono._base.errors import StorageError
from unisono._os.lease_host import LeaseHost, ProcessIdentity
from unisono._os.linux.process_table import ProcessTable
from unisono.replication.interfaces import Loader, Store
from unisono.replication.protocol.executor import StateMachine
from unisono.replication.protocol.log import ORIGIN, LogEntry
from unisono.replication.protocol.replica import ReplicaCore
from unisono.replication.protocol.settings import ReplicaSettings, Space
from unisono.replication.protocol.storage import (
    AppendEntries,
    Contents,
    InstallSnapshot,
    Metadata,
    SnapshotHeader,
    StageChunk,
    Transaction,
    Volume,
)
from unisono.replication.storage.layout import LogFiles
from unisono.replication.storage.records import PAGE_BYTES
from unisono.replication.store import UnsyncedStore
from unisono.testing.process import VIRTUAL_ROOT, ProcessState

WRITE_LATENCY_SECONDS: Final = (0.000_1, 0.001)
"""The range of the time until a write is durable, and again of the time until it returns."""
DELAY_POLL_SECONDS: Final = 0.02
REPLICA_STEPS: Final = (
    "discard_state",
    "execute",
    "on_members",
    "on_pair_changed",
    "on_stored",
    "receive",
    "suspend",
    "take_direct",
    "take_messages",
    "tick",
)
"""The methods through which an owner changes the state that the invariants describe."""


class SimulatedHost(LeaseHost, ProcessTable):
    """A node during one boot, as seen by one of its processes."""

    def __init__(
        self,
        now: Callable[[], float],
        identity: ProcessIdentity,
        processes: Mapping[str, ProcessState],
        node: int,
    ) -> None:
        self._now = now
        self._identity = identity
        self._processes = processes
        self._node = node

    def now(self) -> float:
        """Return the virtual time in seconds."""
        return self._now()

    def identify(self) -> ProcessIdentity:
        """Return the identity of the simulated process."""
        return self._identity

    def is_running(self, process: ProcessIdentity) -> bool:
        """Return True if the process has not been killed."""
        return not self.has_exited(process.pid)

    def has_exited(self, pid: int) -> bool:
        """Return True if the process has been killed."""
        return not any(
            each.is_alive and (each.node, each.pid) == (self._node, pid)
            for each in self._processes.values()
        )


class SimulatedDisk:
    """The disk of one node, with its faults and the logs that its processes have opened.

    A directory that the test has chosen holds the real store's files, whose writes take virtual
    time. Any other member gets a directory below `VIRTUAL_ROOT`, which exists only in the
    simulation and so costs a test almost nothing.
    """

    def __init__(self, random: Random) -> None:
        self.is_full = False
        self.delay_seconds = 0.0
        """The additional latency of each write, which may be infinite."""
        self._random = random
        self._logs: dict[LogFiles, None] = {}
        self._virtual_logs: dict[bytes, list[VirtualLog]] = {}
        """By name. There are several if that many members have run on this node at a time."""

    def open_store(self, process: ProcessState, files: LogFiles, name: bytes) -> Store:
        """Return a store that stops writing when `process` is killed."""
        store: SimulatedStore | VirtualStore
        if files.directory.is_relative_to(VIRTUAL_ROOT):
            store = VirtualStore(self, process, self._virtual_logs.setdefault(name, []))
        else:
            self._logs[files] = None
            store = SimulatedStore(self, process, files, name)
        process.on_kill.append(store.abort)
        return store

    def draw_latency(self) -> float:
        """Return a random latency in seconds."""
        return self._random.uniform(*WRITE_LATENCY_SECONDS)

    def wipe(self) -> None:
        """Delete the files of all logs, and nothing else."""
        self._virtual_logs.clear()
        for files in self._logs:
            for path in (files.database, files.wal, files.wal_index, files.journal, files.witness):
                path.unlink(missing_ok=True)

    def damage(self) -> None:
        """Overwrite a random page of each database."""
        for log in chain.from_iterable(self._virtual_logs.values()):
            log.damage = "a page has been overwritten"
        for path in (files.database for files in self._logs if files.database.exists()):
            _overwrite_page(path, self._random)


def _overwrite_page(path: Path, random: Random) -> None:
    with path.open("r+b") as file:
        file.seek(random.randrange(0, max(path.stat().st_size, 1), PAGE_BYTES))
        file.write(random.randbytes(PAGE_BYTES))


class SimulatedStore(UnsyncedStore):
    """A store whose writes take virtual time, so that a crash can interrupt them."""

    def __init__(
        self, disk: SimulatedDisk, process: ProcessState, files: LogFiles, name: bytes
    ) -> None:
        super().__init__(files, name)
        self._disk = disk
        self._process = process

    async def open(self, load: Loader | None = None) -> Contents:
        """Lock and verify the store, creating it if necessary. Raises StorageError."""
        await self._process.block_if_killed()
        return await super().open(load)

    async def _accept(self) -> None:
        await self._process.block_if_killed()
        await super()._accept()

    async def write(self, transaction: Transaction) -> None:
        """Make a transaction durable. Raises StorageError if the disk is full."""
        disk, waited = self._disk, 0.0
        await asyncio.sleep(disk.draw_latency())
        while waited < disk.delay_seconds and self._process.is_alive:
            await asyncio.sleep(DELAY_POLL_SECONDS)
            waited += DELAY_POLL_SECONDS
        if not self._process.is_alive:
            raise asyncio.CancelledError
        if disk.is_full:
            raise StorageError(f"cannot write to {self.location}: No space left on device")
        await super().write(transaction)
        await asyncio.sleep(disk.draw_latency())

    def abort(self) -> None:
        """Release the files immediately, as the kernel does for a killed process."""
        self._log.abort()


class VirtualLog:
    """The contents of a virtual directory, which outlast the processes that open it."""

    def __init__(self) -> None:
        self.owner: VirtualStore | None = None
        self.damage = ""
        self._metadata: Metadata | None = None
        self._snapshot: SnapshotHeader | None = None
        self._chunks: list[bytes] = []
        self._staged: list[bytes] = []
        self._entries: list[LogEntry] = []

    def read(self) -> Contents:
        """Return what a real store would after the same transactions."""
        if self.damage:
            return Contents(self._metadata, damage=self.damage)
        return Contents(self._metadata, self._snapshot, [*self._chunks], [*self._entries])

    def write(self, transaction: Transaction) -> None:
        """Apply a transaction."""
        for change in transaction.changes:
            match change:
                case AppendEntries(entries):
                    self._truncate(entries[0].index - 1)
                    self._entries += entries
                case StageChunk(number, data):
                    self._staged[number:] = [data]
                case InstallSnapshot(header, chunks, discards_log):
                    self._snapshot, self._chunks, self._staged = header, self._staged[:chunks], []
                    if discards_log:
                        self._entries, self.damage = [], ""
                    self._entries = [x for x in self._entries if x.index > header.position.index]
        self._metadata = transaction.metadata
        self._truncate(transaction.metadata.head.index)

    def _truncate(self, last_index: int) -> None:
        while self._entries and self._entries[-1].index > last_index:
            self._entries.pop()


class VirtualStore:
    """One process's access to a `VirtualLog`. Its writes take no virtual time."""

    def __init__(self, disk: SimulatedDisk, process: ProcessState, logs: list[VirtualLog]) -> None:
        self.location = f"the data directory of node {process.node}"
        self._disk = disk
        self._process = process
        self._logs = logs
        self._log = VirtualLog()
        self._completion: asyncio.Handle | None = None

    async def open(self, load: Loader | None = None) -> Contents:
        """Read the first of the node's logs that no other member has open, or else a new one."""
        await self._process.block_if_killed()
        if unused := [each for each in self._logs if each.owner is None]:
            self._log = unused[0]
        else:
            self._logs.append(self._log)
        self._log.owner, contents = self, self._log.read()
        if load is not None:
            await load(contents)
        return contents

    async def watch(self) -> None:
        """Return immediately, since a virtual directory cannot be deleted while it is open."""

    async def reserve(self, space: Space) -> Volume | None:
        """Return None, since a virtual directory has no size."""
        return None

    def begin_write(
        self, transaction: Transaction, done: Callable[[BaseException | None], object]
    ) -> None:
        """Write a transaction, and have the loop call `done` with its error or None."""
        if self._log.owner is self:
            self._completion = asyncio.get_running_loop().call_soon(done, self._write(transaction))

    async def write(self, transaction: Transaction) -> None:
        """Write a transaction. Raises StorageError if the disk is full."""
        if self._log.owner is self and (error := self._write(transaction)):
            raise error

    def _write(self, transaction: Transaction) -> StorageError | None:
        if self._disk.is_full:
            return StorageError(f"cannot write to {self.location}: No space left on device")
        self._log.write(transaction)
        return None

    async def close(self) -> None:
        """Release the log. This is idempotent."""
        self.abort()

    def abort(self) -> None:
        """Release the log, and ignore all further writes."""
        if self._completion is not None:
            self._completion.cancel()
        if self._log.owner is self:
            self._log.owner = None


class BrokenInvariant(AssertionError):
    """An invariant of a replica or its state machine does not hold."""


class CheckedReplica(ReplicaCore):
    """A replica that checks its invariants, and those of its state machine, after every step.

    Simulations use it in place of `ReplicaCore`, which therefore pays nothing for the checks.
    """

    def __init__(
        self,
        settings: ReplicaSettings,
        machine: StateMachine,
        random_bytes: Callable[[int], bytes],
        wall_time_ns: Callable[[], int],
        lease_clock: Callable[[], float],
        *,
        on_broken: Callable[[BrokenInvariant], object] | None = None,
    ) -> None:
        """Create the replica. Without `on_broken`, a step raises BrokenInvariant."""
        super().__init__(settings, machine, random_bytes, wall_time_ns, lease_clock)
        self._on_broken = on_broken
        self._check_machine = getattr(machine, "check_invariants", None)
        self._checked_position = ORIGIN
        self._is_checking = True
        """False during a step, which may call others, and after the first failure."""

    def _check(self) -> None:
        try:
            self.check_invariants()
            position = self.state.executor.position
            if self._check_machine and position is not self._checked_position:
                self._checked_position = position
                self._check_machine()
        except AssertionError as error:
            self._is_checking = False
            broken = BrokenInvariant(f"replica {self.settings.name}: {error}")
            if self._on_broken is None:
                raise broken from error
            broken.__cause__ = error
            self._on_broken(broken)


def _check_after(name: str) -> Callable[..., Any]:
    def step(self: CheckedReplica, *arguments: Any, **options: Any) -> Any:
        is_checking, self._is_checking = self._is_checking, False
        result = getattr(ReplicaCore, name)(self, *arguments, **options)
        if is_checking:  # a step that raises ends the replica, and may leave it in any state
            self._is_checking = True
            self._check()
        return result

    return step


for _name in REPLICA_STEPS:
    setattr(CheckedReplica, _name, _check_after(_name))
