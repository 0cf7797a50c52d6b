"""Small builders for the values that the protocol's components exchange."""

from collections.abc import Iterator
from random import Random
from typing import Any

from unisono._base.levels import Levels
from unisono.replication.protocol.configuration import Configuration, ProcessId, Voter
from unisono.replication.protocol.local_state import LocalState
from unisono.replication.protocol.log import LogEntry, Participant, Position, ViewRecord, make_entry
from unisono.replication.protocol.messages import DoViewChange
from unisono.replication.protocol.settings import ReplicaSettings, Tuning

CLUSTER = b"cluster"


def process(name: str) -> ProcessId:
    """Return the process of the member called `name`, a letter."""
    return ord(name), 100


def client(name: str) -> bytes:
    return name.encode() * 8


def voters(names: str, **changes: Any) -> Configuration:
    """Return a durable configuration in which each letter is a voter's ID and name."""
    fields: dict[str, Any] = {
        "cluster": CLUSTER,
        "voters": tuple(Voter(name.encode(), name) for name in names),
        "size": len(names),
        "declared_size": len(names),
        "is_durable": True,
        "token_base": 0,
    }
    return Configuration(**fields | changes)


def record(number: int, configuration: Configuration, names: str, **changes: Any) -> ViewRecord:
    """Return the record of a view whose participants are `names`."""
    participants = tuple(
        Participant(process(name), client(name), name.encode(), name, False) for name in names
    )
    return ViewRecord(number, configuration, participants, (), changes.get("is_forced", False))


def report(
    name: str, *configurations: Configuration, view: int = 1, length: int = 10, **changes: Any
) -> DoViewChange:
    """Return a member's report. Without configurations, the member is empty."""
    if not configurations:
        view = length = 0
    latest = configurations[-1] if configurations else voters("abc", cluster=b"")
    fields: dict[str, Any] = {
        "view_id": b"view",
        "client": client(name),
        "member": name.encode(),
        "copy_of": b"",
        "name": name,
        "size": latest.declared_size,
        "is_durable": latest.is_durable,
        "is_mergeable": False,
        "cluster": latest.cluster,
        "normal_view": view,
        "head": Position(length, b"%d/%d" % (view, length)),
        "commit": min(length, 1),
        "configurations": configurations,
        "is_damaged": False,
        "has_caught_up": False,
        "levels": Levels(1, 1),
        "release": "0.2.0",
    }
    return DoViewChange(**fields | changes)


class Operations(list[bytes]):
    """A state machine that lists its operations."""

    def apply(self, entry: LogEntry) -> None:
        self.append(entry.data)

    def start_view(self, index: int, view: ViewRecord) -> None:
        pass

    def snapshot(self) -> Iterator[bytes]:
        return iter(list(self))

    def begin_restore(self) -> "_Receiver":
        return _Receiver(self)

    def merge(self, records: Iterator[bytes]) -> None:
        self.extend([each for each in records if each not in self])


class _Receiver(list[bytes]):
    def __init__(self, target: Operations) -> None:
        self._target = target

    def add(self, record: bytes) -> None:
        self.append(record)

    def finish(self) -> None:
        self._target[:] = self


def settings(**tuning: int) -> ReplicaSettings:
    return ReplicaSettings("a", 3, is_durable=True, tuning=Tuning(**tuning))


def local_state(*operations: bytes, commit: int = 0, **tuning: int) -> LocalState:
    """Return a state whose log holds the record of view 1, then client a's operations."""
    state = LocalState(settings(**tuning), Operations(), Random(1).randbytes)
    state.start_view(state.log.head, record(1, voters("abc"), "abc"))
    for number, operation in enumerate(operations, 1):
        state.append(make_entry(state.log.head, client("a"), number, process("a"), operation))
    state.advance_commit(commit)
    state.execute_all()
    return state
