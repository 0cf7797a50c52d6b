"""The lines of an export, which docs/reference/export-format.md describes.

`format_page` turns what an object's `dump` returns into lines, whether it comes from a member or
from a backup. `read_batches` turns lines into the rows for an object's `restore`.
"""

import json
from collections.abc import Callable, Iterable, Iterator
from math import ceil
from typing import Annotated, Any, Final, Literal, NamedTuple, TypeAlias, TypedDict, cast

from msgspec import Meta, Struct, ValidationError, convert, to_builtins

from unisono._base.errors import ClusterError, UsageError
from unisono.store import limits
from unisono.store.wire import import_rows
from unisono.store.wire.calls import DumpPage, JobHolder, JobRecord, JobState
from unisono.store.wire.import_rows import Count, JobImport, KeyImport, Number, Time
from unisono.store.wire.json_values import JSON_BYTES_MAX, add_tags, from_json
from unisono.store.wire.keys import (
    StoredKey,
    decode_key,
    decode_key_for_display,
    encode_key,
    validate_key,
)
from unisono.store.wire.messages import NAME_BYTES_MAX
from unisono.store.wire.plain_values import encode_value
from unisono.store.wire.values import decode_value

_HEADER: Final = {"format": "unisono-export", "version": 1}
_END: Final = {"end": True}
FIRST_LINE: Final = f"{json.dumps(_HEADER)}\n".encode()
LAST_LINE: Final = f"{json.dumps(_END)}\n".encode()
_encode: Final = json.JSONEncoder(ensure_ascii=False, check_circular=False).encode


# -- Writing ---------------------------------------------------------------------------------------


def format_page(name: str, kind: str, page: DumpPage) -> bytes:
    """Return the lines for a page. Raises UsageError if the page has a malformed value."""
    rows, following, _, settings = page
    head, describe, records = {"object": name, "type": kind}, _DESCRIBERS[kind], []
    for row in rows:
        try:
            records.append(head | describe(*row))
        except UsageError as error:
            place = describe_row(name, kind, row[0], is_job_id=kind == "Queue")
            raise UsageError(f"{place}: {error}") from None
    # The limits come last, because an object can exceed those that have been lowered.
    if following is None and settings:
        records.append(head | {"limits": settings})
    # Only a lone surrogate needs this handler, which writes JSON's own escape for it.
    return "".join([f"{_encode(each)}\n" for each in records]).encode(errors="backslashreplace")


def describe_row(name: str, kind: str, key: Any, *, is_job_id: bool = False) -> str:
    """Return the words for a row with a stored key."""
    if kind == "Counter" or key is None:
        return f"{kind} {name!r}"
    row = f"job {key}" if is_job_id else f"key {decode_key_for_display(key)!r:.500}"
    return f"{row} of {kind} {name!r}"


def _describe_key(key: StoredKey, value: bytes, ttl: float | None, lease: int) -> dict[str, object]:
    record = {"key": add_tags(decode_key(key)), "value": add_tags(decode_value(value))}
    if ttl is not None:
        record["ttl"] = ceil(ttl * 1000) / 1000
    if lease:
        record["lease"] = lease
    return record


def _describe_job(*fields: object) -> dict[str, object]:
    job = JobRecord._make(fields)
    record = {"id": job.id, "state": job.state, "value": add_tags(decode_value(job.value))}
    record |= {"attempts": job.attempts, "backoff": job.backoff_ms / 1000}
    if job.key is not None:
        record["key"] = add_tags(decode_key(job.key))
    if job.holder:
        record["holder"] = JobHolder(*job.holder)._asdict()
    elif job.timer_ms is not None:
        record["delay"] = job.timer_ms / 1000
    return record | {name: value for name in _OPTIONAL_FIELDS if (value := getattr(job, name))}


