"""The records that the methods of `Dict` and `Queue` take and return."""

from collections.abc import Callable
from datetime import timedelta
from typing import Generic, Literal, NamedTuple, Protocol

from unisono.store.wire.calls import JobRow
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


class Enqueued(NamedTuple):
    """The result of `Queue.put` with a key.

    Example:
        >>> jobs = await cluster.open("jobs", unisono.Queue[str])
        >>> first = await jobs.put("resize", key="photo/7")
        >>> job_id, is_new = await jobs.put("resize", key="photo/7")
        >>> job_id == first.id, is_new
        (True, False)
    """

    id: int
    """The ID of the job that has the key."""
    is_new: bool
    """Whether this call has added that job."""


class Job(Generic[V]):
    """A job of a `Queue`.

    Attributes:
        id: The number that `put` returned. It is unique in the cluster, and never changes.
        queue: The name of its queue.
        attempt: The number of the current or last attempt, starting at 1.
        error: Why the last unsuccessful attempt ended, or None if there has been none.

    Example:
        >>> jobs = await cluster.open("jobs", unisono.Queue[str])
        >>> _ = await jobs.put("resize")
        >>> async with jobs.reserve() as job:
        ...     print(job.value, job.attempt, job.error)
        resize 1 None
    """

    __slots__ = ("_data", "_decode", "_reservation", "_value", "attempt", "error", "id", "queue")

    def __init__(self, queue: str, row: JobRow, decode: Callable[[bytes], V]) -> None:
        self.queue = queue
        self._reservation: object = None
        self.id: int = row[0]
        self._data: bytes | None = row[1]
        self.attempt: int = row[2]
        self.error: str | None = row[3] or None
        self._decode = decode

    @property
    def value(self) -> V:
        """The value that was put.

        Raises:
            UsageError: If a listed job, as from `failed`, does not fit the queue's declared type.
                Open the queue without a type to read it.
        """
        if self._data is not None:
            self._value = self._decode(self._data)
            self._data = None
        return self._value

    def __repr__(self) -> str:
        return f"Job(id={self.id}, attempt={self.attempt}, error={self.error!r})"
