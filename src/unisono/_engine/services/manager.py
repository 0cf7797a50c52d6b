"""Service manager: brings to each service what is for it, and collects what the services want.

Interface:   the verbs of every machine; `SERVICES`, the list of all services.
Corosync:    corosync exec/main.c (deliver_fn, confchg_fn), exec/service.c, exec/ipc_glue.c.
Invariants:  one ordered list of effects; whatever a peer or a client sends, nothing raises.
Must not:    is given requests of clients while `accepting` is False; the ring refuses no Multicast.
"""

from collections.abc import Callable, Sequence
from struct import error as StructError
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from unisono._base.config.reload_interface import ConfigurationRead, ReloadAsked
from unisono._base.config.settings import AccessSettings, Settings
from unisono._base.errors import UsageError, WireError
from unisono._base.ids import ClientId, Nanos
from unisono._base.ipc_interface import (
    ClientConnected,
    ClientGone,
    ClientRequest,
    Disconnect,
    DumpReport,
    KeysChanged,
    ReadersBehind,
    Reply,
)
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import (
    ConfigurationChanged,
    Delivered,
    Leave,
    RingLost,
    Submitted,
)
from unisono._base.wire.service import extension, header
from unisono._engine.services.cfg import Cfg
from unisono._engine.services.cmap import Cmap
from unisono._engine.services.cpg import Cpg
from unisono._engine.services.quorum import Quorum
from unisono._engine.services.service import Connection, Effect, SendAlone, Service, ServiceContext
from unisono._engine.services.stream import Stream
from unisono._engine.services.sync import Sync
from unisono._engine.services.votequorum import Votequorum

if TYPE_CHECKING:
    from unisono._base.status import Status

SERVICES: Final[tuple[type[Service], ...]] = (Cmap, Cfg, Cpg, Quorum, Votequorum, Stream)
"""Every service, after those that it needs."""
Request: TypeAlias = (
    ClientConnected
    | ClientRequest
    | ClientGone
    | DumpReport
    | KeysChanged
    | ReadersBehind
    | ConfigurationRead
    | ReloadAsked
    | RingLost
    | Leave
)
_SERVICES: Final = header.GROUP_SERVICES
_SYNC: Final = header.GROUP_SYNC
_EXTENSION: Final = header.GROUP_EXTENSION
_EXTENSION_ID: Final = extension.FIRST_ID
_CONNECTIONS: Final = "stats.ipcs."
_read_id: Final = header.ID.unpack_from
_BAD_INPUT: Final = (WireError, StructError, UsageError)
"""Also what cannot be passed on or answered, since it would be too long: no node ends for that."""


