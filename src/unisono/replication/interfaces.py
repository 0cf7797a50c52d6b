"""The interfaces through which a replica uses its process group, its direct channel and its store.

`unisono.Group` and `sealed.group.SealedGroup` both implement `OrderedGroup`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias

from unisono._base.errors import StorageError
from unisono.engine.values import BatchEvent, GroupMember
from unisono.replication.protocol.client import CommitCallback
from unisono.replication.protocol.configuration import ProcessId
from unisono.replication.protocol.pair import Pair
from unisono.replication.protocol.settings import Space
from unisono.replication.protocol.storage import Contents, Transaction, Volume

if TYPE_CHECKING:
    from unisono.engine.client.aio.node import Node

DIRECT_BYTES_MAX: Final = 60_000
"""The largest datagram of a `DirectChannel`. It leaves room for the headers of the layers below."""


class OrderedGroup(AbstractAsyncContextManager[object], Protocol):
    """A process group, joined during an `async with` block. See `unisono.Group` for details."""

    _on_lost: Callable[[], object]
    """Called when the connection to the daemon is lost, before the group reconnects."""

    @property
    def name(self) -> bytes:
        """The name of the group."""

    @property
    def me(self) -> GroupMember:
        """This process's identity in the group."""

    async def send_many(self, payloads: Sequence[bytes], *, safe: bool = False) -> None:
        """Queue several messages in order."""

    def batches(self) -> AsyncIterator[BatchEvent]:
        """Iterate over the group's events."""

    def _open_direct(self, receiver: DirectReceiver) -> DirectChannel | None:
        """Open the channel through the daemon, which outlasts reconnections, if there is one."""


class DirectChannel(Protocol):
    """Authenticated datagrams between the processes of one group, which bypass the ring.

    Datagrams may be lost, duplicated, reordered or replayed, and the channel may be dead for any
    length of time. `links.Links` makes up for all of that.
    """

    def send(self, target: ProcessId, datagram: bytes) -> None:
        """Send up to `DIRECT_BYTES_MAX` bytes, or drop them. This never blocks or calls back."""

    def close(self) -> None:
        """Stop calling the receiver."""


class DirectReceiver(Protocol):
    """The consumer of a `DirectChannel`."""

    def on_datagram(self, datagram: bytes | memoryview, sender: ProcessId) -> None:
        """Process a datagram, whose memory must not be reused. It is checked against the group."""

    def on_batch_end(self) -> None:
        """Act on the datagrams so far, because no more are waiting."""


class PairedReplica(Protocol):
    """One of two voters, as seen by the monitor of its ring."""

    pair: Pair

    def on_pair_changed(self) -> None:
        """Act on what `pair` has been told."""

    def read(self, callback: CommitCallback) -> None:
        """Call `callback` once the current voters have answered."""


class RingUser(Protocol):
    """The part of `unisono.Cluster` that `replicate` needs."""

    @property
    def _node(self) -> Node: ...


Loader: TypeAlias = Callable[[Contents], Awaitable[None]]


class FilesLost(StorageError):
    """The files of an open store have been deleted, moved or replaced."""


class Store(Protocol):
    """A replica's durable storage. `protocol.storage` defines the contents."""

    @property
    def location(self) -> str:
        """Where the data is, for messages."""

    async def open(self, load: Loader | None = None) -> Contents:
        """Lock and verify the store, creating it if necessary. Raises StorageError.

        `load` receives the contents before any file is changed, and may raise to refuse them.
        Their chunks and entries can then be read only once, and only during that call.
        """

    async def watch(self) -> None:
        """Raise FilesLost once that happens, even if nothing is being written."""

    async def reserve(self, space: Space) -> Volume | None:
        """Keep up to `space` from other programs, and measure the volume unless it is simulated.

        Raises:
            StorageError: If the volume cannot be measured.
        """

    def begin_write(
        self, transaction: Transaction, done: Callable[[BaseException | None], object]
    ) -> None:
        """Start a `write`. Only one may be in flight.

        The loop later calls `done` with the error, or None, unless the store is closed first.
        """

    async def write(self, transaction: Transaction) -> None:
        """Make a transaction durable.

        Raises:
            StorageError: If that failed. The caller may try the same transaction again.
        """

    async def close(self) -> None:
        """Wait for any write in progress and release the store. This is idempotent."""
