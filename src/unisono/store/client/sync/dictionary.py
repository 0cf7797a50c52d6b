# Generated from ../aio/dictionary.py by tools/generate_blocking.py.
"""`Dict`, its iterators and its local mirror.

A `Dict` holds no data: its methods encode their arguments and send them to a member.

`Scan` and `KeyWatch` iterate over keys and their changes. Each is only a position that it sends
with every request, so any member can continue it. A reply is dropped if a concurrent call has moved
the position in the meantime.

`DictMirror` builds a local copy from a scan and a watch. A reply that reaches the end of the
history proves that the copy is at least as recent as the moment at which the request was sent. The
age of the copy is therefore measured on the local clock alone.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, ItemsView, Iterable, Iterator, Mapping, ValuesView
from contextlib import suppress
from datetime import timedelta
from math import ceil, inf
from types import EllipsisType
from typing import TYPE_CHECKING, Final, Generic, Self, TypeVar, Unpack, overload

from msgspec.structs import replace

from unisono._base.durations import to_seconds
from unisono._base.errors import (
    ClusterError,
    CommitUnknown,
    Compacted,
    InvalidValue,
    Unavailable,
    UnisonoError,
    UsageError,
)
from unisono._base.text import show_value
from unisono._os import forks
from unisono.store.client import fences
from unisono.store.client.cursors import Cursors
from unisono.store.client.decoder import Decoder
from unisono.store.client.entries import AnyLease, Entry, KeyEvent, Put
from unisono.store.client.fences import current_deadline
from unisono.store.client.remote.requests import WriteDestination, encode_name
from unisono.store.client.stopping import StopFlag, Stopped, check_stop
from unisono.store.client.sync.primitives import IS_BLOCKING, defer, sleep, spawn
from unisono.store.client.sync.write_backs import for_caller, write_back
from unisono.store.limits import (
    KEY_PAGE_BYTES,
    KEYS_PER_COMMAND_MAX,
    OPERATION_BYTES_MAX,
    TTL_SECONDS_MAX,
    VALUES_IN_FLIGHT_MAX,
    VALUES_PER_BATCH_MAX,
)
from unisono.store.wire.calls import (
    BEGIN_DELETION,
    PUT_VALUE,
    A,
    CommandType,
    Deleted,
    DictCalls,
    EventPage,
    Expiry,
    KeyChanges,
    KeyRow,
    QueryType,
    R,
    RawEvent,
    ScanPage,
    Wire,
    from_wire,
)
from unisono.store.wire.keys import (
    EXCLUSIVE_TTL,
    HEADER,
    HEADER_BYTES,
    NO_EXPIRY,
    SESSION_LEASE,
    ExclusiveTtl,
    OneKey,
    Selection,
    StoredKey,
    check_key_count,
    check_prefix,
    measure_key,
    validate_key,
    validate_number,
)
from unisono.store.wire.plain_values import describe_excess
from unisono.store.wire.transactions import count_distinct
from unisono.store.wire.values import Codec, K, V, create_codecs

if TYPE_CHECKING:
    from unisono.store.client.sync.session import Session, WaitOptions

T = TypeVar("T")
POLLS_PER_STALENESS: Final = 5
"""An idle mirror is up to two polls old. The rest of `max_staleness` is left for a failover."""
MIRROR_POLL_SECONDS_MAX: Final = 5.0
REFRESHES_MAX: Final = 3
"""More would not help if a round trip itself takes most of `max_staleness`."""
MIRROR_RETRY_SECONDS: Final = 0.05
TOKENS_REMEMBERED_MAX: Final = 4_096


class Dict(Generic[K, V]):
    """A replicated dictionary with expiry, revisions, transactions and watches.

    Get one from `Cluster.open`. It is empty until the first write creates it. A member answers
    every read, and reads and writes are linearizable. Values are returned as copies.

    Keys may be None, bool, int, float, str, bytes, UUIDs, dates or tuples of these. A whole float
    is stored as an int and an aware datetime in UTC, but `True` and `1` are different keys. Values
    may be any plain value, or of a type that the process declares, as in `Dict[str, Session]`.

    Every change has a revision, which is higher than all earlier ones. Revisions are large numbers,
    and may jump.

    Any call raises `Unavailable` if it runs out of time without an effect, and `UsageError` if an
    argument or a stored value does not fit. A write also raises `CommitUnknown` if it may have been
    applied, `LeaseLost` if an enclosing lock has moved, and `QuotaExceeded` if it would exceed
    `set_limits` or the cluster's memory quota.

    Example:
        >>> stock = cluster.open("stock", blocking.Dict[str, int])
        >>> first = stock.set("apples", 3, ttl=3600)
        >>> second = stock.set("apples", 2, if_revision=first)
        >>> stock.get("apples"), second > first
        (2, True)
    """

    def __init__(
        self, session: Session, name: str, type_arguments: tuple[object, ...] = ()
    ) -> None:
        self._session = session
        self._name = name
        self._destination = WriteDestination(DictCalls.kind, encode_name(name))
        self._keys, self._values = create_codecs(type_arguments, 2)
        self._decoder = Decoder(DictCalls.kind, name, self._keys, self._values)

    def __repr__(self) -> str:
        return f"<Dict {self._name!r}>"

    # -- reading -----------------------------------------------------------------------------------

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get(self, key: K, default: T) -> V | T: ...
    def get(self, key: K, default: T | None = None) -> V | T | None:
        """Return the value of `key`, or `default` if it is missing."""
        convert = self._decode_or(stored := self._keys.encode_key(key), default)
        return self._session.read(DictCalls.get, self._destination.name, (stored,), convert)

    def entry(self, key: K) -> Entry[K, V] | None:
        """Return the value, revisions and expiry of `key`, or None if it is missing."""
        arguments = (self._keys.encode_key(key),)
        convert = for_caller(self, self._read_any_entry)
        return self._session.read(DictCalls.entry, self._name, arguments, convert)

    def contains(self, key: K) -> bool:
        """Return True if `key` exists."""
        arguments = (self._keys.encode_key(key),)
        return self._session.read(DictCalls.contains, self._destination.name, arguments)

    def get_many(self, keys: Iterable[K]) -> dict[K, V]:
        """Return those of `keys` that exist, with their values.

        Up to 10,000 keys are read at one revision, if neither they nor their values exceed 256 KiB
        in total. A larger call takes several reads.
        """
        wanted = [(key, self._keys.encode_key(key)) for key in _check_collection("keys", keys)]
        stored = [*{each: None for _, each in wanted}]  # a repeated key is fetched once
        found: dict[StoredKey, V] = {}

        def decode(each: StoredKey, data: bytes | None) -> None:
            if data is not None:
                found[each] = self._decoder.value(each, data)

        self._read_pages(DictCalls.get_many, stored, decode)
        return {key: found[each] for key, each in wanted if each in found}

    def _read_pages(
        self,
        query: QueryType[tuple[list[StoredKey]], list[R]],
        keys: list[StoredKey],
        on_row: Callable[[StoredKey, R], None],
    ) -> None:
        """Ask for twice what the last page held. Resending all other keys would be quadratic."""
        done, count = 0, KEYS_PER_COMMAND_MAX
        while done < len(keys):
            wanted = _take_page(keys[done : done + count])
            rows = self._session.read(query, self._destination.name, (wanted,))
            for key, row in zip(wanted, rows, strict=False):
                on_row(key, row)
            done, count = done + len(rows), min(2 * len(rows), KEYS_PER_COMMAND_MAX)

    def count(self, prefix: str = "") -> int:
        """Return the number of keys that start with `prefix`."""
        return self._session.read(DictCalls.count, self._name, (check_prefix(prefix),))

    def revision(self) -> int:
        """Return the revision of the last change, or 1 if there has been none.

        Once the store has removed empty dictionaries, it can rise without a change of this one.
        """
        return self._session.read(DictCalls.revision, self._name, ())

    def items(self, prefix: str = "") -> Scan[tuple[K, V]]:
        """Return an iterator over the keys that start with `prefix` and their values, in order.

        The empty prefix also matches keys that are not strings, which come last. See `Scan` for
        the effect of concurrent writes.
        """
        return Scan(
            self._session, DictCalls.scan, self._name, check_prefix(prefix), self._make_item
        )

    def entries(self, prefix: str = "") -> Scan[Entry[K, V]]:
        """Return an iterator with an `Entry` for each key that `items` selects for `prefix`."""
        return Scan(
            self._session, DictCalls.scan, self._name, check_prefix(prefix), self._read_entry
        )

    def watch(
        self,
        prefix: str = "",
        *,
        key: K | EllipsisType = ...,
        after: int | str | KeyEvent[K, V] | None = None,
        stop: StopFlag | None = None,
    ) -> KeyWatch[KeyEvent[K, V]]:
        """Return an iterator over the changes of one key, or of those that start with `prefix`.

        It yields every change once and in order, also across reconnections and failovers, or else
        raises `Compacted`. It waits without a deadline.

        Args:
            prefix: Selects the same keys as in `items`.
            key: Selects only this key instead. It may have any type, and None is a key too. Below
                format level 5, reading from the watch raises `UsageError`.
            after: The last event that the caller has seen, or its `cursor` from any process, or a
                revision all of whose changes it has seen. By default, the watch starts between the
                earlier and the later writes of this connection. The blocking call waits for that;
                with asyncio, awaiting the watch does.
            stop: An event that ends the iteration, or the wait for the start, within 0.1 seconds.
                Once the watch has started, no change is lost: `poll` and `revision` still work.

        Raises:
            UsageError: If `after` is an event or a cursor of another dictionary.
        """
        keys: Selection = check_prefix(prefix)
        if key is not ...:
            if prefix:
                raise UsageError(
                    f"a watch takes a prefix or a key, got {prefix!r} and {show_value(key)}"
                )
            keys = OneKey(self._keys.encode_key(key))
            validate_key(keys.key)
        watch = KeyWatch(self._session, self._name, keys, after, self._make_event)
        watch._stop = check_stop(stop)
        if IS_BLOCKING:
            with suppress(Stopped):
                _ = watch._start(stop=stop)
        return watch

    def mirror(self, *, max_staleness: float | timedelta = 5.0) -> DictMirror[K, V]:
        """Download the dictionary, and return a local copy that follows it until it is closed.

        Args:
            max_staleness: The seconds by which the copy may lag before its reads raise
                `Unavailable`. With `math.inf`, they never do.
        """
        mirror: DictMirror[K, V]
        mirror = DictMirror(
            self._session, self._name, self._keys, self._decoder, to_seconds(max_staleness)
        )
        mirror._start()
        return mirror

    # -- writing -----------------------------------------------------------------------------------

    @overload
    def set(
        self,
        key: K,
        value: V,
        *,
        ttl: float | timedelta | None = None,
        lease: AnyLease | int | None = None,
        ephemeral: bool = False,
        if_revision: None = None,
    ) -> int: ...
    @overload
    def set(
        self,
        key: K,
        value: V,
        *,
        ttl: float | timedelta | None = None,
        lease: AnyLease | int | None = None,
        ephemeral: bool = False,
        if_revision: int | None,
    ) -> int | None: ...
    def set(  # the options are keywords
        self,
        key: K,
        value: V,
        *,
        ttl: float | timedelta | None = None,
        lease: AnyLease | int | None = None,
        ephemeral: bool = False,
        if_revision: int | None = None,
    ) -> int | None:
        """Set `key` to `value`. An existing key keeps its expiry, unless the call gives a new one.

        Args:
            key: The key.
            value: The value.
            ttl: The seconds after which the key expires, or `math.inf` for never.
            lease: A `Lease` or its ID. The key expires with it. A lease can have 2,000 keys in
                each dictionary.
            ephemeral: Whether the key expires with the lease of this connection, which is renewed
                from now on.
            if_revision: The `Entry.revision` that the key must have, or 0 if it must be missing.
                The write then keeps the stored fields that the declared type does not know. If it
                has to read the key for that, later calls may overtake it until it has returned.

        Returns:
            The key's new revision, which is never 0, or None if `if_revision` did not match.

        Raises:
            LeaseLost: If `lease` has ended.
            UsageError: If it is unclear to which parts of `value` the unknown fields belong.
        """
        try:
            pair = self._keys.encode_new_key(key), self._values.encode(value)
        except ClusterError as error:
            return self._session.refuse(self._destination, DictCalls.put, error)
        if ttl is None and lease is None and if_revision is None and not ephemeral:
            return self._session.write(self._destination, PUT_VALUE, pair)
        ttl_ms, number = self._encode_expiry(ttl, lease, ephemeral=ephemeral)
        options = ttl_ms, number, _check_revision(if_revision)
        to = self._choose_destination(keeps_lease=number == SESSION_LEASE)
        if if_revision is None or not self._values.has_records:
            return self._session.write(to, DictCalls.put, (*pair, *options))
        stored, data = pair
        puts = {stored: data}

        def note(revision: int | None) -> int | None:
            if revision and puts[stored] is data:  # the next write of a chain needs no read
                self._decoder.note_all_fields_known(stored, revision)
            return revision

        def send() -> int | None:
            return self._session.write(to, DictCalls.put, (stored, puts[stored], *options), note)

        return write_back(self, {stored: if_revision}, {stored: value}, puts, send)

    def update(self, items: Mapping[K, V]) -> None:
        """Atomically set all the keys and values in `items`, of which there may be 10,000."""
        if isinstance(items, Mapping):  # before it is copied
            check_key_count(len(items))
        check_key_count(len(items := dict(items)))
        call: None
        try:
            puts = self._encode_puts(items.items())
        except ClusterError as error:
            call = self._session.refuse(self._destination, DictCalls.update, error)
        else:
            call = self._session.write(self._destination, DictCalls.update, (puts,))
        return call

    def transaction(
        self,
        *,
        require: Mapping[K, int] | None = None,
        put: Mapping[K, V | Put[V]] | None = None,
        delete: Iterable[K] = (),
        expire: Mapping[K, float] | None = None,
    ) -> int | None:
        """Atomically check revisions, and write and delete keys. It may name 10,000 keys.

        This is the short form of `Cluster.transaction`, for one dictionary.

        Args:
            require: The `Entry.revision` that each of these keys must have, or 0 if it must be
                missing. Those that are put keep their unknown fields, as in `set`.
            put: The keys to set, with their values. Wrap a value in `Put` to change its expiry,
                for up to 2,000 keys.
            delete: The keys to remove if they exist. They must not be in `put`.
            expire: New TTLs for keys that exist, as in `expire`. They count towards the 2,000.

        Returns:
            The revision of the dictionary after the transaction, or None if a requirement was not
            met. A revision is never 0, so the result is true exactly if the transaction succeeded.

        Raises:
            LeaseLost: If one of the leases has ended.
        """
        try:
            changes = self._encode_changes(require, put, delete, expire)
        except ClusterError as error:
            return self._session.refuse(self._destination, DictCalls.transaction, error)
        to = self._choose_destination(keeps_lease=has_ephemeral_keys(changes))
        if not (require and put and self._values.has_records):
            return self._session.write(to, DictCalls.transaction, changes)
        values = {
            stored: each.value if isinstance(each, Put) else each
            for key, each in put.items()
            if (stored := self._keys.encode_key(key)) in changes.required
        }

        def send() -> int | None:
            return self._session.write(to, DictCalls.transaction, changes)

        return write_back(self, changes.required, values, changes.puts, send)

    def _encode_changes(
        self,
        require: Mapping[K, int] | None = None,
        put: Mapping[K, V | Put[V]] | None = None,
        delete: Iterable[K] = (),
        expire: Mapping[K, float | timedelta] | None = None,
    ) -> KeyChanges:
        encode_key, put = self._keys.encode_key, put or {}
        check_key_count(max(len(require or ()), len(put)), len(expire or ()))
        required = {encode_key(key): each for key, each in (require or {}).items()}
        for revision in required.values():
            validate_number("revision", revision, 0)
        expiries: dict[StoredKey, Expiry]
        expiries = {encode_key(x): [_encode_ttl(ttl), None] for x, ttl in (expire or {}).items()}
        puts = self._encode_puts(
            (key, each.value if isinstance(each, Put) else each) for key, each in put.items()
        )
        for key, each in put.items():
            if isinstance(each, Put):
                _, ttl, lease, ephemeral = each
                if ttl is not None or lease is not None or ephemeral:
                    expiry = self._encode_expiry(ttl, lease, ephemeral=ephemeral)
                    expiries[self._keys.encode_new_key(key)] = expiry
        deletes: dict[StoredKey, None] = {}
        for key in _check_collection("delete", delete):
            deletes[encode_key(key)] = None
            if len(deletes) > KEYS_PER_COMMAND_MAX:
                break
        check_key_count(count_distinct(required, puts, deletes), len(expiries))
        return KeyChanges(required, puts, expiries, deletes)

    def increment(
        self, key: K, amount: int = 1, *, ttl: float | timedelta | None = None, create: bool = True
    ) -> int:
        """Atomically add to the value of `key`, and return the sum.

        Args:
            key: The key.
            amount: A signed 64-bit integer.
            ttl: The seconds after which the key expires if this call creates it. An existing key
                keeps its expiry.
            create: Whether a missing key is created, as if its value had been 0.

        Raises:
            KeyError: If the key is missing and `create` is False.
            UsageError: If its value is not an int, or the declared type has constraints, which the
                members cannot check.
        """

        def convert(total: int | None) -> int:
            if total is None:
                raise KeyError(key)
            return total

        stored, ttl_ms = self._encode_increment(key, ttl)
        arguments = stored, amount, ttl_ms, bool(create)
        return self._session.write(self._destination, DictCalls.increment, arguments, convert)

    def _encode_increment(self, key: K, ttl: object) -> tuple[StoredKey, int | None]:
        if self._values.is_constrained():
            raise UsageError(
                "increment cannot check the constraints of the declared type: use `entry` and "
                "`set(if_revision=...)`, or declare a plain int"
            )
        return self._keys.encode_new_key(key), None if ttl is None else _encode_ttl(ttl)

    def expire(self, key: K, ttl: float | timedelta) -> bool:
        """Make `key` expire `ttl` seconds from now, or never if that is `math.inf`.

        This replaces the key's TTL or lease, and does not change its revision.

        Returns:
            False if the key is missing.
        """
        arguments = self._keys.encode_key(key), _encode_ttl(ttl)
        return self._session.write(self._destination, DictCalls.expire, arguments)

    # -- deleting ----------------------------------------------------------------------------------

    def delete(self, key: K, *, if_revision: int | None = None) -> bool:
        """Remove `key`, and return True if that has happened.

        Args:
            key: The key.
            if_revision: If given, the key is removed only if this is its `Entry.revision`.
        """
        arguments = self._keys.encode_key(key), _check_revision(if_revision)
        return self._session.write(self._destination, DictCalls.delete, arguments)

    @overload
    def pop(self, key: K) -> V | None: ...
    @overload
    def pop(self, key: K, default: T) -> V | T: ...
    def pop(self, key: K, default: T | None = None) -> V | T | None:
        """Remove `key` and return its value, or `default` if it is missing.

        If several clients pop the same key concurrently, only one gets the value.

        With a declared value type, the call reads the value first, so that one that does not fit
        raises `UsageError` and stays. Later calls may overtake it until it has returned.
        """
        return (self._pop_checked if self._values.is_typed else self._pop)(key, default)

    def _pop_checked(self, key: K, default: T) -> V | T:
        # Deleting by revision instead would starve on a key that others keep incrementing.
        self.get(key)
        return self._pop(key, default)

    def _pop(self, key: K, default: T) -> V | T:
        convert = self._decode_or(stored := self._keys.encode_key(key), default)
        to = replace(self._destination, batch_max=VALUES_PER_BATCH_MAX, window=VALUES_IN_FLIGHT_MAX)
        return self._session.write(to, DictCalls.pop, (stored,), convert)

    def clear(self) -> int:
        """Atomically remove all keys, and return their number.

        If there are more than 10,000, watches raise `Compacted`.
        """
        return self._session.write(self._destination, DictCalls.clear, ())

    def delete_prefix(self, prefix: str) -> int:
        """Remove the keys that start with `prefix`, and return their number.

        Up to 2,000 keys are removed atomically. More take several revisions, and keys that are
        written in the meantime remain. So do the remaining keys if the call fails or is cancelled.
        The empty prefix is the same as `clear`.
        """
        if not check_prefix(prefix):
            return self.clear()
        first = self._session.command(BEGIN_DELETION, self._name, (prefix,), alone=True)
        return defer(self._finish_deletion, first, prefix)

    def _finish_deletion(self, first: Wire[Deleted], prefix: str) -> int:
        deleted = from_wire(Deleted, first)
        total = deleted.key_count
        while deleted.next_step is not None:
            answer = self._continue(DictCalls.delete_prefix, (prefix, *deleted.next_step))
            deleted = from_wire(Deleted, answer)
            total += deleted.key_count
        return total

    def set_limits(
        self, *, keys_max: int | None = None, bytes_max: int | None = None, evict: bool = False
    ) -> None:
        """Limit the size of the dictionary, for all processes. This replaces any earlier limits.

        Args:
            keys_max: The maximum number of keys, or None for no limit.
            bytes_max: The maximum total size of the keys and their encoded values, plus 104 bytes
                for each, or None for no limit.
            evict: Whether to make room by deleting keys, starting now with those that were least
                recently written or given a TTL. Keys on a lease then neither count nor are evicted.
                Otherwise, a write that would exceed a limit raises `QuotaExceeded`.
        """
        limits = keys_max, bytes_max, evict
        first = self._session.write(self._destination, DictCalls.set_limits, limits)
        return defer(self._finish_eviction, first)

    def _finish_eviction(self, first: bool) -> None:
        is_done = first
        while not is_done:
            is_done = self._continue(DictCalls.evict, ())

    def _continue(self, command: CommandType[A, R], arguments: A) -> R:
        try:
            return self._session.command(command, self._name, arguments, alone=True)
        except Unavailable as error:
            raise CommitUnknown(f"only some of the keys have been removed: {error}") from error

    # -- for adapters ------------------------------------------------------------------------------

    def _get_aging(self, keys: list[K]) -> tuple[dict[K, V], list[K]]:
        """Return the result of `get_many`, and the keys that need `_use` to avoid eviction."""
        wanted, found, aging = {self._keys.encode_key(key): key for key in keys}, {}, []

        def decode(stored: StoredKey, row: tuple[bytes | None, bool]) -> None:
            if row[0]:
                found[wanted[stored]] = self._decoder.value(stored, row[0])
                if row[1]:
                    aging.append(wanted[stored])

        self._read_pages(DictCalls.get_aging, [*wanted], decode)
        return found, aging

    def _either_contains(self, key: K, other: Dict[K, V]) -> bool:
        """Return True if this dictionary or `other` has `key`."""
        arguments = self._keys.encode_key(key), other._destination.name
        return self._session.read(DictCalls.either_contains, self._destination.name, arguments)

    def _amend(
        self, values: Mapping[str, V | None], ttl: float | None, exists: bool | None = None
    ) -> int | None:
        """Send `DictState.amend_many`, or `amend` for one key. None stands for no new value."""
        write, encode_key, encode = self._session.write, self._keys.encode_key, self._values.encode
        ttl_ms = None if ttl is None else _encode_ttl(ttl)
        data: dict[StoredKey, bytes | None]
        data = {encode_key(x): None if y is None else encode(y) for x, y in values.items()}
        if len(data) != 1:
            return write(self._destination, DictCalls.amend_many, (data, ttl_ms))
        return write(self._destination, DictCalls.amend, (*data.popitem(), ttl_ms, exists))

    def _use(self, keys: Iterable[K]) -> None:
        """Make `keys` the last to be evicted."""
        stored = dict.fromkeys(map(self._keys.encode_key, keys))
        self._session.write(self._destination, DictCalls.use, (stored,))

    def _list_strings(self, prefix: str) -> list[str]:
        """Return the keys that are strings and start with `prefix`, without reading any value."""
        keys: list[str] = []
        start: StoredKey | None = ""
        while type(start) is str:
            page, start = self._session.read(DictCalls.scan_keys, self._name, (prefix, start))
            keys += [key for key in page if type(key) is str]
        return keys

    def _wait_for_key(
        self, key: str, seconds: float
    ) -> tuple[list[KeyEvent[K, V]], KeyWatch[KeyEvent[K, V]]]:
        """Return the first events of a watch that begins with a key's value, and that watch.

        If the key is missing, the member waits up to `seconds`, which saves a second request.
        """
        session, wait_ms = self._session, ceil(min(seconds, MIRROR_POLL_SECONDS_MAX) * 1000)
        timeout = session.timeout and session.timeout + wait_ms / 1000
        answer = session.read(
            DictCalls.wait_for_key, self._name, (key, wait_ms), waits=True, timeout=timeout
        )
        page = from_wire(EventPage, answer)
        events = [self._make_event(from_wire(RawEvent, each)) for each in page.events]
        return events, self.watch(key, after=page.after)

    # -- arguments and results ---------------------------------------------------------------------

    def _choose_destination(self, *, keeps_lease: bool) -> WriteDestination:
        return replace(self._destination, keeps_lease=True) if keeps_lease else self._destination

    def _encode_puts(self, items: Iterable[tuple[K, V]]) -> dict[StoredKey, bytes]:
        """Stop once they cannot fit, since all keys may have one and the same large value."""
        encode_key, encode = self._keys.encode_new_key, self._values.encode
        puts, room = {}, OPERATION_BYTES_MAX
        for key, value in items:
            puts[stored := encode_key(key)] = data = encode(value)
            if (room := room - len(stored) - len(data)) < 0:
                raise describe_excess()
        return puts

    def _encode_expiry(
        self, ttl: object, lease: AnyLease | int | None, *, ephemeral: bool
    ) -> list[int | None]:
        if (ttl is not None) + (lease is not None) + bool(ephemeral) > 1:
            raise UsageError("a key can have only one of ttl, lease and ephemeral")
        is_own = (
            getattr(lease, "is_session", False)
            and getattr(lease, "_session", None) is self._session
        )
        if ephemeral or is_own:
            return [None, SESSION_LEASE]
        if lease is not None:
            validate_number("the ID of the lease", lease := getattr(lease, "id", lease), 1)
            assert isinstance(lease, int)
        return [None if ttl is None else _encode_ttl(ttl), lease]

    def _decode_or(self, key: StoredKey, default: T) -> Callable[[bytes | None], V | T]:
        decode = self._decoder.value
        return for_caller(self, lambda data: default if data is None else decode(key, data))

    def _make_item(self, answer: Wire[KeyRow]) -> tuple[K, V]:
        row = from_wire(KeyRow, answer)
        return self._decoder.key(row.key), self._decoder.value(row.key, row.record[HEADER_BYTES:])

    def _read_any_entry(self, answer: Wire[KeyRow] | None) -> Entry[K, V] | None:
        return None if answer is None else self._read_entry(answer)

    def _read_entry(self, answer: Wire[KeyRow]) -> Entry[K, V]:
        return self._make_entry(from_wire(KeyRow, answer))

    def _make_entry(self, row: KeyRow) -> Entry[K, V]:
        revision, created, lease = HEADER.unpack_from(row.record)
        key = self._decoder.key(row.key)
        value = self._decoder.value(row.key, row.record[HEADER_BYTES:], revision)
        return Entry(key, value, revision, created, lease or None, row.ttl_seconds)

    def _make_event(self, row: RawEvent, cursor: str = "") -> KeyEvent[K, V]:
        value = None if row.value is None else self._decoder.value(row.key, row.value)
        event: KeyEvent[K, V] = KeyEvent(row.kind, self._decoder.key(row.key), value, row.revision)
        if cursor:
            event._cursor = cursor
        return event


def has_ephemeral_keys(changes: KeyChanges) -> bool:
    """Return True if the connection has to keep its lease after a transaction."""
    return [None, SESSION_LEASE] in changes.expiries.values()


def _take_page(page: list[StoredKey]) -> list[StoredKey]:
    size = 0
    for count, key in enumerate(page[:-1], 1):
        if (size := size + measure_key(key)) > KEY_PAGE_BYTES:
            return page[:count]
    return page


def _check_collection(name: str, keys: Iterable[T]) -> Iterable[T]:
    if isinstance(keys, str | bytes):
        raise UsageError(f"{name} must be a collection of keys: write {name}=[{keys!r}]")
    return keys


def _check_revision(revision: int | None) -> int | None:
    if revision is not None:
        validate_number("if_revision", revision, 0)
    return revision


def _encode_ttl(ttl: object) -> int:
    if (ttl := to_seconds(ttl)) == inf:
        return NO_EXPIRY
    if not isinstance(ttl, int | float) or not 0 <= ttl <= TTL_SECONDS_MAX:
        expected = f"from 0 to {TTL_SECONDS_MAX} seconds, or math.inf"
        raise UsageError(f"ttl must be {expected}, got {show_value(ttl)}")
    return ceil(ttl * 1000) + (EXCLUSIVE_TTL if type(ttl) is ExclusiveTtl else 0)


class Scan(Generic[T]):
    """An iterator that reads a `Dict` or a `Set` in pages of up to 1,000 keys or about 256 KiB.

    Each page is linearizable. A key that exists throughout is neither missed nor repeated, whereas
    one that is created or deleted meanwhile may or may not appear. After `Unavailable`, or
    `InvalidValue` for a value that does not fit, the iteration can continue.

    Attributes:
        revision: The revision of a `Dict` at the first page, or 0 until that has been read. A watch
            that starts after it reports everything that the scan may have missed.

    Example:
        >>> stock = cluster.open("stock", blocking.Dict)
        >>> stock.update({"pears": 1, "apples": 3})
        >>> [item for item in stock.items()]
        [('apples', 3), ('pears', 1)]
    """

    def __init__(
        self,
        session: Session,
        query: QueryType[tuple[str, StoredKey], Wire[ScanPage[R]]],
        name: str,
        prefix: str,
        convert: Callable[[R], T],
    ) -> None:
        self.revision = 0
        self._session = session
        self._target = query, name
        self._prefix = prefix
        self._convert = convert
        self._start: str | bytes | None = ""
        self._ready: deque[R] = deque()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        while not self._ready:
            if (start := self._start) is None:
                raise StopIteration
            answer = self._session.read(*self._target, (self._prefix, start))
            if self._start is start:
                page = from_wire(ScanPage, answer)
                self._start = page.following
                self.revision = self.revision or page.revision
                self._ready += page.rows
        return self._convert(self._ready.popleft())


class KeyWatch(Generic[T]):
    """An iterator over the changes of some keys, as returned by `Dict.watch`.

    It needs no closing. A wait that is cancelled or times out loses nothing. After `InvalidValue`,
    the iteration can continue with the next change.

    Example:
        >>> stock = cluster.open("stock", blocking.Dict)
        >>> events = stock.watch()
        >>> stock.update({"apples": 3})
        >>> [event.key for event in events.poll()]
        ['apples']
    """

    def __init__(
        self,
        session: Session,
        name: str,
        keys: Selection,
        after: int | str | KeyEvent[K, V] | None,
        convert: Callable[[RawEvent, str], T],
    ) -> None:
        self._session = session
        self._name = name
        self._keys = keys
        self._convert = convert
        self._cursors = Cursors(name, keys)
        self._position = None if after is None else self._cursors.read(after)
        self._ready: deque[tuple[RawEvent, str]] = deque()
        self._before_ready = ""
        """The cursor that leads to the first of those events."""
        self._stop: StopFlag | None = None

    # -- reading -----------------------------------------------------------------------------------

    @property
    def revision(self) -> int | None:
        """The last revision whose events have all been yielded, or None before the watch starts.

        Pass it as `after` to resume, also in another process.
        """
        if self._ready:
            event, _cursor = self._ready[0]
            return event.revision - 1
        return None if self._position is None else self._position[0]

    def poll(self) -> list[T]:
        """Return the unread changes that were committed before this call, without waiting for more.

        Raises:
            Compacted: If some of them are no longer in the history.
            Unavailable: If no member answers in time. No change is lost.
            InvalidValue: If a value does not fit its declared type. Only that change is dropped.
        """
        if not self._fetch(waits=False):
            end = self._session.read(DictCalls.revision, self._name, ())
            while (self._start())[0] < end and not self._fetch(waits=False):
                pass
        events: list[T] = []
        for at, (row, cursor) in enumerate(self._ready):
            try:
                events.append(self._convert(row, cursor))
            except InvalidValue as error:
                if not self._cursors.was_reported(cursor):
                    # The caller has not got the earlier events, so its next watch must have them.
                    error.cursor = f"{self._before_ready}~{cursor}" if events else cursor
                    del self._ready[at]
                    raise
        self._ready.clear()
        return events

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        with suppress(Stopped):
            while self._stop is None or not self._stop.is_set():
                if not self._ready:
                    self._fetch(waits=True, stop=self._stop)
                    continue
                row, cursor = self._ready.popleft()
                self._before_ready = cursor
                try:
                    return self._convert(row, cursor)
                except InvalidValue as error:
                    if not self._cursors.was_reported(cursor):
                        error.cursor = cursor
                        raise
        raise StopIteration

    def _start(self, **options: Unpack[WaitOptions]) -> tuple[int, int]:
        if (position := self._position) is None:
            position = self._session.read(DictCalls.revision, self._name, (), **options), 0
        self._position = self._position or position
        return self._position

    def _fetch(self, *, waits: bool, stop: StopFlag | None = None) -> bool:
        """Read a page, and return True if it was the last one."""
        position = self._start(waits=waits, stop=stop)
        read, keys, rest = self._session.read, self._keys, (*position, None if waits else 0)
        answer = (
            read(DictCalls.changes, self._name, (keys, *rest), waits=waits, stop=stop)
            if isinstance(keys, str)
            else read(DictCalls.key_changes, self._name, (keys.key, *rest), waits=waits, stop=stop)
        )
        if self._position is not position:
            return False
        page = from_wire(EventPage, answer)
        self._position = page.after, page.skip
        if not self._ready:
            self._before_ready = self._cursors.format(position)
        events = [from_wire(RawEvent, each) for each in page.events]
        self._ready += self._cursors.add(events, position, page.after)
        return page.is_current


class DictMirror(Mapping[K, V]):
    """A read-only mapping that follows a `Dict` in the background, as returned by `Dict.mirror`.

    Reads are local. Each shows the dictionary at some revision, which need not include the caller's
    own last write. They raise `Unavailable` if that may be older than `max_staleness`. After a
    reconnection, the mirror fetches only the changes that it has missed, if they are still in the
    history. Close it, or use it as a context manager.

    A read inside a lock never predates the grant. A blocking mirror catches up by itself. An
    asyncio one raises `UsageError` until `latest` has been awaited inside that lock.

    Example:
        >>> flags = cluster.open("flags", blocking.Dict[str, bool])
        >>> with flags.mirror(max_staleness=2) as local:
        ...     flags.update({"beta": True})
        ...     print((local.latest())["beta"])
        True
    """

    def __init__(
        self, session: Session, name: str, keys: Codec, decoder: Decoder, max_staleness: float
    ) -> None:
        if type(max_staleness) not in (int, float) or not max_staleness > 0:
            raise UsageError(f"max_staleness must be positive, got {show_value(max_staleness)}")
        self._session = session
        self._name = name
        self._keys, self._decoder = keys, decoder
        self._max_staleness = max_staleness
        self._copy = _Copy()
        self._failure: UnisonoError | None = None
        self._tokens: dict[int, None] = {}
        """The grants after which the copy has caught up."""
        self._process: forks.Process | None = None
        self._is_followed = False

    def __repr__(self) -> str:
        return f"<DictMirror {self._name!r} at revision {self.revision}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop following the dictionary. Reads then raise `UsageError`. This is idempotent."""
        self._failure = UsageError(f"the mirror of {self._name!r} is closed")

    def latest(self) -> Self:
        """Wait until the copy has every change that was committed before this call, and return it.

        Raises:
            Unavailable: If that takes too long.
            UsageError: If the mirror is closed.
        """
        session, began_at = self._session, self._session.now()
        deadline = current_deadline() or began_at + (session.timeout or inf)
        self._require_follower()
        while not self._try_catching_up():
            self._require_follower()
            if session.now() >= deadline:
                raise Unavailable(f"the mirror of {self._name!r} is still catching up")
        self._refresh()
        self._remember_grants()
        return self

    # -- reading -----------------------------------------------------------------------------------

    @property
    def revision(self) -> int:
        """The revision that the copy has reached."""
        return self._copy.revision

    def __getitem__(self, key: K) -> V:
        stored, items = self._keys.encode_key(key), self._read()
        with self._session.mutex:
            data = items.get(stored)
        if data is None:
            raise KeyError(key)
        value: V = self._decoder.value(stored, data)
        return value

    def __len__(self) -> int:
        items = self._read()
        with self._session.mutex:
            return len(items)

    def __iter__(self) -> Iterator[K]:
        return map(self._decoder.key, self._read_all())

    def copy(self) -> dict[K, V]:
        """Return all keys and values at one revision, in no particular order."""
        decode_key, decode = self._decoder.key, self._decoder.value
        return {decode_key(key): decode(key, data) for key, data in self._read_all().items()}

    def items(self) -> ItemsView[K, V]:
        """Return the items of a `copy`."""
        return self.copy().items()

    def values(self) -> ValuesView[V]:
        """Return the values of a `copy`."""
        return self.copy().values()

    def _read_all(self) -> dict[StoredKey, bytes]:
        items = self._read()
        with self._session.mutex:
            return items.copy()

    def _read(self) -> dict[StoredKey, bytes]:
        if self._process is not forks.current() or self._list_new_grants():
            if not IS_BLOCKING:
                raise UsageError(
                    f"the mirror of {self._name!r} may predate the enclosing lock: call its "
                    "latest() inside the lock first"
                )
            _ = self.latest()
        if self._failure is not None or not self._is_followed:
            self._require_follower()
        copy = self._copy
        if (age := self._session.now() - copy.current_at) > self._max_staleness:
            raise Unavailable(
                f"the mirror of {self._name!r} was last known to be current {age:.1f} s ago "
                f"(max_staleness={self._max_staleness:g})"
            )
        return copy.items

    def _list_new_grants(self) -> list[int]:
        own = fences.select(fences.current(), self._session, self._session.cluster_id)
        return [each.token for each in own if each.token not in self._tokens]

    def _remember_grants(self) -> None:
        with self._session.mutex:
            if len(self._tokens) >= TOKENS_REMEMBERED_MAX:
                self._tokens = dict.fromkeys([*self._tokens][TOKENS_REMEMBERED_MAX // 2 :])
            self._tokens |= dict.fromkeys(self._list_new_grants())

    def _raise_if_failed(self) -> None:
        if self._failure is not None:
            raise self._failure.with_traceback(None)

    # -- following ---------------------------------------------------------------------------------

    def _start(self) -> None:
        try:
            self._download()
        except Compacted as error:
            raise Unavailable(f"{self._name!r} changes too fast to be mirrored") from error
        self._refresh()
        self._remember_grants()
        self._require_follower()

    def _require_follower(self) -> None:
        """Start the background work, also in a process that has inherited the mirror."""
        self._raise_if_failed()
        with self._session.mutex:
            previous, self._process = self._process, forks.current()
            was_followed, self._is_followed = self._is_followed, True
        if previous is not self._process or not was_followed:
            spawn(self._follow, "unisono mirror")

    def _follow(self) -> None:
        try:
            self._keep_advancing()
        finally:
            self._is_followed = False  # its event loop may end before the mirror does

    def _keep_advancing(self) -> None:
        wait_ms = ceil(
            min(self._max_staleness / POLLS_PER_STALENESS, MIRROR_POLL_SECONDS_MAX) * 1000
        )
        has_gap = is_prompt = False
        while self._failure is None:
            try:
                if has_gap:
                    self._download()
                self._advance(self._copy, wait_ms if is_prompt else 0)
            except (Compacted, Unavailable) as error:
                has_gap |= isinstance(error, Compacted)
                sleep(MIRROR_RETRY_SECONDS)
            except UnisonoError as error:
                self._failure = error
            else:
                has_gap = False
            # After an outage, a long poll would only delay the proof that the copy is current.
            is_prompt = self._session.now() - self._copy.current_at < 2 * wait_ms / 1000

    def _download(self) -> None:
        """Replace the copy. Changes are applied after each page, before they leave the history."""
        copy = _Copy()
        start: StoredKey = ""
        while True:
            self._raise_if_failed()
            answer = self._session.read(DictCalls.scan, self._name, ("", start))
            page = from_wire(ScanPage, answer)
            for each in page.rows:
                row = from_wire(KeyRow, each)
                copy.items[row.key] = row.record[HEADER_BYTES:]
            copy.revision = copy.revision or page.revision
            if copy.revision != page.revision:
                while not self._advance(copy) and copy.revision < page.revision:
                    pass
            if page.following is None:
                break
            start = page.following
        self._advance(copy)
        self._copy = copy

    def _refresh(self) -> None:
        """Ask again if an outage has delayed the last reply, or the caller's read would fail."""
        for _ in range(REFRESHES_MAX):
            if self._session.now() - self._copy.current_at <= self._max_staleness / 2:
                return
            self._try_catching_up()

    def _try_catching_up(self) -> bool:
        try:
            return self._advance(self._copy)
        except Compacted:  # the follower downloads a new copy
            sleep(MIRROR_RETRY_SECONDS)
            return False

    def _advance(self, copy: _Copy, wait_ms: int = 0) -> bool:
        """Apply the next whole revisions, and return True if there were no more."""
        session, after, skip, events = self._session, copy.revision, 0, []
        while True:
            sent_at = session.now()
            answer = session.read(
                DictCalls.changes, self._name, ("", after, skip, wait_ms), waits=wait_ms > 0
            )
            page = from_wire(EventPage, answer)
            events += [from_wire(RawEvent, each) for each in page.events]
            after = page.after
            skip = page.skip
            if not skip:
                break
        with session.mutex:
            copy.apply(events, after)
            if page.is_current:
                copy.current_at = max(copy.current_at, sent_at)
        return page.is_current


class _Copy:
    """The encoded keys and values at one revision."""

    def __init__(self) -> None:
        self.items: dict[StoredKey, bytes] = {}
        self.revision = 0
        self.current_at = -inf

    def apply(self, events: list[RawEvent], last: int) -> None:
        """Apply the events up to revision `last`, except those that have been applied already."""
        for event in events:
            if event.revision <= self.revision:
                continue
            if event.value is None:
                self.items.pop(event.key, None)
            else:
                self.items[event.key] = event.value
        self.revision = max(self.revision, last)
