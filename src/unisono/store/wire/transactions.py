"""The layout and the limits of a transaction across objects.

A transaction is a write that holds a single command. Its first argument is a list of *steps*, each
of which is an ordinary command of a `Dict` or a `Queue` together with the name of that object.

`commit` has only those, and the revisions that were read are among their requirements. From level
7, clients send `commit_in_turn` instead. It adds a `KeyAccess` for each `Dict` and a `TurnRequest`,
and answers a conflict with a `CommitRefusal`. The member that logs it may append `Commit.writable`.
"""

from collections.abc import Collection, Mapping, Sequence
from enum import IntEnum
from itertools import chain
from typing import Final, NamedTuple, TypeAlias

from unisono._base.errors import UsageError, WireError
from unisono.store.limits import (
    JOBS_PER_STEP_MAX,
    KEYS_PER_COMMAND_MAX,
    OBJECTS_PER_TRANSACTION_MAX,
    PREFIXES_PER_TRANSACTION_MAX,
)
from unisono.store.wire.calls import (
    DictCalls,
    KeyChanges,
    QueueCalls,
    TransactionCalls,
)
from unisono.store.wire.keys import (
    StoredKey,
    check_key_count,
    check_prefix,
    decode_key_for_display,
)
from unisono.store.wire.messages import NAME_BYTES_MAX
from unisono.store.wire.payloads import Run
from unisono.store.wire.plain_values import SMALL_BYTES

TURNS_LEVEL: Final = TransactionCalls.commit_in_turn.level
COUNT_ONCE_LEVEL: Final = 7
"""Below this format level, a key that a transaction both requires and writes counts twice."""
JOB_ENDINGS: Final = frozenset({QueueCalls.discard.name, QueueCalls.bury.name})
"""The commands that end a job, whose ID is their first argument."""
_JOB_COMMANDS: Final = {
    each.name: each
    for each in (
        QueueCalls.discard,
        QueueCalls.bury,
        QueueCalls.put,
        QueueCalls.follow_up,
        QueueCalls.put_with_key,
        QueueCalls.follow_up_with_key,
        QueueCalls.replace,
        QueueCalls.follow_up_and_replace,
    )
}


class PrefixRead(NamedTuple):
    """What a transaction has learnt about the keys that have a prefix."""

    size: int
    """Their number."""
    revision: int | None
    """The revision of the `Dict` when it began to read them, or None if it has only counted."""


class Increment(NamedTuple):
    """What a transaction adds to a key that it need not have read."""

    amount: int
    ttl_ms: int | None
    """The TTL that the key gets if this creates it."""


class KeyAccess(NamedTuple):
    """What a transaction does with a `Dict` besides its `KeyChanges`."""

    revisions: dict[StoredKey, int]
    """The revision of each key that it has read, or 0 if that was missing."""
    prefixes: dict[str, PrefixRead]
    increments: dict[StoredKey, Increment]

    def to_row(self) -> list[object]:
        """Return it as the wire has it."""
        return [
            self.revisions,
            {prefix: [*read] for prefix, read in self.prefixes.items()},
            {key: [*increment] for key, increment in self.increments.items()},
        ]


NO_ACCESS: Final = KeyAccess({}, {}, {})


class TurnRequest(NamedTuple):
    """How a transaction stands in line if it is refused. `state.turns` has the rules."""

    number: int
    """Identifies the call within its session."""
    age: int
    """The `CommitRefusal.age` that the call was given first, or 0."""
    allowance_ms: int
    """How long others should wait for it once its turn has come."""
    runs_again: bool
    """Whether the client will read again after a conflict."""


class Cause(IntEnum):
    """Why a transaction is refused. If several apply, the first one is reported.

    A requirement may have been computed from what was read, so stale reads come before it.
    """

    STALE_KEY = 1
    STALE_PREFIX = 2
    EXISTS = 3
    """A key that it requires to be missing exists."""
    UNMET = 4
    """A key lacks another revision that it requires."""
    CLAIMED = 5
    """An older transaction has read a key that it writes."""


