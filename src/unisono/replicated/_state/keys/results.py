"""The records that the methods of `Dict` take and return."""

from typing import Generic, Literal, NamedTuple

from unisono.replicated._state.values import K, V


class Entry(NamedTuple, Generic[K, V]):
    """A key of a `Dict` with its value and metadata.

    Example:
        >>> stock = await node.replicated("stock", replicated.Dict)
        >>> await stock.set("apples", 3)
        >>> stock.entry("apples")
        Entry(key='apples', value=3, revision=..., created=..., lease=None)
    """

    key: K
    """The key."""
    value: V
    """A copy of its value."""
    revision: int
    """The revision that last wrote the key."""
    created: int
    """The revision that created it."""
    lease: int | None
    """The lease with which it expires, if any."""


class KeyEvent(NamedTuple, Generic[K, V]):
    """A change of one key, as yielded by `Dict.watch`.

    Example:
        >>> stock = await node.replicated("stock", replicated.Dict)
        >>> events = stock.watch()
        >>> await stock.set("apples", 3)
        >>> await anext(events)
        KeyEvent(kind='put', key='apples', value=3, revision=...)
    """

    kind: Literal["put", "delete", "expire"]
    """What has happened. An eviction and the revocation of a lease count as deletions."""
    key: K
    """The key."""
    value: V | None
    """The new value, or None if the key is gone."""
    revision: int
    """The revision of the change. All events of a transaction have the same one."""


class Put(NamedTuple, Generic[V]):
    """A value together with its expiry, for `Dict.transaction`.

    Example:
        >>> carts = await node.replicated("carts", replicated.Dict)
        >>> revision = await carts.transaction(put={"42": replicated.Put(["tea"], ttl=60)})
        >>> round(carts.ttl("42"), -1)
        60.0
    """

    value: V
    """The value."""
    ttl: float | None = None
    """The time to live, as in `Dict.set`."""
    lease: int | None = None
    """The lease, as in `Dict.set`."""
