"""The records that the methods of `Dict` take and return."""

from datetime import timedelta
from typing import Generic, Literal, NamedTuple, Protocol

from unisono.store.wire.values import K, V


class Entry(NamedTuple, Generic[K, V]):
    """A key of a `Dict` with its value and metadata.

    Example:
        >>> stock = await cluster.open("stock", unisono.Dict)
        >>> revision = await stock.set("apples", 3)
        >>> await stock.entry("apples")
        Entry(key='apples', value=3, revision=..., created=..., lease=None, ttl=None)
    """

    key: K
    """The key."""
    value: V
    """A copy of its value."""
    revision: int
    """The revision that last wrote the key."""
    created: int
    """The revision that created it. If the `Dict` evicts, every use of the key resets this."""
    lease: int | None
    """The ID of the lease with which it expires, if any."""
    ttl: float | None
    """An estimate of the seconds until it expires, or None if it has no TTL of its own."""


class KeyEvent(NamedTuple, Generic[K, V]):
    """A change of one key, as yielded by `Dict.watch`.

    Example:
        >>> stock = await cluster.open("stock", unisono.Dict)
        >>> events = await stock.watch()
        >>> revision = await stock.set("apples", 3)
        >>> await anext(events)
        KeyEvent(kind='put', key='apples', value=3, revision=...)
    """

    kind: Literal["put", "delete", "expire"]
    """What has happened. An eviction counts as a deletion, and the end of a lease as expiry."""
    key: K
    """The key."""
    value: V | None
    """The new value, or None if the key is gone."""
    revision: int
    """The revision of the change. All events of a transaction have the same one."""


class AnyLease(Protocol):
    """A `Lease` of either API."""

    @property
    def id(self) -> int:
        """The lease's ID."""

    @property
    def is_session(self) -> bool:
        """Whether it is the lease of a connection."""


class Put(NamedTuple, Generic[V]):
    """A value together with its expiry, for `Dict.transaction`.

    Example:
        >>> carts = await cluster.open("carts", unisono.Dict)
        >>> revision = await carts.transaction(put={"42": unisono.Put(["tea"], ttl=60)})
        >>> round((await carts.entry("42")).ttl, -1)
        60.0
    """

    value: V
    """The value."""
    ttl: float | timedelta | None = None
    """The time to live, as in `Dict.set`."""
    lease: AnyLease | int | None = None
    """The lease, as in `Dict.set`."""
    ephemeral: bool = False
    """Whether the key goes with the lease of the connection, as in `Dict.set`."""
