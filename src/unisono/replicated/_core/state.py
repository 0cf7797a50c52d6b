"""State: what is replicated, as `ReplicaCore` sees it, and what it tells about it.

Interface:   `State` and `LiveState` for who has one; the core gives the other values.
Must not:    know how states become equal.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple, Protocol, TypeAlias

Member: TypeAlias = tuple[int, int]
"""Node and process."""
Merge: TypeAlias = Callable[[Iterator[bytes]], None]


class State(Protocol):
    """What is replicated. All replicas begin with the same, as a rule an empty one."""

    def apply(self, operation: bytes, /) -> None:
        """Change the state; the result depends on the state and the operation alone."""

    def snapshot(self) -> Iterable[bytes]:
        """The whole state, in records of any size; nothing changes before the last is taken."""

    def restore(self, records: Iterator[bytes], /) -> None:
        """Replace the state by what another replica's `snapshot` gave."""


class LiveState(State, Protocol):
    """A state that can be copied while it changes, and that belongs to a program.

    What `snapshot` returns is the state as it was when `snapshot` was called.
    """

    def begin_copy(self) -> "StateCopy":
        """A place for the state of another replica."""

    @property
    def program(self) -> bytes:
        """What this replica runs, for `find_difference`."""

    def find_difference(self, program: bytes, other: bytes, /) -> str:
        """Why the replica that runs `other` cannot take part beside `program`; empty: it can."""

    def encode_members(self, names: Iterable[bytes], programs: Iterable[bytes], /) -> bytes:
        """The operation that says which replicas are there from here on, and what they run."""


class StateCopy(Protocol):
    """The state of another replica on its way here; the own one stays as it is until the end."""

    def add(self, record: bytes, /) -> None:
        """The next record of the other one's `snapshot`. WireError."""

    def complete(self) -> None:
        """That was the last one."""

    def apply(self, operation: bytes, /) -> None:
        """As that of `State`, after `complete`."""

    def take_over(self) -> None:
        """From here on, the own state is this one."""


class Saved(NamedTuple):
    """Which state it is, for a replica that goes on after its program has ended."""

    epoch: int = 0
    position: int = 0
    """How many operations are in it."""
    chain: bytes = bytes(32)
    last: tuple[tuple[bytes, int], ...] = ()
    nodes: tuple[int, ...] = ()
    copies: int = 0
    """As that of `Status`."""


class Recorded(NamedTuple):
    """An operation that is in the state, or will be next, for a log."""

    position: int
    """As that of `Saved`, from here on."""
    writer: bytes
    number: int
    sender: Member
    operation: bytes


class Synced(NamedTuple):
    """All members of the view have the same state, and accept operations."""

    copied_to: tuple[Member, ...]
    """Members that had another state until now."""
    received_bytes: int
    """Size of the snapshots that this replica needed."""


class Waiting(NamedTuple):
    """Nobody here has a state: a new one begins when replicas have come on more nodes."""

    nodes: int
    """How many more."""
