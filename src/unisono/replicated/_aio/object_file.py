"""Object file: a replicated object on disk, as a snapshot and the operations after it, in SQLite.

Interface:   `ObjectFile`; `Keeper` writes it beside the running object.
Invariants:  the loop writes, which is fast, and a thread waits for the disk; what was applied
             meanwhile goes into the next transaction: the more there is, the fewer there are. A new
             snapshot counts from the moment when it is complete, until then the former one does.
Must not:    be asked for anything by two threads at once.
"""

from __future__ import annotations

import asyncio
import os
import sqlite3
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import chain, islice
from typing import Any, Final, NamedTuple, TypeVar

from unisono._base.errors import UsageError
from unisono._base.limits import KIB, MIB
from unisono._linux import forks
from unisono._linux.memory import keep_forever
from unisono.replicated._core.command_machine import CommandMachine
from unisono.replicated._core.plain_values import decode, encode, pack
from unisono.replicated._core.program import name_class
from unisono.replicated._core.replica import ReplicaCore
from unisono.replicated._core.state import Recorded, Saved

T = TypeVar("T")

CHECKPOINT_BYTES: Final = 16 * MIB
"""Of SQLite's own log, before it is merged into the file."""
TRANSACTION_BYTES: Final = 8 * KIB
"""What a transaction takes there besides its data, about."""
LOG_BYTES_MIN: Final = 32 * MIB
"""Of operations before a new snapshot is made; more if the last snapshot was larger."""
RECORDS_PER_STEP: Final = 64
"""Of a snapshot, in one transaction: others wait for it."""
PAGE_CACHE_KIB: Final = 2 * KIB
_TABLES: Final = """
CREATE TABLE IF NOT EXISTS state
    (id INTEGER PRIMARY KEY, copy INTEGER, lineage INTEGER, saved BLOB, program BLOB);
CREATE TABLE IF NOT EXISTS object (id INTEGER PRIMARY KEY, name BLOB);
CREATE TABLE IF NOT EXISTS round
    (lineage INTEGER PRIMARY KEY, epoch INTEGER, nodes BLOB, copies INTEGER);
CREATE TABLE IF NOT EXISTS record
    (copy INTEGER, number INTEGER, data BLOB, PRIMARY KEY (copy, number)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS operation
    (lineage INTEGER, position INTEGER, writer BLOB, number INTEGER, node INTEGER, process INTEGER,
    data BLOB, PRIMARY KEY (lineage, position)) WITHOUT ROWID;
"""


class Found(NamedTuple):
    """What a file had."""

    saved: Saved
    program: bytes
    """What wrote it."""
    records: list[bytes]
    log: list[Recorded]


