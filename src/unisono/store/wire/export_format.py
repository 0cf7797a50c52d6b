"""The lines of an export, which docs/reference/export-format.md describes.

`format_page` turns what an object's `dump` returns into lines, whether it comes from a member or
from a backup. `read_records` turns lines into the rows for an object's `restore`.
"""

import json
from collections.abc import Callable, Iterable, Iterator
from math import ceil
from typing import Annotated, Any, Final, Literal, NamedTuple, TypeAlias, TypedDict, cast
from uuid import UUID

from msgspec import Meta, Struct, ValidationError, convert, to_builtins

from unisono._base.errors import ClusterError, UsageError
from unisono.store import limits
from unisono.store.wire import import_rows
from unisono.store.wire.calls import DumpPage, JobHolder, JobRecord, JobState
from unisono.store.wire.export_frame import FrameChecker
from unisono.store.wire.import_rows import Count, JobImport, KeyImport, Number, Time
from unisono.store.wire.json_values import JSON_BYTES_MAX, add_tags, from_json
from unisono.store.wire.keys import (
    EXCLUSIVE_TTL,
    StoredKey,
    decode_key,
    decode_key_for_display,
    encode_key,
    validate_key,
)
from unisono.store.wire.messages import NAME_BYTES_MAX
from unisono.store.wire.plain_values import describe_excess, encode, encode_value
from unisono.store.wire.values import decode_value

_encode: Final = json.JSONEncoder(ensure_ascii=False, check_circular=False).encode


# -- Writing ---------------------------------------------------------------------------------------


def format_page(name: str, kind: str, page: DumpPage, as_of: float | None) -> bytes:
    """Return the lines for a page. Raises UsageError if the page has a malformed value.

    `as_of` is when the remaining times were measured, in seconds since the epoch, if that is known.
    """
    head = {"object": name, "type": kind}
    describe = _DESCRIBERS[kind]
    records = []
    for row in page.rows:
        try:
            records.append(record := head | describe(*row))
        except UsageError as error:
            place = describe_row(name, kind, row[0], is_job_id=kind == "Queue")
            raise UsageError(f"{place}: {error}") from None
        if as_of is not None and ("ttl" in record or "delay" in record) and _may_age(record):
            record["as_of"] = round(as_of, 3)
    # The limits come last, because an object can exceed those that have been lowered.
    if page.following is None and page.limits:
        records.append(head | {"limits": page.limits})
    # Only a lone surrogate needs this handler, which writes JSON's own escape for it.
    return "".join([f"{_encode(each)}\n" for each in records]).encode(errors="backslashreplace")


def _may_age(record: dict[str, object]) -> bool:
    """Return False for a key that excludes others, since no wall clock may end that early."""
    return "lease" not in record and "exclusive" not in record


def describe_row(name: str, kind: str, key: Any, *, is_job_id: bool = False) -> str:
    """Return the words for a row with a stored key."""
    if kind == "Counter" or key is None:
        return f"{kind} {name!r}"
    row = f"job {key}" if is_job_id else f"key {decode_key_for_display(key)!r:.500}"
    return f"{row} of {kind} {name!r}"


def _describe_key(
    key: StoredKey, value: bytes, ttl: float | None, lease: int, is_exclusive: bool = False
) -> dict[str, object]:
    record = {"key": add_tags(decode_key(key)), "value": add_tags(decode_value(value))}
    if ttl is not None:
        record["ttl"] = ceil(ttl * 1000) / 1000
    if lease:
        record["lease"] = lease
    if is_exclusive:
        record["exclusive"] = True
    return record


def _describe_job(*fields: Any) -> dict[str, object]:
    job = JobRecord(*fields)
    record = {"id": job.id, "state": job.state, "value": add_tags(decode_value(job.value))}
    record |= {"attempts": job.attempts, "backoff": job.backoff_ms / 1000}
    if job.key is not None:
        record["key"] = add_tags(decode_key(job.key))
    if job.idempotency_key:
        record["idempotency_key"] = str(UUID(bytes=job.idempotency_key))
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
Instant: TypeAlias = Annotated[float, Meta(ge=0, le=2**37)]


class _Line(Struct, forbid_unknown_fields=True, tag_field="type", gc=False):
    object: Annotated[str, Meta(min_length=1, max_length=NAME_BYTES_MAX)]


