"""The layout and the limits of a transaction across objects.

A transaction is a write that holds a single `commit`. Its argument is a list of *steps*, each of
which is an ordinary command of a `Dict` or a `Queue` together with the name of that object.
"""

from typing import Final, NamedTuple, TypeAlias

from unisono._base.errors import UsageError, WireError
from unisono.store.limits import JOBS_PER_STEP_MAX, OBJECTS_PER_TRANSACTION_MAX
from unisono.store.wire.calls import DictCalls, QueueCalls, Step, TransactionCalls
from unisono.store.wire.keys import check_key_count
from unisono.store.wire.messages import NAME_BYTES_MAX
from unisono.store.wire.payloads import Run

_DISCARD: Final = QueueCalls.discard.name
_JOB_COMMANDS: Final = frozenset(
    each.name
    for each in (
        QueueCalls.discard,
        QueueCalls.put,
        QueueCalls.follow_up,
        QueueCalls.put_with_key,
        QueueCalls.follow_up_with_key,
        QueueCalls.replace,
        QueueCalls.follow_up_and_replace,
    )
)


class Part(NamedTuple):
    """The steps that concern one object. Each is a run of one call."""

    kind: str
    runs: list[Run]

    @property
    def is_read_only(self) -> bool:
        """Whether it only requires revisions."""
        return self.kind == DictCalls.kind and not any(self.runs[0][2][1:])


Parts: TypeAlias = dict[bytes, Part]


def decode_transaction(runs: list[Run]) -> Parts:
    """Return the parts of a transaction, by name. Raises WireError or UsageError."""
    match runs:
        case [(TransactionCalls.commit.name, 1, [list() as steps])]:
            return split_steps(steps)
    raise WireError("malformed transaction")


def split_steps(steps: list[Step]) -> Parts:
    """Group steps by object. Raises WireError if one is malformed, or UsageError if they are many.

    The rules keep a rehearsal true to the execution. A `Dict` has only one step, since its
    rehearsal changes nothing. Acknowledgements come first, since new jobs get other IDs there.
    """
    parts: Parts = {}
    keys = expiries = jobs = 0
    for step in steps:
        row: object = step
        match row:
            case [DictCalls.kind, bytes(name), DictCalls.transaction.name, list(arguments)] if (
                name not in parts and [*map(type, arguments)] == [dict] * 4
            ):
                required, puts, expiring, deletes = map(len, arguments)
                keys, expiries = keys + required + puts + deletes, expiries + expiring
            case [QueueCalls.kind, bytes(name), str(command), list(arguments)] if (
                command in _JOB_COMMANDS and arguments
            ):
                jobs += 1
            case _:
                raise WireError("malformed step of a transaction")
        part = parts.setdefault(name, Part(step[0], []))
        if part.kind != step[0] or len(name) > NAME_BYTES_MAX:
            raise WireError("invalid name in a transaction")
        if step[2] == _DISCARD and part.runs and part.runs[-1][0] != _DISCARD:
            raise WireError("an acknowledgement follows a new job")
        part.runs.append((step[2], len(arguments), arguments))
    check_key_count(keys, expiries)
    check_counts(len(parts), jobs)
    return parts


def check_counts(objects: int, jobs: int) -> None:
    """Raise UsageError if a transaction concerns too many objects or jobs."""
    for unit, count, limit in (
        ("objects", objects, OBJECTS_PER_TRANSACTION_MAX),
        ("jobs", jobs, JOBS_PER_STEP_MAX),
    ):
        if count > limit:
            raise UsageError(f"too many {unit} in one transaction: {count} (maximum {limit})")