class ObjectFile:
    """A file that one program uses, for one object. UsageError when it cannot be used."""

    def __init__(self, path: str | os.PathLike[str], name: bytes) -> None:
        """`name`: of the object."""
        self._path = os.fspath(path)
        self._name = name
        self._copy = self._lineage = self._position = 0
        """The snapshot that counts, the row of operations that goes on from it, and where."""
        self._round: tuple[int, int, tuple[int, ...], int] | None = None
        """The round that was written last: it is the same for thousands of transactions."""
        self._unmerged_bytes = 0
        """In SQLite's own log, about."""
        try:
            self._database = sqlite3.connect(
                self._path, isolation_level=None, check_same_thread=False, timeout=0
            )
            self._database.execute("PRAGMA locking_mode = EXCLUSIVE")
            self._database.execute("PRAGMA journal_mode = WAL")
            # Transactions are not synchronous: `sync` is. SQLite itself syncs before it merges.
            self._database.execute("PRAGMA synchronous = NORMAL")
            self._database.execute("PRAGMA wal_autocheckpoint = 0")
            self._database.execute(f"PRAGMA cache_size = -{PAGE_CACHE_KIB}")
            self._database.executescript(_TABLES)
            self._log = os.open(f"{self._path}-wal", os.O_RDONLY | os.O_CLOEXEC)
            forks.watch(self)
        except sqlite3.Error as error:
            hint = " (does another program use it?)" if "locked" in str(error) else ""
            raise UsageError(f"{self._path}: {error}{hint}") from error

    def load(self, kind: str) -> Found | None:
        """What is there, if it is an object of this class; None in a new file."""
        execute = self._database.execute
        execute("INSERT OR IGNORE INTO object VALUES (1, ?)", (self._name,))
        ((name,),) = execute("SELECT name FROM object").fetchall()
        self._check(
            "an object called", name.decode(errors="replace"), self._name.decode(errors="replace")
        )
        row = execute("SELECT copy, lineage, saved, program FROM state").fetchone()
        if row is None:
            return None
        self._copy, self._lineage, saved, program = row
        self._check("an object of the class", name_class(program), kind)
        (epoch, nodes, copies), *_ = execute(
            "SELECT epoch, nodes, copies FROM round WHERE lineage = ?", (self._lineage,)
        ).fetchall()
        found = Saved(*decode(saved))._replace(epoch=epoch, nodes=decode(nodes), copies=copies)
        self._position = found.position
        records = execute("SELECT data FROM record WHERE copy = ? ORDER BY number", (self._copy,))
        log = execute(
            "SELECT position, writer, number, node, process, data FROM operation "
            "WHERE lineage = ? AND position > ? ORDER BY position",
            (self._lineage, self._position),
        )
        return Found(
            found,
            program,
            [data for (data,) in records],
            [
                Recorded(position, writer, number, (node, process), data)
                for position, writer, number, node, process, data in log
            ],
        )

    def _check(self, what: str, found: str, wanted: str) -> None:
        if found != wanted:
            raise UsageError(
                f"{self._path} has {what} {found}, not {wanted}: open it as that, or choose "
                "another file"
            )

    def write(
        self, log: list[Recorded], saved: Saved, records: list[bytes], copy: Copy | None
    ) -> None:
        """One transaction: operations, the present round, and some records of a new snapshot."""
        execute, many = self._database.execute, self._database.executemany
        lineage = self._lineage if copy is None else copy.lineage
        try:
            execute("BEGIN")
            many(
                "INSERT INTO operation VALUES (?, ?, ?, ?, ?, ?, ?)",
                (
                    (lineage, each.position, each.writer, each.number, *each.sender, each.operation)
                    for each in log
                ),
            )
            if self._round != (current := (lineage, saved.epoch, saved.nodes, saved.copies)):
                row = lineage, saved.epoch, encode(pack(saved.nodes)), saved.copies
                execute("INSERT OR REPLACE INTO round VALUES (?, ?, ?, ?)", row)
                self._round = current
            if copy is not None:
                rows = enumerate(records, copy.written)
                many("INSERT INTO record VALUES (?, ?, ?)", ((copy.number, *row) for row in rows))
                if copy.is_complete:
                    self._finish(copy)
            execute("COMMIT")
            data = chain((each.operation for each in log), records)
            self._unmerged_bytes += TRANSACTION_BYTES + sum(map(len, data))
        except sqlite3.Error as error:
            raise UsageError(f"{self._path}: {error}: this copy of the object has ended") from error

    def sync(self) -> None:
        """Wait until all that was written is on the disk. This can take long."""
        try:
            os.fdatasync(self._log)
            if self._unmerged_bytes > CHECKPOINT_BYTES:
                # The log keeps its length: to write over a file is faster than to make it longer.
                self._database.execute("PRAGMA wal_checkpoint(RESTART)")
                self._unmerged_bytes = 0
        except (OSError, sqlite3.Error) as error:
            raise UsageError(f"{self._path}: {error}: this copy of the object has ended") from error

    def clean(self) -> None:
        """Forget what is not needed any more. This can take long."""
        try:
            self._database.execute("DELETE FROM record WHERE copy != ?", (self._copy,))
            self._database.execute(
                "DELETE FROM operation WHERE lineage != ? OR position <= ?",
                (self._lineage, self._position),
            )
        except sqlite3.Error as error:
            raise UsageError(f"{self._path}: {error}: this copy of the object has ended") from error

    def begin_copy(self, saved: Saved, program: bytes, *, is_other: bool) -> Copy:
        """A new snapshot, after `clean`.

        `is_other`: the state is not what the operations so far have made.
        """
        return Copy(self._copy + 1, self._lineage + is_other, saved, program)

    def _finish(self, copy: Copy) -> None:
        execute = self._database.execute
        saved = encode(pack(tuple(copy.saved)))
        execute(
            "INSERT OR REPLACE INTO state VALUES (1, ?, ?, ?, ?)",
            (copy.number, copy.lineage, saved, copy.program),
        )
        self._copy, self._lineage = copy.number, copy.lineage
        self._position = copy.saved.position

    def disown(self) -> None:
        """This process was forked: if it closed the database, it would delete its parent's log."""
        keep_forever(self._database)
        self._database = sqlite3.connect(":memory:")
        self._database.close()  # whoever tries to write hears of it

    def close(self) -> None:
        """It can be used by others."""
        os.close(self._log)
        self._database.close()


