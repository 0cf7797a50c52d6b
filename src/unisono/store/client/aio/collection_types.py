"""`Set` and `Counter`. They hold no data: their methods send requests to a member."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic

from unisono._base.errors import ClusterError
from unisono.store.client.aio.dictionary import Scan
from unisono.store.client.aio.primitives import Call
from unisono.store.client.decoder import Decoder
from unisono.store.client.remote.requests import WriteDestination, encode_name
from unisono.store.wire.calls import CounterCalls, SetCalls
from unisono.store.wire.values import K, create_codecs

if TYPE_CHECKING:
    from unisono.store.client.aio.session import Session


class Set(Generic[K]):
    """A replicated set.

    Get one from `Cluster.open`. Elements may be of any type that is valid as a `Dict` key.
    `Set[UUID]` also validates them. All calls are linearizable, and raise the errors of a `Dict`.

    Example:
        >>> seen = await cluster.open("seen", unisono.Set[str])
        >>> await seen.add("job-1"), await seen.add("job-1")
        (True, False)
        >>> [each async for each in seen.members()]
        ['job-1']
    """

    def __init__(
        self, session: Session, name: str, type_arguments: tuple[object, ...] = ()
    ) -> None:
        self._session = session
        self._name = name
        self._destination = WriteDestination(SetCalls.kind, encode_name(name))
        (codec,) = create_codecs(type_arguments, 1)
        self._encode, self._decode = codec.encode_key, Decoder(SetCalls.kind, name, codec).key
        self._encode_new = codec.encode_new_key

    def __repr__(self) -> str:
        return f"<Set {self._name!r}>"

    def add(self, member: K) -> Call[bool]:
        """Add `member`, and return True if it was absent.

        If several clients add the same element concurrently, only one gets True.
        """
        try:
            stored = self._encode_new(member)
        except ClusterError as error:
            return self._session.refuse(self._destination, SetCalls.add, error)
        return self._session.write(self._destination, SetCalls.add, (stored,))

    def discard(self, member: K) -> Call[bool]:
        """Remove `member`, and return True if it was present."""
        return self._session.write(self._destination, SetCalls.discard, (self._encode(member),))

    def clear(self) -> Call[None]:
        """Atomically remove all elements."""
        return self._session.write(self._destination, SetCalls.clear, ())

    def contains(self, member: K) -> Call[bool]:
        """Return True if `member` is in the set."""
        return self._session.read(SetCalls.contains, self._name, (self._encode(member),))

    def count(self) -> Call[int]:
        """Return the number of elements."""
        return self._session.read(SetCalls.count, self._name, ())

    def members(self) -> Scan[K]:
        """Return an iterator over the elements. Strings come first, in sorted order."""
        return Scan(self._session, SetCalls.scan, self._name, "", self._decode)


class Counter:
    """A replicated integer that starts at 0.

    Get one from `Cluster.open`. All calls are linearizable, and raise the errors of a `Dict`.

    Example:
        >>> visits = await cluster.open("visits", unisono.Counter)
        >>> await visits.add(5), await visits.get()
        (5, 5)
    """

    def __init__(
        self, session: Session, name: str, type_arguments: tuple[object, ...] = ()
    ) -> None:
        create_codecs(type_arguments, 0)
        self._session = session
        self._name = name
        self._destination = WriteDestination(CounterCalls.kind, encode_name(name))

    def __repr__(self) -> str:
        return f"<Counter {self._name!r}>"

    def add(self, amount: int = 1) -> Call[int]:
        """Add `amount`, which may be negative, and return the new value.

        Raises:
            UsageError: If `amount` is not an int, or its magnitude exceeds 2**256.
        """
        return self._session.write(self._destination, CounterCalls.add, (amount,))

    def get(self) -> Call[int]:
        """Return the current value."""
        return self._session.read(CounterCalls.get, self._name, ())
