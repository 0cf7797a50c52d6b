"""The interfaces between `ReplicaCore` and the state that it replicates.

This module knows nothing about the replication protocol.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple, Protocol, TypeAlias

Member: TypeAlias = tuple[int, int]
"""A node ID and a process ID."""
Merge: TypeAlias = Callable[[Iterator[bytes]], None]


class State(Protocol):
    """A deterministic state machine. All replicas start with the same state, usually empty."""

    def apply(self, operation: bytes, /) -> None:
        """Apply an operation. The result must depend only on the state and the operation."""

    def snapshot(self) -> Iterable[bytes]:
        """Return the whole state as records of any size.

        No operation is applied until the last record has been consumed.
        """

    def restore(self, records: Iterator[bytes], /) -> None:
        """Replace the state with another replica's snapshot."""


class LiveState(State, Protocol):
    """A state that supports online state transfer and has a class fingerprint.

    `snapshot` must return the state as of the call, even if operations are applied while its
    records are being consumed.
    """

    def begin_copy(self) -> "StateCopy":
        """Return a receiver for another replica's state."""

    @property
    def program(self) -> bytes:
        """The fingerprint of this replica's code, for `find_difference`."""

    def find_difference(self, program: bytes, other: bytes, /) -> str:
        """Return why fingerprint `other` is incompatible with `program`, or an empty string."""

    def encode_members(self, names: Iterable[bytes], programs: Iterable[bytes], /) -> bytes:
        """Encode an operation that announces the current replicas and their fingerprints."""


class StateCopy(Protocol):
    """An incoming state transfer. The local state is unchanged until `take_over`."""

    def add(self, record: bytes, /) -> None:
        """Add the next snapshot record. Raises WireError if it is malformed."""

    def complete(self) -> None:
        """Mark the snapshot as complete."""

    def apply(self, operation: bytes, /) -> None:
        """Apply an operation to the received state, after `complete`."""

    def take_over(self) -> None:
        """Replace the local state with the received one."""


class Saved(NamedTuple):
    """The protocol metadata that a replica needs in order to resume after a restart."""

    epoch: int = 0
    position: int = 0
    """The number of operations applied to the state."""
    chain: bytes = bytes(32)
    last: tuple[tuple[bytes, int], ...] = ()
    nodes: tuple[int, ...] = ()
    copies: int = 0
    """The replication factor, as in `Status`."""


class Recorded(NamedTuple):
    """A log entry for an operation that has been applied or is about to be."""

    position: int
    """The number of operations in the state once this one is applied."""
    writer: bytes
    number: int
    sender: Member
    operation: bytes


class Synced(NamedTuple):
    """A `watch` event: all replicas in the view have the same state and accept operations.

    Example:
        >>> events = []
        >>> await node.replicated("seen", replicated.Set, watch=events.append)
        Set(...)
        >>> [event for event in events if isinstance(event, unisono.Synced)]
        [Synced(copied_to=(), received_bytes=0)]
    """

    copied_to: tuple[Member, ...]
    """The node and process IDs of the members that received a state transfer."""
    received_bytes: int
    """The total size of the snapshots that this replica received."""


class Waiting(NamedTuple):
    """A `watch` event: a new state cannot start until more nodes have a replica.

    Example:
        >>> def watch(event):
        ...     if isinstance(event, unisono.Waiting):
        ...         print(f"waiting for {event.nodes} more nodes")
        >>> watch(unisono.Waiting(nodes=2))
        waiting for 2 more nodes
    """

    nodes: int
    """The number of nodes that are still missing."""