class CommitRefusal(NamedTuple):
    """The answer to a transaction that has written nothing, and may succeed another time."""

    cause: Cause
    name: bytes
    key: StoredKey
    """The key, or the prefix."""
    age: int = 0
    lease: int = 0
    """The session in which the call now has a place in line, or 0 if it has none."""
    must_wait: bool = False


class ObjectPart(NamedTuple):
    """The steps that concern one object. Each is a run of one call."""

    kind: str
    runs: list[Run]
    access: KeyAccess = NO_ACCESS

    @property
    def changes(self) -> KeyChanges:
        """The arguments of the only step of a `Dict`."""
        ((_, _, arguments),) = self.runs
        return KeyChanges._make(arguments)

    @property
    def is_read_only(self) -> bool:
        """Whether it only requires revisions."""
        if self.kind != DictCalls.kind:
            return False
        changes = self.changes
        return not (changes.puts or changes.expiries or changes.deletes or self.access.increments)


Parts: TypeAlias = dict[bytes, ObjectPart]


class Commit(NamedTuple):
    """A decoded transaction."""

    parts: Parts
    turn: TurnRequest | None
    """None for the command `commit`, which neither stands in line nor gives way."""
    writable: Sequence[int] = ()
    """The positions of parts that only read, although the client may write their objects.

    The log has only a digest of its permissions, so the member that knows them adds this.
    """

    def count_scanned(self) -> int:
        """Return the number of keys that the check of its prefixes visits."""
        return _count_scanned([part.access for part in self.parts.values()])


def decode_transaction(runs: list[Run], level: int) -> Commit:
    """Return the transaction in a write at a format level. Raises WireError or UsageError."""
    match runs:
        case [(TransactionCalls.commit.name, 1, [list() as steps])]:
            return Commit(split_steps(steps, {}, level), None)
        case [
            (TransactionCalls.commit_in_turn.name, width, [list(steps), dict(rows), turn, *rest])
        ]:
            if level >= TURNS_LEVEL and width == 3 + len(rest):
                accesses = {name: _decode_access(row) for name, row in rows.items()}
                parts = split_steps(steps, accesses, level)
                _check_key_types(parts)
                return Commit(parts, _decode_turn(turn), _decode_writable(rest))
    raise WireError("malformed transaction")


def _check_key_types(parts: Parts) -> None:
    """Refuse what is no key now. Reads and turns are checked before the commands would do that."""
    for part in parts.values():
        if part.kind == DictCalls.kind:
            keys = chain(*part.changes, part.access.revisions, part.access.increments)
            if not {*map(type, keys)} <= {str, bytes}:
                raise WireError("malformed key in a transaction")


def _is_number(number: object) -> bool:
    return type(number) is int and 0 <= number < 2**63


def _decode_turn(row: object) -> TurnRequest:
    match row:
        case [int(number), int(age), int(allowance_ms), bool(runs_again)] if all(
            map(_is_number, (number, age, allowance_ms))
        ):
            return TurnRequest(number, age, allowance_ms, runs_again)
    raise WireError("malformed turn of a transaction")


def _decode_writable(arguments: list[object]) -> list[int]:
    match arguments:
        case []:
            return []
        case [list(positions)] if positions and all(map(_is_number, positions)):
            return positions
    raise WireError("malformed permissions of a transaction")


def _decode_access(row: object) -> KeyAccess:
    match row:
        case [dict(revisions), dict(prefixes), dict(increments)]:
            return KeyAccess(
                revisions,
                {check_prefix(prefix): _decode_prefix(each) for prefix, each in prefixes.items()},
                {key: _decode_increment(each) for key, each in increments.items()},
            )
    raise WireError("malformed reads of a transaction")


def _decode_prefix(row: object) -> PrefixRead:
    match row:
        case [int(size), int() | None as revision] if _is_number(size):
            return PrefixRead(size, revision)
    raise WireError("malformed prefix of a transaction")


def _decode_increment(row: object) -> Increment:
    match row:
        case [int(amount), int() | None as ttl_ms]:
            return Increment(amount, ttl_ms)
    raise WireError("malformed increment of a transaction")