class _Key(_Line, tag="Dict"):
    key: Any
    value: Any
    ttl: Seconds | None = None
    as_of: Instant | None = None
    lease: int | None = None
    exclusive: bool = False

    def to_row(self) -> KeyImport:
        validate_key(key := encode_key(self.key))
        ttl_ms = None if self.ttl is None else ceil(self.ttl * 1000)
        if ttl_ms is not None and (self.exclusive or self.lease):
            ttl_ms += EXCLUSIVE_TTL
            self.as_of = None
        return KeyImport(key, _encode_beside(key, self.value), ttl_ms)


def _encode_beside(key: StoredKey | None, value: object) -> bytes:
    """Encode a value, which must fit into one request together with its key."""
    data = encode_value(value)
    room = limits.OPERATION_BYTES_MAX - len(data)
    if room < 2 * limits.KEY_BYTES_MAX and room < len(encode(key)):
        raise describe_excess()
    return data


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
    idempotency_key: UUID | None = None
    delay: Seconds = 0
    as_of: Instant | None = None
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
            _encode_beside(key, self.value),
            self.id,
            is_dead,
            round(self.delay * 1000),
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
            idempotency_key=self.idempotency_key.bytes if self.idempotency_key else b"",
        )


class _DictLimits(Struct, forbid_unknown_fields=True, omit_defaults=True):
    keys_max: Number | None = None
    bytes_max: Number | None = None
    evict: bool = False


class _QueueLimits(Struct, forbid_unknown_fields=True, omit_defaults=True):
    jobs_max: Number | None = None
    bytes_max: Number | None = None
    retention: Annotated[float, Meta(ge=0.001, le=limits.TTL_SECONDS_MAX)] | None = None


class _DictSettings(_Line, tag="Dict"):
    limits: _DictLimits


class _QueueSettings(_Line, tag="Queue"):
    limits: _QueueLimits


_Data: TypeAlias = _Key | _Element | _Total | _JobLine
_Settings: TypeAlias = _DictSettings | _QueueSettings
Kind: TypeAlias = Literal["Dict", "Set", "Counter", "Queue"]
ImportRow: TypeAlias = KeyImport | JobImport | tuple[StoredKey | int]


class ObjectLimits(TypedDict, total=False):
    """The arguments of `set_limits`, for a `Dict` or a `Queue`."""

    keys_max: int
    jobs_max: int
    bytes_max: int
    evict: bool
    retention: float


class ExportRecord(NamedTuple):
    """A line with data."""

    line: int
    name: str
    kind: Kind
    content: ImportRow | ObjectLimits
    as_of: float | None
    """When its TTL or delay was measured, if the time since then counts."""


def read_records(lines: Iterable[str]) -> Iterator[ExportRecord]:
    """Yield the contents of an export. Raises UsageError, which names the line."""
    kinds: dict[str, object] = {}
    frame = FrameChecker()
    number = 0
    try:
        for number, raw in enumerate(lines, 1):
            if not (line := _trim(raw)) or not frame.add(line, fields := _parse(line)):
                continue
            record = convert(fields, _Settings if "limits" in fields else _Data, strict=False)
            name = record.object
            kind = cast("Kind", fields["type"])
            if name not in kinds:
                _check_name(name)
            if kinds.setdefault(name, kind) != kind:
                raise UsageError(f"an earlier line has {name!r} as a {kinds[name]}, not a {kind}")
            content = to_builtins(record.limits) if "limits" in fields else record.to_row()
            if content is not None:
                yield ExportRecord(number, name, kind, content, getattr(record, "as_of", None))
        frame.finish()
    except (ValueError, ValidationError, UsageError, ClusterError) as error:
        raise UsageError(f"line {number}: {error}") from None
    if not (frame.first_lines or kinds):
        raise UsageError("the file has no records: check that the export has succeeded")


def _check_name(name: str) -> None:
    if (size := len(name.encode())) > NAME_BYTES_MAX:
        raise UsageError(f"the object's name has {size} bytes (maximum {NAME_BYTES_MAX})")


def _trim(line: str) -> str:
    if len(line) > JSON_BYTES_MAX:
        raise UsageError(f"the line is too long (maximum {JSON_BYTES_MAX} characters)")
    return line.lstrip("\N{BYTE ORDER MARK}").strip()  # a file that was appended has one too


def _parse(line: str) -> dict[str, object]:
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
