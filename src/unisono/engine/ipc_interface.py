"""Events and effects exchanged between the local IPC servers and the services.

The servers never decode a service message, and the services never touch a socket. In Corosync,
exec/ipc_glue.c plays this role.
"""

from enum import IntEnum
from typing import TYPE_CHECKING, Final, TypeAlias

from unisono._base.event import event
from unisono._base.ids import Buffer, ClientId, Credentials
from unisono._base.log_events import LogEvent

if TYPE_CHECKING:
    from unisono.engine.wire.stream_protocol import ToClient, ToDaemon


class Service(IntEnum):
    """IDs of the local services. Those below 100 match Corosync's."""

    CMAP = 0
    CFG = 1
    CPG = 2
    QUORUM = 3
    VOTEQUORUM = 5
    STREAM = 100


CONTROL_SERVICES: Final = frozenset((Service.CMAP, Service.CFG, Service.QUORUM, Service.VOTEQUORUM))
"""Services that stay available during a membership change.

A change can take a long time if a quorum device is unresponsive.
"""


# -- Events from the IPC servers to the services ---------------------------------------------------


@event
class ClientConnected:
    """Notification that a client has passed the access check and connected to `service`."""

    client: ClientId
    service: Service
    credentials: Credentials


@event
class ClientRequest:
    """A complete client message. The buffer is valid only during the call; copy it to keep it."""

    client: ClientId
    message: memoryview
    may_go_alone: bool = True
    """False for a control service, and if further requests are waiting that may share a packet."""


@event
class DirectRequest:
    """A request from a stream client on the member's own event loop, which is never framed."""

    client: ClientId
    request: "ToDaemon"


@event
class KeysChanged:
    """Notification that daemon-provided CMAP keys under `prefix` may have changed."""

    prefix: str


@event
class ClientDisconnected:
    """Notification that a client's connection has been closed, by either side."""

    client: ClientId


@event
class ClientBehind:
    """Notification that a client has unread output."""

    client: ClientId
    is_slow: bool = False
    """Whether the backlog is so large that senders must wait for this client."""


ClientEvent: TypeAlias = (
    ClientConnected | ClientRequest | DirectRequest | ClientDisconnected | ClientBehind
)
"""What a server reports about one client."""


@event
class ReadersBehind:
    """The complete current set of clients that are still reading but have a large backlog."""

    clients: frozenset[ClientId]


# -- Effects from the services to the IPC servers --------------------------------------------------


@event
class Reply:
    """A response to the client's oldest outstanding request."""

    client: ClientId
    message: Buffer


@event
class Notify:
    """An asynchronous event for a client, such as a delivery or a view, as a list of buffers."""

    client: ClientId
    pieces: list[Buffer]


@event
class NotifyAll:
    """Consecutive events for a client, each as a header and a payload."""

    client: ClientId
    events: list[tuple[Buffer, Buffer]]

    def split(self) -> list[Notify]:
        """Return the equivalent effects for one event each."""
        return [Notify(self.client, list(pieces)) for pieces in self.events]


@event
class DirectEvent:
    """A reply or an event for a client that sends `DirectRequest`s."""

    client: ClientId
    event: "ToClient"


@event
class Disconnect:
    """A request to disconnect a client and log `event`. `ClientDisconnected` follows."""

    client: ClientId
    reason: str
    event: LogEvent = LogEvent.CLIENT_MALFORMED


class RequestFailed(Exception):
    """An unexpected exception in a request that has left the ring and its shared state intact."""


@event
class PauseClients:
    """A request to stop reading from clients until `ResumeClients`. Disconnects still occur."""


@event
class ResumeControlClients:
    """A request to resume reading from clients of `CONTROL_SERVICES` only."""


@event
class ResumeClients:
    """A request to resume reading from clients after `PauseClients`."""


@event
class HoldClient:
    """A request to stop reading from one client until a matching `ReleaseClient`. Holds nest."""

    client: ClientId


@event
class ReleaseClient:
    """A request to undo one `HoldClient`."""

    client: ClientId


@event
class ReopenLogs:
    """A request to reopen the log files, typically after log rotation."""


@event
class ExpectedVotesStored:
    """Notification that the write for a `StoreExpectedVotes` has completed or failed."""

    votes: int


@event
class StoreExpectedVotes:
    """A request to persist the highest expected votes and then submit `ExpectedVotesStored`."""

    votes: int


@event
class ShutDown:
    """A request to exit with `status`. If `clean` is set, the daemon leaves the ring first."""

    reason: str
    clean: bool
    status: int