_OPTIONAL_FIELDS: Final = (
    *("priority", "attempt", "interruptions", "crashes", "error", "successor"),
    *("created_at", "due_at", "started_at", "failed_at"),
)
_DESCRIBERS: Final[dict[str, Callable[..., dict[str, object]]]] = {
    "Dict": _describe_key,
    "Set": lambda key: {"key": add_tags(decode_key(key))},
    "Counter": lambda value: {"value": add_tags(value)},
    "Queue": _describe_job,
}


# -- Reading ---------------------------------------------------------------------------------------

Seconds: TypeAlias = Annotated[float, Meta(ge=0, le=limits.TTL_SECONDS_MAX)]


class _Line(Struct, forbid_unknown_fields=True, tag_field="type", gc=False):
    object: Annotated[str, Meta(min_length=1, max_length=NAME_BYTES_MAX)]


class _Key(_Line, tag="Dict"):
    key: Any
    value: Any
    ttl: Seconds | None = None
    lease: int | None = None

    def to_row(self) -> KeyImport:
        validate_key(key := encode_key(self.key))
        ttl_ms = None if self.ttl is None else ceil(self.ttl * 1000)
        return KeyImport(key, encode_value(self.value), ttl_ms)


class _Element(_Line, tag="Set"):
    key: Any

    def to_row(self) -> tuple[StoredKey]:
        return (encode_key(self.key),)


class _Total(_Line, tag="Counter"):
    value: int

    def to_row(self) -> tuple[int]:
        return (self.value,)


class _JobLine(_Line, tag="Queue"):
    """The defaults are those of `Queue.put`."""

    value: Any
    key: Any = None
    id: Number = 0
    state: JobState = "ready"
    delay: Seconds = 0
    attempts: import_rows.Attempts = 25
    backoff: Seconds = 1
    priority: import_rows.Priority = 0
    attempt: Count = 0
    interruptions: Count = 0
    crashes: import_rows.Crashes = 0
    error: str | None = None
    created_at: Time = 0
    due_at: Time = 0
    started_at: Time = 0
    failed_at: Time = 0
    holder: object = None
    successor: int | None = None

    def to_row(self) -> JobImport | None:
        """Treat a reserved job as if its consumer had died, since that has no part in the copy."""
        if self.interruptions > self.attempt:
            raise UsageError("a job cannot have more interruptions than its `attempt`")
        if self.state == "reserved":
            if self.successor:
                return None
            self.interruptions = min(self.interruptions + 1, self.attempt)
            self.error = "the job was exported while it was running"
            self.state = "dead" if self.attempts == 1 else "ready"  # it runs at most once
        if (key := None if self.key is None else encode_key(self.key)) is not None:
            validate_key(key)
        is_dead, error = self.state == "dead", (self.error or "").encode(errors="replace")
        return JobImport(
            key,
            encode_value(self.value),
            self.id,
            is_dead,
            0 if is_dead else round(self.delay * 1000),
            self.attempts,
            round(self.backoff * 1000),
            self.priority,
            self.attempt,
            self.interruptions,
            self.crashes,
            error[: limits.JOB_ERROR_BYTES_MAX],
            self.created_at,
            self.due_at,
            self.started_at,
            self.failed_at,
        )


class _DictLimits(Struct, forbid_unknown_fields=True, omit_defaults=True):
    keys_max: Number | None = None
    bytes_max: Number | None = None
    evict: bool = False


class _QueueLimits(Struct, forbid_unknown_fields=True, omit_defaults=True):
    jobs_max: Number | None = None
    bytes_max: Number | None = None


class _DictSettings(_Line, tag="Dict"):
    limits: _DictLimits


class _QueueSettings(_Line, tag="Queue"):
    limits: _QueueLimits


_Data: TypeAlias = _Key | _Element | _Total | _JobLine
_Settings: TypeAlias = _DictSettings | _QueueSettings
Kind: TypeAlias = Literal["Dict", "Set", "Counter", "Queue"]
ImportRow: TypeAlias = KeyImport | JobImport | tuple[StoredKey | int]


