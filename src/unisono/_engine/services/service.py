"""The service interface: what a service of this node offers, and what all of them share.

Interface:   `Service`: tables of what clients ask, other nodes say and the daemon tells; then the
             synchronisation, time and state. Derive, fill in what is needed, add the class to
             `manager.SERVICES`.
Corosync:    corosync include/corosync/coroapi.h (struct corosync_service_engine).
Invariants:  effects stay in the order in which the services asked for them.
"""

from collections.abc import Callable, Mapping
from struct import Struct
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple, Protocol, TypeAlias, TypeVar

from unisono._base.config.changes import fingerprint
from unisono._base.config.reload_interface import CryptoStepDue, ReadConfiguration, SettingsChanged
from unisono._base.config.settings import Settings
from unisono._base.errors import CsError
from unisono._base.ids import NO_RING, ClientId, Nanos, NodeId, RingId
from unisono._base.ipc_interface import (
    Credentials,
    Disconnect,
    DumpAsked,
    DumpReport,
    HoldClient,
    Notify,
    ReleaseClient,
    ReopenLogs,
    Reply,
    ShutDown,
    StoreExpectedVotes,
)
from unisono._base.keyring_interface import KeyringAsked, KeyringDelivered, KeyringView
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import (
    Buffer,
    Delivered,
    FormAnew,
    Guarantee,
    Leave,
    Log,
    Multicast,
    SyncFinished,
)
from unisono._base.wire.ipc.qb import REQUEST_HEADER, encode_status
from unisono._base.wire.service.extension import Hello, SettingsHeld
from unisono._base.wire.service.header import GROUP_SERVICES
from unisono._engine.agreement import Agreement
from unisono._engine.services.access import Role, is_allowed

if TYPE_CHECKING:
    from unisono._base.status import Status

Effect: TypeAlias = (
    Multicast
    | SyncFinished
    | Leave
    | FormAnew
    | Reply
    | Notify
    | Disconnect
    | HoldClient
    | ReleaseClient
    | ShutDown
    | Log
    | KeyringView
    | KeyringDelivered
    | KeyringAsked
    | DumpAsked
    | ReopenLogs
    | StoreExpectedVotes
    | ReadConfiguration
    | SettingsChanged
    | CryptoStepDue
)
EXIT_KILLED: Final = 255
"""Exit status of a daemon that was killed by an order, or has the wrong configuration version."""
Handle: TypeAlias = Callable[[Any, memoryview], Buffer | None]
"""Takes a connection and its request; gives the answer, if that is known at once. WireError."""
SendAlone: TypeAlias = Callable[[bytes, Buffer, Nanos], list[Any] | None]
"""The ring's verb for a message that is alone: its effects, the delivery first, or None."""
S = TypeVar("S", bound="Service")


def _nothing(*_: object) -> None:
    """Nobody wants to know."""


class Timed(Protocol):
    """Has something to do at a time."""

    def deadline(self) -> Nanos | None:
        """When."""

    def expire(self, now: Nanos) -> None:
        """The deadline has come."""


class ServiceContext:
    """Shared state of the services of one node."""

    __slots__ = (
        "access",
        "all_unisono",
        "all_unisono_ring",
        "counters",
        "effects",
        "end_phase",
        "has_keyring",
        "hellos",
        "highest_expected",
        "holds_clients",
        "is_agreed",
        "is_quorate",
        "is_transitional",
        "key",
        "keys_changed",
        "members",
        "node_id",
        "now",
        "owner",
        "ring",
        "services",
        "settings",
        "settings_held",
        "status",
        "timed",
    )

    def __init__(self, settings: Settings, owner: int = 0, highest_expected: int = 0) -> None:
        self.settings = settings
        self.settings_held = SettingsHeld(fingerprint(settings))
        """What the others are told of them when a ring forms."""
        self.access = settings.access
        """Who may connect: as the settings say, and whom clients have admitted since."""
        self.owner = owner
        """The daemon's own effective uid."""
        self.highest_expected = highest_expected
        """What an earlier life of the daemon told by StoreExpectedVotes."""
        self.services: list[Service] = []
        """All of this node, in the order in which they are made."""
        self.timed: list[Timed] = []
        """Those that may have a deadline: each costs every message a look."""
        self.key: Callable[[str], float | str | bytes | None] = _nothing
        """The value of a key of CMAP as it is now; None where there is none."""
        self.keys_changed: Callable[[str], None] = _nothing
        """Other values may stand under the keys of CMAP that begin so; for those who track them."""
        self.status: Callable[[], Status] = lambda: {}  # noqa: PIE807  # `dict` is not a Status
        """The whole daemon's status."""
        self.end_phase: Callable[[], None] = _nothing
        """For a service that `holds_phase`: it holds it no more."""
        self.now = Nanos(0)
        """When this call of the manager came."""
        self.node_id = settings.node_id
        self.ring: RingId = NO_RING
        """The regular configuration installed last."""
        self.members: tuple[NodeId, ...] = ()
        """Its members, ascending."""
        self.is_agreed = False
        """Whether the services agree in it: application messages flow."""
        self.holds_clients = False
        """Whether clients have to wait although the services agree."""
        self.all_unisono = False
        """Whether every member is Unisono, as the last complete synchronisation found."""
        self.hellos: Agreement[Hello] = Agreement()
        """What each Unisono member said when the ring formed."""
        self.all_unisono_ring: RingId = NO_RING
        """The ring on which private batches are valid; the last one that was found all-Unisono."""
        self.is_transitional = False
        """Whether a broken ring's last messages are being delivered: not every member gets them."""
        self.is_quorate = not settings.quorum.votequorum
        """Whether this partition has the majority, or nobody counts; told in every VIEW."""
        self.effects: list[Effect] = []
        self.counters: dict[LogEvent, int] = {}
        self.has_keyring = settings.transport.secure is not None
        """Whether there are authkeys, and somebody who takes effects about them."""

    def find(self, kind: type[S]) -> S:
        """Another service, which stands before the caller in the list."""
        return next(service for service in self.services if isinstance(service, kind))

    def on_log(self, event: LogEvent, a: int = 0, b: int = 0, text: str = "") -> None:
        """Count and emit a log event."""
        self.counters[event] = self.counters.get(event, 0) + 1
        self.effects.append(Log(event, a, b, text))

    def multicast(self, payload: Buffer, guarantee: Guarantee = Guarantee.AGREED) -> None:
        """Send a service message to every member."""
        self.effects.append(Multicast(GROUP_SERVICES, payload, guarantee))

    def reply(self, client: ClientId, message: Buffer) -> None:
        """Answer the client's oldest unanswered request."""
        self.effects.append(Reply(client, message))

    def notify(self, client: ClientId, message: Buffer) -> None:
        """Tell the client something that it did not ask for just now."""
        self.effects.append(Notify(client, [message]))


