"""`State`, an application's state machine, and the checks that keep its mistakes out of the data.

A snapshot replaces the log, so a method that silently does nothing would lose committed operations
for good. The methods are therefore tried before the replica starts, and every later call is checked
too. After a failure, nothing more is applied or saved.
"""

from __future__ import annotations

from asyncio import CancelledError
from collections.abc import Callable, Iterable, Iterator
from operator import length_hint
from typing import Final, Protocol, TypeAlias

from unisono._base.errors import UsageError
from unisono._os.callbacks import check_callback, check_finished
from unisono.replication.protocol.log import LogEntry, ViewRecord

Merge: TypeAlias = Callable[[Iterator[bytes]], None]
_BUFFERS: Final = bytes, bytearray, memoryview


class State(Protocol):
    """A deterministic state machine. All replicas start with the same state, usually empty."""

    def apply(self, operation: bytes, /) -> None:
        """Apply a committed operation. The effect must depend only on the state and `operation`."""

    def snapshot(self) -> Iterable[bytes]:
        """Return the whole state as records of any size."""

    def restore(self, records: Iterator[bytes], /) -> None:
        """Replace the state with a snapshot."""


class BufferedReceiver:
    """Collects the records of a snapshot and passes them to `restore` once it is complete."""

    def __init__(self, restore: Callable[[Iterator[bytes]], None]) -> None:
        self._restore = restore
        self._records: list[bytes] = []

    def add(self, record: bytes) -> None:
        """Add the next record."""
        self._records.append(record)

    def finish(self) -> None:
        """Replace the state with the snapshot."""
        self._restore(iter(self._records))


class CheckedState:
    """Presents a `State` as the protocol's state machine."""

    def __init__(self, state: State, merge: Merge | None) -> None:
        """Try the methods on the initial state. Raises UsageError if one cannot be used."""
        self._state, self._merge, self._name = state, merge, type(state).__name__
        self.entry: LogEntry | None = None
        self.check_invariants = getattr(state, "check_invariants", None)
        self._failure: BaseException | None = None
        self._applied = 0
        self._next_trial = 1
        """The operation after which to try `snapshot` again, or 0 once it has shown some data."""
        self._check_signatures()
        try:
            records = self._read_snapshot()
            self._initial_hash = hash(records)
            self._restore(iter(records))
        except UsageError:
            raise
        except Exception as error:
            raise UsageError(
                f"cannot replicate this {self._name}: restore(snapshot()) raised {error!r}"
            ) from error

    def _check_signatures(self) -> None:
        state, name = self._state, self._name
        if isinstance(state, type):
            raise UsageError(f"state must be an instance, got the class {state.__name__}")
        check_callback(f"{name}.apply", getattr(state, "apply", None), 1)
        check_callback(f"{name}.snapshot", getattr(state, "snapshot", None), 0, may_yield=True)
        check_callback(f"{name}.restore", getattr(state, "restore", None), 1)
        if self.check_invariants is not None:
            check_callback(f"{name}.check_invariants", self.check_invariants, 0)
        if self._merge is not None:
            check_callback("merge", self._merge, 1)

    def apply(self, entry: LogEntry) -> None:
        """Execute an operation."""
        self.entry = entry
        self._call(f"{self._name}.apply", self._state.apply, entry.data)
        self._applied += 1
        if self._applied == self._next_trial:
            # An empty state has no records to check, and the first checkpoint may be weeks away.
            is_initial = hash(self._read_snapshot()) == self._initial_hash
            self._next_trial = 2 * self._applied if is_initial else 0

    def start_view(self, index: int, view: ViewRecord) -> None:
        """Do nothing: a `State` sees only operations."""

    def snapshot(self) -> Iterator[bytes]:
        """Return a copy of the records, because the state changes while they are sent."""
        return iter(self._read_snapshot())

    def begin_restore(self) -> BufferedReceiver:
        """Return a receiver for a snapshot."""
        return BufferedReceiver(self._restore_data)

    def merge(self, records: Iterator[bytes]) -> None:
        """Absorb another partition's snapshot."""
        assert self._merge is not None
        self._call("merge", self._merge, records)

    def _read_snapshot(self) -> tuple[bytes, ...]:
        records: list[bytes] = []
        self._call(f"{self._name}.snapshot", self._collect_records, records)
        return tuple(records)

    def _collect_records(self, records: list[bytes]) -> None:
        result: object = self._state.snapshot()
        problem = f"{self._name}.snapshot must return an iterable of bytes, such as a list"
        if isinstance(result, (str, *_BUFFERS)) or not isinstance(result, Iterable):
            check_finished(f"{self._name}.snapshot", result)
            raise UsageError(f"{problem}, got {type(result).__name__}")
        for record in result:
            if not isinstance(record, _BUFFERS):
                raise UsageError(f"{problem}, got a record of type {type(record).__name__}")
            records.append(bytes(record))

    def _restore_data(self, source: Iterator[bytes]) -> None:
        records = tuple(source)
        self._restore(unread := iter(records))
        if length_hint(unread) == len(records) > 0 and hash(records) != self._initial_hash:
            self._failure = UsageError(f"{self._name}.restore has not read its records")
            raise self._failure
        self._next_trial = 0  # the state may be large now

    def _restore(self, records: Iterator[bytes]) -> None:
        self._call(f"{self._name}.restore", self._state.restore, records)

    def _call(self, name: str, method: Callable[..., object], argument: object) -> None:
        """Call a method, unless an earlier call may have left the state half changed."""
        if self._failure is not None:
            raise self._failure
        try:
            if (result := method(argument)) is not None:
                check_finished(name, result)
                if type(result) is type(self._state) and result is not self._state:
                    raise UsageError(f"{name} returned a new state: it must change `self` instead")
        except Exception as error:
            self._failure = error
            raise
        except BaseException as error:
            self._failure = UsageError(f"{name} was interrupted by {error!r}")
            if isinstance(error, CancelledError):  # it would end one task, and not the replica
                raise self._failure from error
            raise
