"""The gateway as its connections see it, and a connection as its requests see it."""

from collections import Counter
from collections.abc import Callable
from typing import Any, Protocol, TypeVar

from unisono._base.errors import CsError
from unisono._os.lease_host import ProcessIdentity
from unisono.replicated._client.remote import wire
from unisono.replicated._server.gateway.budget import Activity, Budget
from unisono.replicated._server.gateway.identity import Identity
from unisono.replicated._server.member import Member
from unisono.replicated._server.queries import Query

C_contra = TypeVar("C_contra", contravariant=True)


class Host(Protocol[C_contra]):
    """See `Gateway` for the meaning of each attribute."""

    member: Member
    counters: Counter[str]
    cpu_time: Callable[[], float]
    fan_out: Budget
    connection_activity: Activity
    identity_activity: Activity
    origin: ProcessIdentity
    status_frame: bytes

    def expedite(self, connection: C_contra) -> None:
        """Arrange for `connection.flush` to be called."""

    def on_closed(self, connection: C_contra) -> None:
        """Discard a connection."""


class Peer(Protocol):
    """See `Connection` for the meaning of each attribute."""

    host: Host[Any]
    identity: Identity[Any]
    hello: wire.Hello | None

    @property
    def is_open(self) -> bool:
        """Whether the client is still connected."""

    @property
    def is_congested(self) -> bool:
        """Whether the client has to read its replies before more are computed."""

    def create_query(self, kind: str, name: bytes) -> Query:
        """Return the context for a request."""

    def charge(self, seconds: float) -> None:
        """Record CPU time that this client has caused."""

    def reply(self, request: int, value: bytes) -> None:
        """Queue a `Reply`."""

    def send(self, message: wire.FromMember) -> None:
        """Queue a message."""

    def refuse(self, code: CsError, reason: str) -> None:
        """Close the connection, and tell the client why."""
