"""Fill a catalog with empty `Dict` objects, and print what each kind of step then costs.

This runs with the working tree or with the baseline, whichever is on the path. It calls the state
machine as a member does, with the garbage collector on, and measures CPU time.
"""

import gc
import json
import os
import sys
import time
from collections.abc import Iterable, Iterator
from importlib import import_module
from importlib.util import find_spec
from itertools import count, islice
from pathlib import Path
from statistics import median
from typing import Any, Final

from msgspec import msgpack

IS_BASELINE: Final = find_spec("unisono.store.state") is None
CLIENT: Final = bytes(20)
REPEATS: Final = 3


def _load(package: str, *names: str) -> list[Any]:
    return [import_module(f"unisono.replication.{package}.{each}") for each in names]


catalogs, operations = _load("_core" if IS_BASELINE else "_state", "catalog", "operations")
configurations, logs, snapshots, settings = _load(
    "_protocol" if IS_BASELINE else "_log.protocol", "configuration", "log", "snapshot", "settings"
)
LogEntry = logs.Entry if IS_BASELINE else logs.LogEntry
if IS_BASELINE:
    programs, builtin_types = _load("_core", "program", "builtin_types")
    LEVEL, PROGRAM = 1, programs.describe_program(builtin_types.BUILTIN_TYPES["Dict"])
else:
    LEVEL = import_module("unisono.replication.levels").LEVELS.high


class Replica:
    """A catalog, and the log that feeds it."""

    def __init__(self) -> None:
        self.catalog = catalogs.Catalog()
        self._indexes = count(1)
        [*self.change_view()]
        if not IS_BASELINE:
            self._apply(operations.Connect(CLIENT, 0, 0, 8.0))

    def _apply(self, operation: object) -> None:
        data = operations.encode_operation(operation)
        self.catalog.apply(LogEntry(next(self._indexes), b"", b"member", 0, (1, 1), data))

    def use(self, name: bytes, values: list[bytes]) -> int:
        """Write to a new `Dict`, and clear and close it. Return what it is then charged."""
        before = self.catalog.used_bytes
        put, clear = ("_set", "_clear") if IS_BASELINE else ("put", "clear")
        calls = [[put, 2, ["key", each]] for each in values]
        runs = msgpack.encode([*calls, [clear, 0, [None]]])
        if IS_BASELINE:
            self._apply(operations.Open(name, PROGRAM, True, ()))
            self._apply(operations.Batch(name, 2, 1, 0, 0, 0, runs))
            self._apply(operations.Close(name))
        else:
            row = self.catalog.leases.sessions[CLIENT]
            head = row.id, row.attempt, row.number + 1, row.number
            self._apply(operations.ClientWrite(*head, kind="Dict", name=name, runs=runs))
        return int(self.catalog.used_bytes - before)

    def change_view(self) -> Iterator[None]:
        """Execute a view record."""
        index = next(self._indexes)
        configuration = configurations.Configuration(b"c", (), 1, 1, False, 10**15, level=LEVEL)
        yield self.catalog.start_view(index, logs.ViewRecord(index, configuration, (), (), False))

    def checkpoint(self) -> Iterator[bytes]:
        """Yield the chunks of a snapshot."""
        yield from snapshots.cut_into_chunks(self.catalog.snapshot(), settings.Tuning().chunk_bytes)

    def restore(self, chunks: Iterable[bytes]) -> Iterator[None]:
        """Load a snapshot, one chunk at a time."""
        receiver, assembler = self.catalog.begin_restore(), snapshots.RecordAssembler()
        for chunk in chunks:
            for record in assembler.feed(chunk):
                receiver.add(record)
            yield
        receiver.finish()


def _time_steps(steps: Iterator[object]) -> list[float]:
    times, has_more = [], True
    while has_more:
        start = time.process_time()
        has_more = bool([*islice(steps, 1)])
        times.append(time.process_time() - start)
    return times


def find_longest_ms(*runs: Iterator[object]) -> float:
    """Return the CPU time of the longest step, taking each step's median over identical runs.

    A virtual machine's pauses count as CPU time, and a run with more steps meets longer ones.
    """
    return 1000 * float(max(map(median, zip(*map(_time_steps, runs), strict=True))))


def _read_resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def measure(objects: int) -> dict[str, float]:
    """Return the figures for a catalog with that many objects."""
    replica, half = Replica(), objects // 2
    gc.freeze()  # as a member does after its imports
    for number in range(objects):
        if number == half:
            resident = _read_resident_bytes()
        charge = replica.use(b"tenant-%d" % number, [b"\1"])
    assert len(replica.catalog.objects) == objects
    memory = (_read_resident_bytes() - resident) / (objects - half)
    chunks, restores = [*replica.checkpoint()], 1 if IS_BASELINE else REPEATS  # that one is slow
    return {
        "memory": memory,
        "checkpoint": find_longest_ms(*(replica.checkpoint() for _ in range(REPEATS))),
        "view": find_longest_ms(*(replica.change_view() for _ in range(REPEATS))),
        "collection": find_longest_ms(map(gc.collect, [2])),
        "restore": find_longest_ms(*(Replica().restore(chunks) for _ in range(restores))),
        "charge": charge,
        "charge after use": replica.use(b"busy", [bytes(100_000)] * 40),
    }


if __name__ == "__main__":
    print(json.dumps(measure(int(sys.argv[1]))))