class ServiceManager:
    """The services of one node, with the verbs of every machine."""

    __slots__ = (
        "_connections",
        "_context",
        "_messages",
        "_reports",
        "_services",
        "_sync",
        "_timed",
    )

    def __init__(
        self,
        settings: Settings,
        *,
        owner: int = 0,
        highest_expected: int = 0,
        services: Sequence[type[Service]] = SERVICES,
    ) -> None:
        """`owner` is the daemon's own effective uid, which may give orders as root may.

        `highest_expected` is what the last StoreExpectedVotes said, in whatever life of the daemon.
        """
        context = self._context = ServiceContext(settings, owner, highest_expected)
        context.status = self.status
        for kind in services:
            context.services.append(kind(context))
        made = context.services
        self._services = {service.id: service for service in made}
        self._sync = Sync(context)
        self._messages = {extension.HELLO: self._sync.hello}
        self._reports: dict[type, Callable[[Any], None]] = {
            ClientConnected: self._connect,
            ClientGone: self._disconnected,
            DumpReport: self._dumped,
            KeysChanged: lambda report: context.keys_changed(report.prefix),
            Leave: self._leave,
        }
        for service in made:
            self._messages.update(service.messages)
            self._reports.update(service.reports)
        self._timed = context.timed
        self._timed += [one for one in made if type(one).deadline is not Service.deadline]
        self._connections: dict[ClientId, Connection] = {}

    # -- the verbs ---------------------------------------------------------------------------------

    def receive(self, event: Delivered | ConfigurationChanged, now: Nanos) -> None:
        """A message or a configuration of the ring."""
        context = self._context
        context.now = now
        if isinstance(event, ConfigurationChanged):
            self._sync.change(event)
            return
        # Every message passes here: what can be done without a call is done without one.
        try:
            group, payload = event.group, event.payload
            if group == _SERVICES:
                ident = _read_id(payload)[0]
            elif group == _EXTENSION:
                ident = _EXTENSION_ID + payload[0] if payload else 0
            else:
                if group == _SYNC:
                    self._sync.receive(event)
                return
            handler = self._messages.get(ident)
            if handler is not None:
                handler(event)
            else:
                header.message_id(payload)
                context.on_log(LogEvent.SERVICE_MESSAGE_UNKNOWN, event.origin, ident)
        except _BAD_INPUT as error:
            context.on_log(LogEvent.SERVICE_MESSAGE_MALFORMED, event.origin, 0, str(error))

    def submit(self, request: Request, now: Nanos) -> Submitted:
        """A local client came, asks or went, or the daemon has something to say.

        Always accepted; full queues stop the drivers.
        """
        context = self._context
        context.now = now
        if not isinstance(request, ClientRequest):
            self._reports[type(request)](request)
            return Submitted.ACCEPTED
        connection = self._connections.get(request.client)
        if connection is None:
            return Submitted.ACCEPTED
        message = request.message
        try:
            ident = connection.read_header(message)[0]
            handle = connection.handlers.get(ident)
            if handle is not None:
                answer = handle(connection, message)
            else:
                answer = connection.service.refuse(connection, ident)
            if answer is not None:
                context.effects.append(Reply(request.client, answer))
        except _BAD_INPUT as error:
            context.effects.append(Disconnect(request.client, str(error)))
        return Submitted.ACCEPTED

    def relay(
        self, client: ClientId, message: memoryview, try_fast_send: SendAlone, now: Nanos
    ) -> list[Any] | None:
        """`submit` and `drain` of a message that is alone, with what the ring says; or None."""
        connection = self._connections.get(client)
        if connection is None or self._context.effects:
            return None
        return connection.service.relay(connection, message, try_fast_send, now)

    def expire(self, now: Nanos) -> None:
        """Wake the services whose time has come."""
        self._context.now = now
        for service in tuple(self._timed):
            due = service.deadline()
            if due is not None and due <= now:
                service.expire(now)

    def deadline(self) -> Nanos | None:
        """When to call `expire`."""
        if not self._timed:
            return None
        due = [service.deadline() for service in self._timed]
        return min((one for one in due if one is not None), default=None)

    def drain(self) -> list[Effect]:
        """Everything to be done since the last call, in order."""
        effects = self._context.effects
        self._context.effects = []
        return effects

    # -- for drivers -------------------------------------------------------------------------------

    @property
    def accepting(self) -> bool:
        """Whether clients may connect and ask: the current configuration is agreed upon."""
        return self._context.is_agreed and not self._context.holds_clients

    @property
    def agreed(self) -> bool:
        """Whether application messages flow; clients may have to wait longer than that."""
        return self._context.is_agreed

    @property
    def is_reloading(self) -> bool:
        """Whether files are being read again: one that changes now is seen by some."""
        return self._context.find(Cfg).reload.is_under_way

    @property
    def cfg(self) -> Cfg:
        """Orders of administrators, and what they ask about nodes."""
        return self._context.find(Cfg)

    @property
    def cmap(self) -> Cmap:
        """The maps, for those who know more keys."""
        return self._context.find(Cmap)

    @property
    def access(self) -> AccessSettings:
        """Who may connect now."""
        return self._context.access

    @property
    def settings(self) -> Settings:
        """Those that hold at this place of the order."""
        return self._context.settings

    @property
    def quorate(self) -> bool:
        """Whether this partition has the majority, or nobody counts."""
        return self._context.is_quorate

    def describe(self, client: ClientId) -> str:
        """A local client in words, for the log."""
        connection = self._connections.get(client)
        return "gone" if connection is None else connection.describe()

    def status(self) -> "Status":
        """What `unisono status` shows; plain values only."""
        context = self._context
        status: Status = {
            "node_id": context.node_id,
            "ring": {"rep": context.ring.rep, "seq": context.ring.seq},
            "members": list(context.members),
            "nodes": [node.node_id for node in context.settings.nodes],
            "sync": self._sync.status(),
            "all_unisono": context.all_unisono,
            "quorate": context.is_quorate,
            "clients": len(self._connections),
            "log_events": {
                event.name: number for event, number in sorted(context.counters.items())
            },
        }
        for service in context.services:
            status |= service.status()
        return status

    # -- local clients -----------------------------------------------------------------------------

    def _connect(self, request: ClientConnected) -> None:
        assert request.client not in self._connections, "a client number is never used again"
        service = self._services[request.service]
        connection = service.connection(service, request.client, request.credentials)
        self._connections[request.client] = connection
        service.connected(connection)
        self._context.keys_changed(_CONNECTIONS)

    def _dumped(self, report: DumpReport) -> None:
        connection = self._connections.get(report.client)
        if connection is not None:
            connection.service.dumped(connection, report)

    def _leave(self, request: Leave) -> None:
        """No service has anything to say before the ring is left."""
        self._context.effects.append(request)

    def _disconnected(self, request: ClientGone) -> None:
        connection = self._connections.pop(request.client, None)
        if connection is not None:
            connection.service.gone(connection)
            self._context.keys_changed(_CONNECTIONS)