def split_steps(steps: Sequence[object], accesses: Mapping[bytes, KeyAccess], level: int) -> Parts:
    """Group steps by object. Raises WireError if one is malformed, or UsageError if they are many.

    The rules keep a rehearsal true to the execution. A `Dict` has only one step, since its
    rehearsal changes nothing. Jobs end first, since new jobs get other IDs there.
    """
    parts: Parts = {}
    keys = expiries = jobs = 0
    for step in steps:
        match step:
            case [DictCalls.kind as kind, bytes(name), str(command), list(arguments)] if (
                command == DictCalls.transaction.name
                and name not in parts
                and [*map(type, arguments)] == [dict] * len(KeyChanges._fields)
            ):
                access = accesses.get(name, NO_ACCESS)
                changes = KeyChanges._make(arguments)
                keys += _count_keys(changes, access, level)
                expiries += _count_expiries(changes, access)
            case [QueueCalls.kind as kind, bytes(name), str(command), list(arguments)] if (
                command in _JOB_COMMANDS and _JOB_COMMANDS[command].level <= level and arguments
            ):
                access = NO_ACCESS
                jobs += 1
            case _:
                raise WireError("malformed step of a transaction")
        part = parts.setdefault(name, ObjectPart(kind, [], access))
        if part.kind != kind or len(name) > NAME_BYTES_MAX:
            raise WireError("invalid name in a transaction")
        if command in JOB_ENDINGS and part.runs:
            previous, _, _ = part.runs[-1]
            if previous not in JOB_ENDINGS:
                raise WireError("an acknowledgement follows a new job")
        part.runs.append((command, len(arguments), arguments))
    if any(name not in parts or parts[name].kind != DictCalls.kind for name in accesses):
        raise WireError("a transaction has read an object for which it has no step")
    check_key_count(keys, expiries)
    check_counts(len(parts), jobs)
    check_prefixes([*accesses.values()])
    return parts


def count_distinct(*groups: Collection[StoredKey]) -> int:
    """Return the number of keys in all groups together."""
    return len(set[StoredKey]().union(*groups))


def _count_keys(changes: KeyChanges, access: KeyAccess, level: int) -> int:
    if level < COUNT_ONCE_LEVEL:
        return len(changes.required) + len(changes.puts) + len(changes.deletes)
    return count_distinct(
        changes.required, changes.puts, changes.deletes, access.revisions, access.increments
    )


def _count_expiries(changes: KeyChanges, access: KeyAccess) -> int:
    timed = (key for key, each in access.increments.items() if each.ttl_ms is not None)
    return len(changes.expiries) + sum(key not in changes.expiries for key in timed)


def _count_scanned(accesses: Sequence[KeyAccess]) -> int:
    reads = (read for access in accesses for read in access.prefixes.values())
    return sum(read.size for read in reads if read.revision is not None)


def check_counts(objects: int, jobs: int) -> None:
    """Raise UsageError if a transaction concerns too many objects or jobs."""
    _check_count("objects", objects, OBJECTS_PER_TRANSACTION_MAX)
    _check_count("jobs", jobs, JOBS_PER_STEP_MAX)


def check_prefixes(accesses: Sequence[KeyAccess]) -> None:
    """Raise UsageError if a transaction reads too many prefixes, or too many keys by prefix."""
    if prefixes := sum(len(access.prefixes) for access in accesses):
        _check_count("prefixes", prefixes, PREFIXES_PER_TRANSACTION_MAX)
        check_scanned(_count_scanned(accesses))


def check_scanned(keys: int) -> None:
    """Raise UsageError if a transaction reads too many keys by prefix."""
    _check_count("keys read by prefix", keys, KEYS_PER_COMMAND_MAX)


def _check_count(unit: str, count: int, limit: int) -> None:
    if count > limit:
        raise UsageError(f"too many {unit} in one transaction: {count} (maximum {limit})")


def describe_conflict(key: StoredKey) -> str:
    """Return why `TransactionCalls.commit` fails. Clients recognise the text, so it is fixed."""
    return f"key {show_key(key)!r:.200} has changed, so the transaction has written nothing"


def show_key(key: StoredKey) -> object:
    """Return a key for an error. A long one remains encoded, since every member would decode it."""
    return decode_key_for_display(key) if len(key) <= SMALL_BYTES else key