class Copy:
    """A snapshot that is being written."""

    def __init__(self, number: int, lineage: int, saved: Saved, program: bytes) -> None:
        self.number = number
        self.lineage = lineage
        self.saved = saved
        self.program = program
        self.written = 0
        """Records."""
        self.written_bytes = 0
        self.is_complete = False


class Keeper:
    """Writes one object into its file, in a thread of its own."""

    def __init__(self, file: ObjectFile, core: ReplicaCore, machine: CommandMachine[Any]) -> None:
        self._file = file
        self._core = core
        self._machine = machine
        self._thread = ThreadPoolExecutor(1, "unisono-file")
        self._copy: Copy | None = None
        self._records: Iterator[bytes] = iter(())
        self._is_other = False
        """Whether the file has another state until the copy is complete."""
        self._has_log = False
        """Whether operations come after its snapshot."""
        self._log_bytes = self._copy_bytes = self._position = 0
        """Bytes of the operations and of the snapshot; position of the last operation."""

    async def _do(self, work: Callable[..., T], *arguments: Any) -> T:
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._thread, work, *arguments)

    async def restore(self) -> None:
        """Begin with what the file has."""
        found = await self._do(self._file.load, name_class(self._machine.program))
        if found is None:
            self._core.is_replaced = True  # by what a new object begins with
            return
        machine = self._machine
        if found.log and (what := machine.find_difference(found.program, machine.program)):
            raise UsageError(
                "the file of this object has commands that another program has written: run that "
                f"program once more and let it end by itself ({what.partition(':')[0]})"
            )
        machine.load(iter(found.records))
        self._core.resume(found.saved, found.log)
        self._log_bytes = sum(len(each.operation) for each in found.log)
        self._has_log = bool(found.log)

    async def run(self, changed: asyncio.Event, tell: Callable[[], None]) -> None:
        """Write whatever is applied; `tell` is called when the core has something to say."""
        while True:
            await changed.wait()
            changed.clear()
            while self._core.log or self._copy is not None or self._core.is_replaced:
                if await self._step():
                    tell()

    async def _step(self) -> bool:
        """One transaction; whether the file has the present state now."""
        core = self._core
        assert core.log is not None
        if core.is_replaced or (self._copy is None and self._is_long()):
            await self._do(self._file.clean)
            self._begin_copy()
        copy = self._copy
        records = [*islice(self._records, RECORDS_PER_STEP)]
        log = [*core.log]
        core.log.clear()
        name, saved = core.round_name, core.save()
        if log:
            self._position = log[-1].position
        if copy is not None:
            copy.is_complete = len(records) < RECORDS_PER_STEP
        position = self._position
        self._file.write(log, saved, records, copy)
        self._log_bytes += sum(len(each.operation) for each in log)
        self._has_log |= bool(log)
        await self._do(self._file.sync)
        if copy is not None:
            copy.written += len(records)
            copy.written_bytes += sum(map(len, records))
            if copy.is_complete:
                self._copy, self._is_other = None, False
                self._has_log = position > copy.saved.position
                self._log_bytes, self._copy_bytes = 0, copy.written_bytes
        is_present = not (self._is_other or core.is_replaced)  # perhaps only since it was written
        if is_present:
            core.stored(name, position)
        return is_present

    def _is_long(self) -> bool:
        return self._log_bytes > max(LOG_BYTES_MIN, self._copy_bytes)

    def _begin_copy(self) -> None:
        core = self._core
        assert core.log is not None
        self._is_other |= core.is_replaced
        core.is_replaced = False
        is_other, saved = self._is_other, core.save()
        self._records = iter(self._machine.snapshot())
        if is_other:
            log = [each for each in core.log if each.position > saved.position]
            core.log.clear()
            core.log.extend(log)
            self._position = saved.position
        elif core.log:  # what comes before the snapshot is needed until that is complete
            self._file.write([*core.log], saved, [], None)
            self._position = core.log[-1].position
            core.log.clear()
        program = self._machine.program
        self._copy = self._file.begin_copy(saved, program, is_other=is_other)

    async def finish(self) -> None:
        """The program ends by itself: leave a snapshot, which every later version can read."""
        await self._do(self._file.clean)  # behind what the thread still does
        is_behind = self._core.log or self._core.is_replaced or self._copy is not None
        if is_behind or self._has_log:
            self._begin_copy()
            while self._copy is not None:
                await self._step()

    def close(self) -> None:
        """Stop writing."""
        self._thread.shutdown()
        self._file.close()