class Connection:
    """One local client; a service that keeps state for each derives its own class."""

    __slots__ = ("client", "credentials", "handlers", "read_header", "roles", "service")

    def __init__(self, service: "Service", client: ClientId, credentials: Credentials) -> None:
        self.service = service
        self.client = client
        self.credentials = credentials
        self.read_header = service.header.unpack_from
        access, owner = service.context.access, service.context.owner
        self.roles = {
            role for role in Role if is_allowed(credentials, service.id, role, access, owner)
        }
        self.handlers: dict[int, Handle] = {}
        """Of what it may ask at present, so that no message is checked again."""
        self.offer(service.requests)

    def offer(self, requests: Mapping[int, "Handler"]) -> None:
        """From now on it may ask these, as far as its roles go."""
        self.handlers = {
            ident: handler.handle
            for ident, handler in requests.items()
            if handler.role in self.roles
        }

    def describe(self) -> str:
        """Who it is, for the log."""
        return "no member of a group"


class Handler(NamedTuple):
    """Takes one kind of request of those connections that have `role`."""

    handle: Handle
    role: Role = Role.READ
    response: int = 0
    """Id of the status that tells others that they may not."""


def always(response: int, error: CsError) -> Handler:
    """For a request that has the same answer for everybody."""
    answer = encode_status(response, error)
    return Handler(lambda _connection, _message: answer)


class Service:
    """One service of this node. What is not overridden does nothing."""

    id: ClassVar[int]
    """Its number for clients and on the ring."""
    header: ClassVar[Struct] = REQUEST_HEADER
    """Of every request; begins with the id."""
    connection: ClassVar[type[Connection]] = Connection
    requests: Mapping[int, Handler] = {}
    """What local clients ask, by the id of the request."""
    messages: Mapping[int, Callable[[Delivered], None]] = {}
    """What every node's copy says over the ring, by the id of the message. WireError."""
    reports: Mapping[type, Callable[[Any], None]] = {}
    """What the daemon tells, by type."""
    has_phase = False
    """Whether it tells the others something when the ring has changed."""
    holds_phase = False
    """Whether its phase cannot end yet after `sync_process`: `context.end_phase` ends it."""

    def __init__(self, context: ServiceContext) -> None:
        self.context = context

    # -- local clients -----------------------------------------------------------------------------

    def connected(self, connection: Any) -> None:
        """A client came."""

    def gone(self, connection: Any) -> None:
        """It is no more."""

    def relay(
        self, connection: Any, message: memoryview, try_fast_send: SendAlone, now: Nanos
    ) -> list[Any] | None:
        """A request that is one message for a group: `try_fast_send`, and what follows from it.

        None: nothing has happened, since it is another request, or others have to come first.
        """
        del connection, message, try_fast_send, now
        return None

    def refuse(self, connection: Connection, ident: int) -> Buffer:
        """The answer to a request that is unknown, or not for this client. WireError."""
        if ident in self.requests:
            return encode_status(self.requests[ident].response, CsError.ACCESS)
        self.context.on_log(LogEvent.CLIENT_REQUEST_UNKNOWN, connection.client, ident)
        return encode_status(0, CsError.INVALID_PARAM)

    def dumped(self, connection: Any, report: DumpReport) -> None:
        """The blackbox is in a file, for which this client has asked, or cannot be."""

    # -- the ring changes --------------------------------------------------------------------------

    def sync_init(self, survivors: frozenset[NodeId]) -> None:
        """A regular configuration came; `survivors` stayed with us since the one before."""

    def sync_process(self) -> None:
        """This service's phase begins: tell the others what they must know."""

    def sync_activate(self) -> None:
        """Every member's messages of this phase are delivered."""

    def sync_abort(self) -> None:
        """The configuration is no more; forget what was told in it. Called in every phase."""

    def quorum_known(self) -> None:
        """All services agree, and `is_quorate` holds; again whenever that changes."""

    def resumed(self) -> None:
        """Application messages flow again: what is multicast now does not overtake others."""

    # -- time and state ----------------------------------------------------------------------------

    def deadline(self) -> Nanos | None:
        """When `expire` has something to do."""
        return None

    def expire(self, now: Nanos) -> None:
        """The deadline has come."""

    def reconfigure(self) -> None:
        """Other settings hold, for every member from this place of the order on."""

    def status(self) -> "Status":
        """Its part of what `unisono status` shows; plain values only."""
        return {}
