"""The interfaces through which replicas use a node and its process groups.

The client's `Node` and `unisono.Group` implement all of them. The AIS daemon implements
`GroupProvider` and `OrderedGroup` with a group that authenticates its members.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, Protocol, TypeAlias, runtime_checkable

from unisono._base.values import BatchEvent, Member
from unisono.replicated._log.protocol.storage import Contents, Transaction


class OrderedGroup(Protocol):
    """A joined process group. See `unisono.Group` for the semantics of each method."""

    _on_lost: Callable[[], object]
    """Called when the connection to the daemon is lost, before the group reconnects."""

    @property
    def me(self) -> Member:
        """This process's identity in the group."""
        ...

    async def send_many(self, payloads: Sequence[bytes], *, safe: bool = False) -> None:
        """Queue several messages in order."""
        ...

    def batches(self) -> AsyncIterator[BatchEvent]:
        """Iterate over the group's events."""
        ...


@runtime_checkable
class DrainedGroup(Protocol):
    """A group that can tell whether its reader has caught up."""

    def _is_drained(self) -> bool:
        """Return True if the group is joined and every event that has arrived has been read."""
        ...


class DirectChannel(Protocol):
    """Unreliable datagrams between nodes, which bypass the ring."""

    @property
    def is_drained(self) -> bool:
        """Whether the node is on a ring, and has passed all that it has received to its groups."""
        ...

    def send(self, node: int, data: bytes) -> None:
        """Send a datagram to all receivers on another node."""
        ...

    def listen(self, receiver: Callable[[memoryview, int], object]) -> AbstractContextManager[None]:
        """Pass each datagram and the ID of its sender to `receiver` during the block."""
        ...


@runtime_checkable
class DirectProvider(Protocol):
    """A node that has its ring member in the same process."""

    def _direct_channel(self) -> DirectChannel | None:
        """Return the member's direct channel, if it has one."""
        ...


class GroupProvider(Protocol):
    """The part of a node that `replicate` needs."""

    def group(self, name: str | bytes, *, rings: bool) -> AbstractAsyncContextManager[OrderedGroup]:
        """Return a context manager that joins and leaves the group `name`."""
        ...

    @property
    def protocol(self) -> str:
        """The IPC protocol in use: "stream" or "qb"."""
        ...

    async def _member_name(self) -> str:
        """Return the name under which replicas on this node appear in the list of voters."""
        ...

    async def _count_nodes(self) -> int:
        """Return the number of configured nodes."""
        ...


class OpenObject(Protocol):
    """A replicated object, as seen by the node that has to close it."""

    name: bytes

    @property
    def has_ended(self) -> bool:
        """Whether the object has been closed or has failed for good."""
        ...

    async def close(self) -> None:
        """Close the object."""
        ...


class RingUser(Protocol):
    """The part of `unisono.Cluster` that `replicate` needs."""

    @property
    def _node(self) -> GroupProvider: ...


class MemberHost(GroupProvider, Protocol):
    """The part of a node that replicated objects and locks need."""

    async def status(self, *, diagnosis: bool = False) -> dict[str, Any]:
        """Return the status of the ring."""
        ...

    async def _exclusion_seconds(self) -> float:
        """Return the time after which the ring removes a silent node, or 0 if it is unknown."""
        ...


Loader: TypeAlias = Callable[[Contents], Awaitable[None]]


class Store(Protocol):
    """A replica's durable storage. `protocol.storage` defines the contents."""

    @property
    def location(self) -> str:
        """Where the data is, for messages."""
        ...

    async def open(self, load: Loader | None = None) -> Contents:
        """Lock and verify the store, creating it if necessary. Raises StorageError.

        `load` receives the contents before any file is changed, and may raise to refuse them.
        """
        ...

    async def write(self, transaction: Transaction) -> None:
        """Make a transaction durable.

        Raises:
            StorageError: If that failed. The caller may try the same transaction again.
        """
        ...

    async def close(self) -> None:
        """Wait for any write in progress and release the store. This is idempotent."""
        ...
