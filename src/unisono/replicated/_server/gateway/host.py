"""The gateway, as its connections see it."""

from collections import Counter
from collections.abc import Callable
from typing import Protocol, TypeVar

from unisono.replicated._server.gateway.budget import Budget
from unisono.replicated._server.member import Member

C_contra = TypeVar("C_contra", contravariant=True)


class Host(Protocol[C_contra]):
    """See `Gateway` for the meaning of each attribute."""

    member: Member
    counters: Counter[str]
    cpu_time: Callable[[], float]
    fan_out: Budget
    snapshots: Budget
    status_frame: bytes

    @property
    def cluster_id(self) -> bytes:
        """The random ID of the cluster."""

    def take_execution_time(self, client: bytes, number: int) -> float:
        """Return the CPU time of a request that has just been executed."""

    def expedite(self, connection: C_contra) -> None:
        """Arrange for `connection.flush` to be called."""

    def on_attached(self, connection: C_contra) -> None:
        """Register a connection whose session has been committed."""

    def add_follower(self, connection: C_contra, name: bytes) -> None:
        """Pass an object's entries to `connection` from now on."""

    def remove_follower(self, connection: C_contra, name: bytes) -> None:
        """Undo `add_follower`."""

    def on_closed(self, connection: C_contra) -> None:
        """Discard a connection."""
