"""Completes the conditional writes of a `Dict` with the fields that its type does not know.

The value that a write replaces is fetched only if this handle has not seen that it has none.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeVar

from unisono._base.errors import UsageError
from unisono.store.client.aio.primitives import IS_BLOCKING, Call
from unisono.store.client.key_buffer import KeyBuffer
from unisono.store.client.recent_reads import RECENT_READS
from unisono.store.client.unknown_fields import Draft, Scoped, describe_stored
from unisono.store.wire.calls import DictCalls, KeyChanges, KeyRow, from_wire
from unisono.store.wire.keys import HEADER, HEADER_BYTES, StoredKey
from unisono.store.wire.value_parts import Part

if TYPE_CHECKING:
    from unisono.store.client.aio.session import Session
    from unisono.store.client.decoder import Decoder
    from unisono.store.wire.values import Codec

A = TypeVar("A")
R = TypeVar("R")


class _Items(Protocol):
    """What this module needs of a `Dict`, whose own module imports it."""

    _session: Session
    _name: str
    _values: Codec
    _decoder: Decoder


def for_caller(items: _Items, convert: Callable[[A], R]) -> Callable[[A], R]:
    """Have the calling task count as the reader of an answer, which asyncio decodes elsewhere."""
    if IS_BLOCKING or not items._values.has_records:
        return convert
    context = RECENT_READS.open_call()
    return lambda answer: context.run(convert, answer)


def write_back(
    items: _Items,
    required: Mapping[StoredKey, int],
    values: Mapping[StoredKey, object],
    puts: dict[StoredKey, bytes],
    send: Callable[[], Call[R]],
) -> Call[R]:
    """Complete the `puts` that encode `values`, and then call `send`."""
    waiting = {}
    for key, value in values.items():
        draft = Draft(items._values, value, puts[key])
        if _needs_stored(items, key, required.get(key), draft):
            waiting[key] = draft
        else:
            is_creation = required.get(key) == 0 and items._values.has_records
            scope = RECENT_READS.list_held() if is_creation and RECENT_READS.reads else ()
            puts[key] = draft.complete(None, scope, is_job=False)
    return _fetch_and_send(items, required, waiting, puts, send) if waiting else send()


def _needs_stored(items: _Items, key: StoredKey, revision: int | None, draft: Draft) -> bool:
    if not (revision and items._values.has_records):
        return False
    return draft.has_origins or not items._decoder.knows_all_fields(key, revision)


async def _fetch_and_send(
    items: _Items,
    required: Mapping[StoredKey, int],
    drafts: Mapping[StoredKey, Draft],
    puts: dict[StoredKey, bytes],
    send: Callable[[], Call[R]],
) -> R:
    for key, draft in drafts.items():
        await _fetch_and_complete(items, key, required[key], draft, puts)
    return await send()


async def _fetch_and_complete(
    items: _Items, key: StoredKey, revision: int, draft: Draft, puts: dict[StoredKey, bytes]
) -> None:
    answer = await items._session.read(DictCalls.entry, items._name, (key,))
    if answer is None:
        return
    record = from_wire(KeyRow, answer).record
    if HEADER.unpack_from(record)[0] == revision:  # or else the write fails
        stored = describe_stored(items._values, record[HEADER_BYTES:])
        puts[key] = draft.complete(stored, is_job=False)


class _Seen(NamedTuple):
    """A value that a transaction has read."""

    record: bytes
    items: _Items
    parts: Part | None
    """They are there only if it has unknown fields."""


class _Blind(NamedTuple):
    """A write of a key that the transaction has not read, but may require before it ends."""

    items: _Items
    changes: KeyChanges
    draft: Draft
    data: bytes


class WriteBacks:
    """The records that one transaction reads and writes."""

    def __init__(self) -> None:
        self._seen: dict[tuple[str, StoredKey], _Seen] = {}
        self._blind: dict[tuple[str, StoredKey], _Blind] = {}
        self._deleted: set[tuple[str, StoredKey]] = set()
        self._scope: list[Part] = []

    def note_read(self, items: _Items, row: KeyRow, value: object) -> None:
        """Remember what a key has held."""
        parts = RECENT_READS.find(value) if items._values.has_records else None
        self._seen[items._name, row.key] = _Seen(row.record, items, parts)
        if parts is not None:
            self._scope.append(parts)

    def complete(
        self, items: _Items, changes: KeyChanges, key: StoredKey, value: object, data: bytes
    ) -> bytes:
        """Return what to put for `value`, which `data` encodes. Raises UsageError."""
        if not (items._values.has_records or RECENT_READS.reads):
            return data
        place = items._name, key
        if key in changes.deletes:  # that is how a program removes fields on purpose
            self._deleted.add(place)
        self._blind.pop(place, None)
        if place in self._deleted:
            return data
        draft = Draft(items._values, value, data)
        if (seen := self._seen.get(place)) is None:
            with suppress(UsageError):  # until then, only the transaction's own reads see it
                data = draft.complete(None, is_job=False)
            self._blind[place] = _Blind(items, changes, draft, data)
            return data
        stored = seen.parts if seen.items is items else None
        if stored is None and (draft.has_origins or seen.items is not items):
            stored = describe_stored(items._values, seen.record[HEADER_BYTES:])
        return draft.complete(stored, is_job=False)

    def pass_on(self, value: R) -> R:
        """Return what to give `JobCodec.encode` for the value of a new job."""
        scoped: Any = Scoped(value, self._scope) if self._scope else value
        return scoped  # type: ignore[no-any-return]  # the codec unwraps it

    async def finish(self, buffers: Mapping[bytes, KeyBuffer]) -> None:
        """Complete the puts of the keys that have not been read. Raises UsageError."""
        deleted = [
            seen.parts
            for (name, key), seen in self._seen.items()
            if seen.parts and key in buffers[name.encode()].changes.deletes
        ]
        scope = [*self._scope, *RECENT_READS.list_held()] if RECENT_READS.reads else self._scope
        for (_, key), (items, changes, draft, data) in self._blind.items():
            if changes.puts.get(key) is not data:  # it has been deleted or incremented since
                continue
            if _needs_stored(items, key, revision := changes.required.get(key, 0), draft):
                await _fetch_and_complete(items, key, revision, draft, changes.puts)
            elif items._values.has_records:
                changes.puts[key] = draft.complete(None, scope, deleted, is_job=False)
            else:
                changes.puts[key] = draft.complete(None, is_job=False)
