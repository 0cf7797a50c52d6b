"""`Dict`. Its methods encode their arguments and submit the commands of its base classes."""

from collections.abc import Awaitable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from math import ceil, inf
from typing import Any, TypeVar, overload

from unisono._base.errors import UsageError
from unisono.replicated._limits import TTL_SECONDS_MAX
from unisono.replicated._state.calls import Call, Deferred, map_result
from unisono.replicated._state.keys.changes import describe_change
from unisono.replicated._state.keys.commands import NULL, check_key_count
from unisono.replicated._state.keys.reads import Reads, check_prefix
from unisono.replicated._state.keys.records import HEADER_BYTES, NO_EXPIRY, validate_number
from unisono.replicated._state.keys.results import Put
from unisono.replicated._state.keys.table import Expiry
from unisono.replicated._state.replicated_object import Change
from unisono.replicated._state.values import K, V, are_equal

T = TypeVar("T")


class Dict(Reads[K, V], version=2):
    """A replicated dictionary with expiry, revisions, transactions and watches.

    Reads use the usual mapping syntax, are served by the local replica and return copies. Methods
    that modify the dictionary are commands: await them, and see `Replicated` for their exceptions.
    A write raises `QuotaExceeded` if it would exceed `set_limits` or the cluster's memory quota. A
    command that raises changes nothing.

    Keys may be None, bool, int, float, str, bytes, UUIDs, dates or tuples of these. A whole float
    is stored as an int and an aware datetime in UTC, but `True` and `1` are different keys. Values
    may be any plain value, or of a type that the process declares, as in `Dict[str, Session]`.

    Every change has a revision, which is higher than all earlier ones. Revisions are large numbers,
    and may jump.

    When partitions merge (`writes="always"`), the writes and deletions of both sides are kept. If
    both wrote the same key, the later write wins, according to the writers' clocks. If one wrote a
    key and the other deleted it, the write wins. Such a dictionary has no revisions, expiry,
    limits, watches or `increment`.

    Example:
        >>> stock = await node.replicated("stock", replicated.Dict[str, int])
        >>> await stock.set("apples", 3, ttl=3600)
        >>> entry = stock.entry("apples")
        >>> revision = await stock.compare_and_set("apples", 2, revision=entry.revision)
        >>> stock["apples"], revision > entry.revision
        (2, True)
    """

    def set(
        self, key: K, value: V, *, ttl: float | None = None, lease: int | None = None
    ) -> Call[None]:
        """Set `key` to `value`. Without `ttl` or `lease`, an existing key keeps its expiry.

        Args:
            key: The key.
            value: The value.
            ttl: The seconds after which the key expires, or `math.inf` for never.
            lease: A lease from `grant_lease` or `keep_alive`. The key expires with it.

        Raises:
            LeaseExpired: If the lease no longer exists.
        """
        link = self._link
        arguments = link.key_codec.encode_key(key), link.codec.encode(value)
        if ttl is not None or lease is not None:
            return self._set(*arguments, self._encode_expiry(ttl, lease))
        if link.driver is None or link.context is not None:
            return self._set(*arguments)  # which explains the mistake
        return link.driver.submit("_set", arguments)

    def update(self, items: Mapping[K, V]) -> Call[None]:
        """Atomically set all the keys and values in `items`, of which there may be 10,000."""
        check_key_count(len(items := dict(items)))
        encode_key, encode = self._link.key_codec.encode_key, self._link.codec.encode
        return self._update({encode_key(key): encode(value) for key, value in items.items()})

    def setdefault(self, key: K, value: V) -> Call[V]:
        """Set `key` to `value` if it is missing, and return its current value."""
        arguments = self._encode_key(key), self._link.codec.encode(value)
        return Deferred(self._finish_setdefault, self._setdefault(*arguments), *arguments)

    async def _finish_setdefault(self, call: Awaitable[bool], key: Any, value: bytes) -> Any:
        while not await call:
            if record := self._items.get(key):
                return self._link.codec.decode(record[HEADER_BYTES:])
            call = self._setdefault(key, value)
        return self._link.codec.decode(value)

    def replace(self, key: K, old: V | None, new: V) -> Call[bool]:
        """Atomically set `key` to `new` if its value equals `old` (compare-and-set).

        A missing key compares as None. Unlike `compare_and_set`, this does not notice a value that
        has changed and changed back.

        Returns:
            True if the value was replaced.
        """
        encode = self._link.codec.encode
        arguments = self._encode_key(key), NULL if old is None else encode(old), encode(new)
        return Deferred(self._finish_replace, self._replace(*arguments), *arguments)

    async def _finish_replace(
        self, call: Awaitable[bool], key: Any, old: bytes, new: bytes
    ) -> bool:
        """Try again if the value is equal but encoded differently, since members compare bytes."""
        while not await call:
            current = self._items.get(key, b"")[HEADER_BYTES:] or NULL
            if not are_equal(current, old):
                return False
            call = self._replace(key, current, new)
        return True

    def compare_and_set(
        self, key: K, value: V, *, revision: int, ttl: float | None = None, lease: int | None = None
    ) -> Call[int | None]:
        """Atomically set `key` to `value` if it has not been written since `revision`.

        Args:
            key: The key.
            value: The new value.
            revision: The `Entry.revision` that the key must have, or 0 if it must be missing.
            ttl: As in `set`.
            lease: As in `set`.

        Returns:
            The key's new revision, or None if the comparison failed.
        """
        return self.transaction(require={key: revision}, put={key: Put(value, ttl, lease)})

    def transaction(
        self,
        *,
        require: Mapping[K, int] | None = None,
        put: Mapping[K, V | Put[V]] | None = None,
        delete: Iterable[K] = (),
    ) -> Call[int | None]:
        """Atomically check revisions, and write and delete keys. It may name 10,000 keys.

        Args:
            require: The `Entry.revision` that each of these keys must have, or 0 if it must be
                missing.
            put: The keys to set, with their values. Wrap a value in `Put` to change its expiry,
                for up to 2,000 keys.
            delete: The keys to remove if they exist. They must not be in `put`.

        Returns:
            The revision of the dictionary after the transaction, or None if a requirement was not
            met. A revision is never 0, so the result is true exactly if the transaction succeeded.

        Raises:
            LeaseExpired: If one of the leases no longer exists.
        """
        if isinstance(delete, str | bytes):
            raise UsageError(f"delete must be a collection of keys: write delete=[{delete!r}]")
        required = {self._encode_key(key): each for key, each in (require or {}).items()}
        for revision in required.values():
            self._check_revision(revision)
        puts, expiries = {}, {}
        for key, each in (put or {}).items():
            value, ttl, lease = each if isinstance(each, Put) else (each, None, None)
            puts[plain := self._encode_key(key)] = self._link.codec.encode(value)
            if ttl is not None or lease is not None:
                expiries[plain] = self._encode_expiry(ttl, lease)
        deletes = dict.fromkeys(map(self._encode_key, delete))
        check_key_count(len(required) + len(puts) + len(deletes))
        return self._transaction(required, puts, expiries, deletes)

    def increment(self, key: K, amount: int = 1) -> Call[int]:
        """Atomically add `amount` to the value of `key`, and return the sum.

        Raises:
            KeyError: If the key is missing.
            UsageError: If its value is not an int.
        """
        self._refuse_if_mergeable("increment()")
        return self._increment(self._encode_key(key), amount)

    # -- deleting ----------------------------------------------------------------------------------

    def delete(self, key: K, *, revision: int | None = None) -> Call[bool]:
        """Remove `key`, and return True if that has happened.

        Args:
            key: The key.
            revision: If given, the key is removed only if this is its `Entry.revision`.
        """
        if revision is None:
            return self._delete(self._encode_key(key))
        self._check_revision(revision)
        return self._delete(self._encode_key(key), revision)

    @overload
    def pop(self, key: K) -> Call[V | None]: ...
    @overload
    def pop(self, key: K, default: T) -> Call[V | T]: ...
    def pop(self, key: K, default: Any = None) -> Call[Any]:
        """Remove `key` and return its value, or `default` if it is missing.

        If several clients pop the same key concurrently, only one gets the value.
        """
        decode, call = self._link.codec.decode, self._pop(self._encode_key(key))
        return map_result(call, lambda data: default if data is None else decode(data))

    def clear(self) -> Call[None]:
        """Atomically remove all keys. If there are more than 10,000, watches raise `Compacted`."""
        return map_result(self._clear(), lambda _count: None)

    def delete_prefix(self, prefix: str) -> Call[int]:
        """Remove the keys that start with `prefix`, and return their number.

        Up to 2,000 keys are removed atomically. More take several revisions, and keys that are
        written in the meantime remain. So do the remaining keys if the call is cancelled.
        """
        if not check_prefix(prefix):
            return self._clear()
        return Deferred(self._finish_delete_prefix, self._delete_prefix(prefix), prefix)

    async def _finish_delete_prefix(self, call: Awaitable[list[Any]], prefix: str) -> int:
        total, rest = await call
        while rest is not None:
            count, rest = await self._delete_prefix(prefix, *rest)
            total += count
        return int(total)

    def set_limits(
        self, keys_max: int | None = None, bytes_max: int | None = None, evict: bool = False
    ) -> Call[None]:
        """Limit the size of the dictionary, for all processes. This replaces any earlier limits.

        Args:
            keys_max: The maximum number of keys, or None for no limit.
            bytes_max: The maximum total size of the keys and their encoded values, plus 184 bytes
                for each, or None for no limit.
            evict: Whether to make room by deleting the keys that were created first, starting now.
                Otherwise, a write that would exceed a limit raises `QuotaExceeded`.
        """
        self._refuse_if_mergeable("set_limits()")
        return Deferred(self._finish_eviction, self._set_limits(keys_max, bytes_max, evict))

    async def _finish_eviction(self, call: Awaitable[None]) -> None:
        await call
        is_done = max(self._find_excess(0, 0)) <= 0
        while not is_done:
            is_done = await self._evict()

    # -- expiry ------------------------------------------------------------------------------------

    def expire(self, key: K, ttl: float) -> Call[bool]:
        """Make `key` expire `ttl` seconds from now, or never if that is `math.inf`.

        This replaces the key's TTL or lease, and does not change its revision.

        Returns:
            False if the key is missing.
        """
        return self._expire(self._encode_key(key), self._encode_ttl(ttl))

    def grant_lease(self, ttl: float) -> Call[int]:
        """Create a lease, and return its ID.

        When it has not been renewed for `ttl` seconds, all its keys expire in one revision. It can
        have 2,000 keys, and belongs to this dictionary.
        """
        return self._grant_lease(self._encode_lease_ttl(ttl))

    def renew_lease(self, lease: int) -> Call[bool]:
        """Restart the TTL of `lease`.

        Returns:
            True if the lease lasts at least its TTL from the moment of this call, and False if it
            has already expired or been revoked.
        """
        return self._renew_lease(lease)

    def revoke_lease(self, lease: int) -> Call[bool]:
        """End `lease` and delete its keys in one revision. Return False if it had already ended."""
        return Deferred(self._finish_revocation, self._revoke_lease(lease), lease)

    async def _finish_revocation(self, call: Awaitable[bool | None], lease: int) -> bool:
        while (has_existed := await call) is None:
            call = self._revoke_lease(lease)
        return has_existed

    def keep_alive(self, ttl: float) -> AbstractAsyncContextManager[int]:
        """Return a context manager that provides the ID of a new lease and keeps renewing it.

        Leaving the block revokes the lease. If the cluster is out of reach for `ttl` seconds, the
        lease may expire: a warning is then logged, and writes with it raise `LeaseExpired`. The
        block is not interrupted, so use a lock for mutual exclusion.
        """
        return self._services.keep_alive(self._encode_lease_ttl(ttl))

    # -- arguments ---------------------------------------------------------------------------------

    def _encode_key(self, key: K) -> Any:
        return self._link.key_codec.encode_key(key)

    def _check_revision(self, revision: int) -> None:
        self._refuse_if_mergeable("comparing revisions")
        validate_number("revision", revision, 0)

    def _encode_expiry(self, ttl: float | None, lease: int | None) -> Expiry:
        self._refuse_if_mergeable("expiry")
        return [None if ttl is None else self._encode_ttl(ttl), lease]

    def _encode_lease_ttl(self, ttl: float) -> int:
        if ttl in (0, inf):
            raise UsageError(f"the ttl of a lease must be positive and finite, got {ttl}")
        return self._encode_ttl(ttl)

    def _encode_ttl(self, ttl: object) -> int:
        self._refuse_if_mergeable("expiry")
        if type(self) is not Dict and self._link.failure is None:
            raise UsageError("expiry is not available in a subclass of Dict: use Dict itself")
        if ttl == inf:
            return NO_EXPIRY
        if not isinstance(ttl, int | float) or not 0 <= ttl <= TTL_SECONDS_MAX:
            expected = f"from 0 to {TTL_SECONDS_MAX} seconds, or math.inf"
            raise UsageError(f"ttl must be {expected}, got {ttl!r}")
        return ceil(ttl * 1000)

    def _describe_change(self, change: Change) -> Change:
        return describe_change(self, change)