class ObjectLimits(TypedDict, total=False):
    """The arguments of `set_limits`. Those that only one kind has are not declared."""

    bytes_max: int | None


class ImportBatch(NamedTuple):
    """Consecutive rows of one object that have different keys, or else its limits."""

    name: str
    kind: Kind
    rows: list[ImportRow]
    lines: list[int]
    """The number of each row's line."""
    limits: ObjectLimits | None = None


def read_batches(lines: Iterable[str]) -> Iterator[ImportBatch]:
    """Yield the contents of an export. Raises UsageError, which names the line."""
    batch, size, keys = ImportBatch("", "Dict", [], []), 0, set[object]()
    for number, name, kind, row in _read_rows(lines):
        if not isinstance(row, tuple):
            yield from [batch] * bool(batch.rows)
            yield ImportBatch(name, kind, [], [number], row)
            batch = ImportBatch("", kind, [], [])
            continue
        key = name if kind == "Counter" else row[0]
        row_bytes = sum([len(each) for each in row[:2] if isinstance(each, (str, bytes))])
        is_full = size + row_bytes > limits.BATCH_BYTES * 2
        is_full |= len(batch.rows) == import_rows.ROWS_PER_BATCH_MAX or key in keys
        if is_full or name != batch.name:
            yield from [batch] * bool(batch.rows)
            batch, size, keys = ImportBatch(name, kind, [], []), 0, set()
        batch.rows.append(row)
        batch.lines.append(number)
        size += row_bytes
        if key is not None:
            keys.add(key)
    yield from [batch] * bool(batch.rows)


def _read_rows(lines: Iterable[str]) -> Iterator[tuple[int, str, Kind, ImportRow | ObjectLimits]]:
    """Yield the number, the object, its type, and the row or the limits of each line with data."""
    kinds: dict[str, object] = {}
    begun = ended = number = 0
    for number, line in enumerate(lines, 1):
        try:
            if (fields := _parse(line)) is None:
                continue
            if fields in (_HEADER, _END):
                begun, ended = begun + (fields == _HEADER), ended + (fields == _END)
                continue
            if "format" in fields and "object" not in fields:
                advice = "use the release that wrote the file"
                raise UsageError(f"expected {json.dumps(_HEADER)}: {advice}")
            record = convert(fields, _Settings if "limits" in fields else _Data, strict=False)
            name, kind = record.object, cast("Kind", fields["type"])
            if kinds.setdefault(name, kind) != kind:
                raise UsageError(f"an earlier line has {name!r} as a {kinds[name]}, not a {kind}")
            row = to_builtins(record.limits) if "limits" in fields else record.to_row()
        except (ValueError, ValidationError, UsageError, ClusterError) as error:
            raise UsageError(f"line {number}: {error}") from None
        if row is not None:
            yield number, name, kind, row
    if begun > ended:
        raise UsageError(
            f"line {number}: the export was cut short, since its last line, "
            f"{json.dumps(_END)}, is missing: export again, or add that line to import the rest"
        )
    if not (begun or kinds):
        raise UsageError("the file has no records: check that the export has succeeded")


def _parse(line: str) -> dict[str, object] | None:
    if len(line) > JSON_BYTES_MAX:
        raise UsageError(f"the line is too long (maximum {JSON_BYTES_MAX} characters)")
    if not (line := line.lstrip("\N{BYTE ORDER MARK}")).strip():  # also of a file that was appended
        return None
    try:
        if not line.isascii():
            line.encode()
        fields = from_json(line)
    except UnicodeError:
        raise UsageError("this is not UTF-8: save the file as UTF-8, without compression") from None
    except json.JSONDecodeError as error:
        problem = f"invalid JSON at column {error.pos + 1} ({error.msg})"
        raise UsageError(f"{problem}; each line must be one whole record") from None
    if type(fields) is not dict:
        raise UsageError("expected a JSON object; each line must be one whole record")
    return fields
