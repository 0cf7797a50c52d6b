"""The rows that an import sends to an object, and what the object makes of each.

Rows travel as columns, which take far less time to check and to decode.
"""

from typing import Annotated, Any, Final, NamedTuple, TypeAlias, TypeVar

from msgspec import Meta, ValidationError, convert

from unisono._base.errors import UsageError
from unisono.store import limits

ROWS_PER_BATCH_MAX: Final = 500
NEW, SAME, DIFFERENT = range(3)
"""The *verdicts* on a row: what the object has in its place."""
POLICIES: Final = "fail", "overwrite", "keep"
"""What to do about a row that is `DIFFERENT`."""
MARKS_BYTES_MAX: Final = 512

Milliseconds: TypeAlias = Annotated[int, Meta(ge=0, le=limits.TTL_SECONDS_MAX * 1000)]
Attempts: TypeAlias = Annotated[int, Meta(ge=1, le=limits.JOB_ATTEMPTS_MAX)]
Priority: TypeAlias = Annotated[int, Meta(ge=0, le=limits.JOB_PRIORITY_MAX)]
Crashes: TypeAlias = Annotated[int, Meta(ge=0, le=limits.JOB_INTERRUPTIONS_MAX)]
Count: TypeAlias = Annotated[int, Meta(ge=0, le=2**31)]
Number: TypeAlias = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Time: TypeAlias = Annotated[int, Meta(ge=0, le=2**37)]
"""Seconds since the epoch that a `datetime` can hold, or 0."""
T = TypeVar("T")


class KeyImport(NamedTuple):
    """A key of a `Dict`."""

    key: Any
    value: bytes
    ttl_ms: Milliseconds | None


class JobImport(NamedTuple):
    """A job, with the fields of a `JobRecord`. Its ID is the old one, or 0."""

    key: Any
    value: bytes
    id: Number
    is_dead: bool
    delay_ms: Milliseconds
    attempts: Attempts
    backoff_ms: Milliseconds
    priority: Priority
    attempt: Count
    interruptions: Count
    crashes: Crashes
    error: bytes
    created_at: Time
    due_at: Time
    started_at: Time
    may_be_imported: bool = False
    """Whether the import of another file has had jobs with IDs below and above this one."""


def read_rows(columns: list[list[Any]], kind: type[T]) -> list[T]:
    """Return the rows in a client's columns. Raises the same UsageError in every member."""
    try:
        if max(map(len, columns)) <= ROWS_PER_BATCH_MAX:
            rows = [*zip(*columns, strict=True)]
            return convert(rows, list[kind], builtin_types=(bytes,))  # type: ignore[valid-type]  # msgspec reads it
    except (ValidationError, ValueError, TypeError):
        pass
    raise UsageError("the rows of the import are malformed")


def select_rows(rows: list[T], verdicts: bytes, policy: str) -> list[T]:
    """Return the rows to write. If the policy is to fail and one is different, there are none."""
    if policy == "fail" and DIFFERENT in verdicts:
        return []
    wanted = (NEW, DIFFERENT) if policy == "overwrite" else (NEW,)
    return [row for row, verdict in zip(rows, verdicts, strict=True) if verdict in wanted]
