"""The interfaces through which replicas use a node and its process groups.

The client's `Node` and `unisono.Group` implement all of them. The AIS daemon implements
`GroupProvider` and `OrderedGroup` with a group that authenticates its members.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Final, Protocol, TypeAlias, runtime_checkable

from unisono._base.errors import StorageError
from unisono.engine.values import BatchEvent, GroupMember
from unisono.replication.protocol.client import CommitCallback
from unisono.replication.protocol.configuration import ProcessId
from unisono.replication.protocol.pair import Pair
from unisono.replication.protocol.settings import Space
from unisono.replication.protocol.storage import Contents, Transaction, Volume

DIRECT_BYTES_MAX: Final = 60_000
"""The largest datagram of a `DirectChannel`. It leaves room for the headers of the layers below."""


class OrderedGroup(Protocol):
    """A joined process group. See `unisono.Group` for the semantics of each method."""

    _on_lost: Callable[[], object]
    """Called when the connection to the daemon is lost, before the group reconnects."""

    @property
    def me(self) -> GroupMember:
        """This process's identity in the group."""
        ...

    async def send_many(self, payloads: Sequence[bytes], *, safe: bool = False) -> None:
        """Queue several messages in order."""
        ...

    def batches(self) -> AsyncIterator[BatchEvent]:
        """Iterate over the group's events."""
        ...


class DirectChannel(Protocol):
    """Authenticated datagrams between the processes of one group, which bypass the ring.

    Datagrams may be lost, duplicated, reordered or replayed, and the channel may be dead for any
    length of time. `links.Links` makes up for all of that.
    """

    def send(self, target: ProcessId, datagram: bytes) -> None:
        """Send up to `DIRECT_BYTES_MAX` bytes, or drop them. This never blocks or calls back."""
        ...

    def close(self) -> None:
        """Stop calling the receiver."""
        ...


class DirectReceiver(Protocol):
    """The consumer of a `DirectChannel`."""

    def on_datagram(self, datagram: bytes | memoryview, sender: ProcessId) -> None:
        """Process a datagram, whose memory must not be reused. It is checked against the group."""
        ...

    def on_batch_end(self) -> None:
        """Act on the datagrams so far, because no more are waiting."""
        ...


@runtime_checkable
class DirectProvider(Protocol):
    """A node or a joined group that can bypass the ring. The node is asked first."""

    def _open_direct(
        self, name: bytes, me: ProcessId, receiver: DirectReceiver
    ) -> DirectChannel | None:
        """Open the channel of the group `name`, which outlasts reconnections, if there is one."""
        ...


class PairedReplica(Protocol):
    """One of two voters, as seen by the monitor of its ring."""

    pair: Pair

    def on_pair_changed(self) -> None:
        """Act on what `pair` has been told."""
        ...

    def read(self, callback: CommitCallback) -> None:
        """Call `callback` once the current voters have answered."""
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

    async def _read_host_names(self) -> dict[int, str]:
        """Return the names in the daemon's node list, by node ID."""
        ...

    async def _count_nodes(self) -> int:
        """Return the number of configured nodes."""
        ...

    async def _watch_pair(self, monitor: Callable[[Path | None], Awaitable[None]]) -> bool:
        """Run `monitor`, or return False if the ring can have no quorum device or fencing."""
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


class FilesLost(StorageError):
    """The files of an open store have been deleted, moved or replaced."""


class Store(Protocol):
    """A replica's durable storage. `protocol.storage` defines the contents."""

    @property
    def location(self) -> str:
        """Where the data is, for messages."""
        ...

    async def open(self, load: Loader | None = None) -> Contents:
        """Lock and verify the store, creating it if necessary. Raises StorageError.

        `load` receives the contents before any file is changed, and may raise to refuse them.
        Their chunks and entries can then be read only once, and only during that call.
        """
        ...

    async def watch(self) -> None:
        """Raise FilesLost once that happens, even if nothing is being written."""
        ...

    async def reserve(self, space: Space) -> Volume | None:
        """Keep up to `space` from other programs, and measure the volume unless it is simulated.

        Raises:
            StorageError: If the volume cannot be measured.
        """
        ...

    def begin_write(
        self, transaction: Transaction, done: Callable[[BaseException | None], object]
    ) -> None:
        """Start a `write`. Only one may be in flight.

        The loop later calls `done` with the error, or None, unless the store is closed first.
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
