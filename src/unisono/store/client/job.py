"""The record that a `Queue` hands to its consumers."""

from collections.abc import Callable, Sequence
from typing import Any, Generic

from unisono.store.wire.values import V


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

    def __init__(self, queue: str, row: Sequence[Any], decode: Callable[[bytes], V]) -> None:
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
            UsageError: If a job from `failed` or `reserved` does not fit the queue's declared type.
                Open the queue without a type to read it.
        """
        if self._data is not None:
            self._value = self._decode(self._data)
            self._data = None
        return self._value

    def __repr__(self) -> str:
        return f"Job(id={self.id}, attempt={self.attempt}, error={self.error!r})"
