"""Connects one node's ring and services, and merges their effects into one ordered list.

An accepted request is never lost: a multicast that the ring refuses is queued in order, and clients
are paused while any is queued. Local clients receive this node's messages before they leave the
host. A crash between any two effects is safe. See deliver_fn and corosync_totem_stats in Corosync's
exec/main.c, and the flow control in exec/ipc_glue.c.
"""

from collections import deque
from collections.abc import Callable, Collection
from typing import Any, Final, Protocol

from unisono._base.config.reload_interface import ConfigurationRead, ReloadAsked
from unisono._base.ids import MS, ClientId, Nanos, NodeId
from unisono._base.ipc_interface import (
    AnswerClients,
    ClientBehind,
    ClientConnected,
    ClientGone,
    ClientRequest,
    Disconnect,
    DumpReport,
    KeysChanged,
    PauseClients,
    ReadersBehind,
    ResumeClients,
)
from unisono._base.limits import MIB
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import (
    Buffer,
    ConfigurationChanged,
    ConfigurationKind,
    Delivered,
    FormAnew,
    Leave,
    Log,
    Multicast,
    RingLost,
    SendAll,
    Submitted,
    SyncFinished,
    Throttle,
)
from unisono._engine.core.membership_log import members_text, membership_text
from unisono._engine.limits import CLIENTS_OUTPUT_BYTES_MAX, REFUSED_MULTICASTS_MAX, TURN_ROUNDS_MAX
from unisono._engine.services.readers import BOUNDS, Bounds, Queue, Readers

QUEUE_CRITICAL: Final = 0.75
"""The send queue level at which clients are paused (totempg's critical q_level)."""
QUEUE_RELIEVED: Final = 0.5
"""The send queue level below which clients are resumed."""
READERS_NS: Final = 5 * MS
"""How often client output queues are polled while a lagging client is still reading."""
ASLEEP_NS: Final = 1_000 * MS
"""How often client output queues are polled when the ring is not waiting for any client."""
_ALL_MIB: Final = CLIENTS_OUTPUT_BYTES_MAX // MIB
_FOR_SERVICES: Final = frozenset(
    (
        ClientRequest,
        ClientConnected,
        ClientGone,
        DumpReport,
        KeysChanged,
        ConfigurationRead,
        ReloadAsked,
        ReadersBehind,
        Leave,
    )
)


class Ring(Protocol):
    """The ordering layer as `NodeCore` uses it: `Totem`, or a stub in tests."""

    @property
    def queue_level(self) -> float:
        """The fill level of the send queue, from 0 to 1."""

    def has_room(self, payload_bytes: int) -> bool:
        """Return True if a `Multicast` of this size would be accepted now."""

    def receive(self, datagram: Buffer, source: NodeId | None, now: Nanos) -> None:
        """Process one datagram from the network."""

    def submit(self, request: Any, now: Nanos) -> Submitted:
        """Process a request. Only a `Multicast` can be refused."""

    def send_alone(self, group: bytes, payload: Buffer, now: Nanos) -> list[Any] | None:
        """Send an agreed message immediately and return its effects, or None if it must be queued."""

    def receive_alone(
        self, datagram: Buffer, source: NodeId | None, now: Nanos
    ) -> Delivered | None:
        """Deliver the next message directly, or return None if `receive` must be used."""

    def expire(self, now: Nanos) -> None:
        """Handle all timers that are due."""

    def deadline(self) -> Nanos | None:
        """Return when `expire` must be called next, or None."""

    def drain(self, now: Nanos | None = None) -> list[Any]:
        """Remove and return the pending effects, in order."""


class ShortWay:
    """The policy for using the ring's fast paths; this default uses them whenever possible."""

    def send(self, ring: Ring, request: Multicast, now: Nanos) -> list[Any] | None:
        """Return the ring's effects, local delivery first, or None if `request` must be submitted."""
        return None if request.guarantee else ring.send_alone(request.group, request.payload, now)

    def receive(
        self, ring: Ring, datagram: Buffer, source: NodeId | None, now: Nanos
    ) -> Delivered | None:
        """Return the delivered message, or None if the datagram needs the general path."""
        return ring.receive_alone(datagram, source, now)


SHORT_WAY: Final = ShortWay()


class Services(Protocol):
    """The layer above the ring as `NodeCore` uses it: `ServiceManager`, or a stub in tests."""

    @property
    def accepting(self) -> bool:
        """Whether client requests are being accepted."""

    @property
    def agreed(self) -> bool:
        """Whether sync has completed for the current configuration."""

    def describe(self, client: ClientId) -> str:
        """Return a description of `client` for the log."""

    def receive(self, event: Any, now: Nanos) -> None:
        """Process a message or configuration change from the ring."""

    def submit(self, request: Any, now: Nanos) -> Any:
        """Process a request from a client or from the daemon."""

    def relay(
        self, client: ClientId, message: memoryview, send_alone: Any, now: Nanos
    ) -> list[Any] | None:
        """Send a client's message on the fast path and return the effects, or return None."""

    def expire(self, now: Nanos) -> None:
        """Handle all timers that are due."""

    def deadline(self) -> Nanos | None:
        """Return when `expire` must be called next, or None."""

    def drain(self) -> list[Any]:
        """Remove and return the pending effects, in order."""


class NodeCore:
    """One node's ring and services. The driver feeds it input and executes the drained effects."""

    __slots__ = (
        "_effects", "_has_ring_work", "_is_answering", "_is_asked", "_is_fed", "_is_unfinished",
        "_left", "_look_at", "_looked_at", "_queues", "_refused", "_refused_in_sync", "_ring",
        "_services", "_short_way", "_shown", "_view", "has_agreed", "paused", "readers",
    )  # fmt: skip

    def __init__(
        self,
        ring: Ring,
        services: Services,
        *,
        queues: Callable[[], Collection[Queue]] = tuple,
        bounds: Bounds = BOUNDS,
        shown: Collection[type] = (),
        short_way: ShortWay = SHORT_WAY,
    ) -> None:
        """Connect `ring` and `services`.

        Args:
            ring: The ordering layer.
            services: The layer that consumes ordered messages.
            queues: Returns the output queue of each local client.
            bounds: The limits on unread client output.
            observed: Types of internal events, such as `Delivered` or `Multicast`, that are also
                emitted as effects.
            fast_path: The fast path policy, which the simulator replaces.
        """
        self._ring = ring
        self._services = services
        self._queues = queues
        self._short_way = short_way
        self._shown = frozenset(shown)
        self._effects: list[Any] = []
        self._refused: deque[Multicast] = deque()
        self._refused_in_sync: deque[Multicast] = deque()
        self._has_ring_work = False
        """Whether the ring may have pending effects."""
        self._is_fed = False
        """Whether the services may have pending effects."""
        self._is_asked = False
        """Whether a request was submitted to the services since they were last drained."""
        self._is_unfinished = False
        self._look_at: Nanos | None = None
        """When to poll the clients' output queues next."""
        self._looked_at = -READERS_NS
        self._left: tuple[NodeId, ...] = ()
        self._view: ConfigurationChanged | None = None
        self.paused = True
        """Whether reading from clients is paused, as it is until the first sync completes."""
        self.has_agreed = False
        """Whether any sync has completed."""
        self._is_answering = False
        """Whether queries are still being answered while clients are paused."""
        self.readers = Readers(bounds)
        """Tracks how far local clients lag behind in reading their output."""

    # -- driver interface --------------------------------------------------------------------------

    def receive(self, datagram: Buffer, source: NodeId | None, now: Nanos) -> None:
        """Process one datagram, which must not be modified afterwards."""
        delivered = self._short_way.receive(self._ring, datagram, source, now)
        if delivered is None:
            self._ring.receive(datagram, source, now)
            self._has_ring_work = True
        else:
            self._deliver(delivered, now)

    def submit(self, request: Any, now: Nanos) -> bool:
        """Process a request, and return False if effects must be drained before the next one."""
        kind = type(request)
        if kind in _FOR_SERVICES:
            if self._is_asked:  # flush the previous request; only the last is left for `drain`
                self._take_services(now)
            self._services.submit(request, now)
            self._is_fed = self._is_asked = True
            return (
                self._ring.queue_level < QUEUE_CRITICAL
                and self._services.accepting
                and not self._refused
            )
        if kind is Multicast:
            self._order(request, now)
        elif kind is ClientBehind and request.is_slow and not self.readers.knows(request.client):
            self._look_at_readers(now)  # much more output may arrive before the next poll
        elif kind is ClientBehind:
            due = Nanos(max(now, self._looked_at + READERS_NS))
            if self._look_at is None or due < self._look_at:
                self._look_at = due
        else:
            self._tell_ring(request, now)
        return True

    def relay(self, client: ClientId, message: memoryview, now: Nanos) -> bool:
        """Try to send a client's single message on the fast path.

        On success the message is delivered locally at once and sent with the next `drain`.
        Otherwise return False; the caller must then use `submit`.
        """
        if (
            self.paused
            or self._is_fed
            or self._has_ring_work
            or self._effects
            or self._refused
            or self._is_unfinished
        ):
            return False
        effects = self._services.relay(client, message, self._ring.send_alone, now)
        if effects is None:
            return False
        if self._shown:
            self._show(Multicast(effects[0].group, effects[0].payload))
            self._show(effects[0])
        self._effects += effects[1:]
        return True

    def expire(self, now: Nanos) -> None:
        """Handle all timers that are due."""
        for machine in (self._ring, self._services):
            due = machine.deadline()
            if due is not None and due <= now:
                machine.expire(now)
        self._is_fed = self._has_ring_work = True
        if self._look_at is not None and self._look_at <= now:
            self._look_at_readers(now)

    def deadline(self) -> Nanos | None:
        """Return when `expire` must be called next: 0 for immediately, None for never."""
        if self._is_unfinished:
            return Nanos(0)
        due = self._ring.deadline()
        for other in (self._services.deadline(), self._look_at):
            if other is not None and (due is None or other < due):
                due = other
        return due

    def drain(self, now: Nanos) -> list[Any]:
        """Exchange events between the ring and the services, then return the pending effects."""
        if self._is_fed:
            self._take_services(now, is_last=True)
        if self._has_ring_work or self._is_fed:
            self._let_both_talk(now)
        if self.paused or not self._services.accepting:
            self._balance()
        done, self._effects = self._effects, []
        return done

    def _let_both_talk(self, now: Nanos) -> None:
        ring = self._ring
        self._is_unfinished = True
        for _ in range(TURN_ROUNDS_MAX):
            if self._is_fed:
                self._take_services(now, is_last=True)
            effects = ring.drain(now)
            if effects:
                self._take_ring(effects, now)
            elif not self._is_fed and not self._offer_refused(now):
                self._is_unfinished = self._has_ring_work = False
                break
        self._balance()

    # -- status ------------------------------------------------------------------------------------

    @property
    def refused(self) -> int:
        """The number of multicasts that are waiting for space in the send queue."""
        return len(self._refused) + len(self._refused_in_sync)

    @property
    def refused_bytes(self) -> int:
        """The total payload size of the multicasts that are waiting for space in the send queue."""
        return sum(len(each.payload) for each in (*self._refused, *self._refused_in_sync))

    # -- from the ring -----------------------------------------------------------------------------

    def _tell_ring(self, request: Any, now: Nanos) -> None:
        """Submit a request that the ring cannot refuse."""
        self._ring.submit(request, now)
        self._has_ring_work = True

    def _take_ring(self, effects: list[Any], now: Nanos) -> None:
        done = self._effects
        for effect in effects:
            kind = type(effect)
            if kind is Delivered:
                self._deliver(effect, now)
            elif kind is SendAll:
                if self._is_fed:  # deliver locally first, so that clients run while we send
                    self._take_services(now)
                done.append(effect)
            elif kind is ConfigurationChanged:
                self._install(effect, now)
            elif kind is RingLost:
                self._show(effect)
                self._services.submit(effect, now)
                self._is_fed = True
            else:
                done.append(effect)

    def _deliver(self, message: Delivered, now: Nanos) -> None:
        if self._shown:
            self._show(message)
        self._services.receive(message, now)
        self._is_fed = True

    def _install(self, change: ConfigurationChanged, now: Nanos) -> None:
        self._show(change)
        if change.kind is ConfigurationKind.TRANSITIONAL:
            self._left = change.left
        else:
            self._view = change
            ring, text = change.ring, membership_text(change, self._left)
            self._effects.append(Log(LogEvent.VIEW_INSTALLED, ring.rep, ring.seq, text))
        self._services.receive(change, now)
        self._is_fed = True

    # -- from the services -------------------------------------------------------------------------

    def _take_services(self, now: Nanos, *, is_last: bool = False) -> None:
        """Dispatch the services' effects.

        `is_last` means that no further message will follow that could share a datagram.
        """
        self._is_fed = self._is_asked = False
        done = self._effects
        effects = self._services.drain()
        is_alone = is_last and len(effects) == 1 and not self._refused
        for effect in effects:
            kind = type(effect)
            if kind is Multicast:
                alone = self._short_way.send(self._ring, effect, now) if is_alone else None
                if alone is None:
                    self._order(effect, now)
                else:
                    self._show(effect)
                    self._take_ring(alone, now)
            elif kind is SyncFinished:
                self.has_agreed = True
                self._tell_ring(effect, now)
                self._show(effect)
                if self._view is not None:
                    ring, text = effect.ring, members_text(self._view)
                    done.append(Log(LogEvent.MEMBERS_AGREED, ring.rep, ring.seq, text))
            elif kind is Leave or kind is FormAnew:  # the services have finished leaving
                self._tell_ring(effect, now)
            else:
                done.append(effect)

    def _show(self, effect: Any) -> None:
        if type(effect) in self._shown:
            self._effects.append(effect)

    # -- back-pressure -----------------------------------------------------------------------------

    def _order(self, request: Multicast, now: Nanos) -> None:
        """Submit a multicast to the ring, or queue it until the ring accepts it.

        Messages refused before a configuration change wait until sync completes. Sync messages use
        a separate queue, so that they are not blocked by them.
        """
        self._has_ring_work = True
        queue = self._refused if self._services.agreed else self._refused_in_sync
        if not queue and self._ring.submit(request, now) is Submitted.ACCEPTED:
            if self._shown:
                self._show(request)
            return
        # Clients are paused as soon as one message is queued, so reaching this limit is a bug.
        assert len(queue) < REFUSED_MULTICASTS_MAX
        queue.append(request)

    def _offer_refused(self, now: Nanos) -> bool:
        """Resubmit refused multicasts, and return True if the ring accepted any."""
        if self._refused_in_sync and self._offer(self._refused_in_sync, now):
            return True
        return bool(self._refused) and self._services.agreed and self._offer(self._refused, now)

    def _offer(self, queue: deque[Multicast], now: Nanos) -> bool:
        ring = self._ring
        is_taken = False
        while queue and ring.has_room(len(queue[0].payload)):
            if ring.submit(queue[0], now) is not Submitted.ACCEPTED:
                break
            self._show(queue.popleft())
            is_taken = True
        return is_taken

    def _balance(self) -> None:
        """Pause or resume the clients according to the send queue level and the sync state."""
        level = self._ring.queue_level
        if not self._services.accepting or self._refused or level >= QUEUE_CRITICAL:
            if not self.paused:
                self.paused = True
                self._effects += (PauseClients(), Log(LogEvent.CLIENTS_PAUSED))
        elif self.paused and level < QUEUE_RELIEVED:
            self.paused = False
            self._effects += (ResumeClients(), Log(LogEvent.CLIENTS_RESUMED))
        self._let_ask(level)

    def _let_ask(self, level: float) -> None:
        """Keep answering queries during sync, unless messages are backed up."""
        is_waiting = self._refused or self._refused_in_sync or level >= QUEUE_RELIEVED
        is_answering = self.paused and self.has_agreed and not is_waiting
        if is_answering != self._is_answering:
            self._is_answering = is_answering
            if self.paused:
                self._effects.append(AnswerClients() if is_answering else PauseClients())

    def _look_at_readers(self, now: Nanos) -> None:
        """Poll the client output queues, and hold groups or throttle the ring for lagging clients."""
        self._looked_at = now
        readers, queues = self.readers, self._queues()
        level, awake, asleep = readers.level, readers.awake, readers.asleep
        readers.look(queues, now)
        if readers.awake != awake:
            self.submit(ReadersBehind(readers.awake), now)
        if readers.level != level:
            self._tell_ring(Throttle(readers.level), now)
            if not level:
                self._effects.append(Log(LogEvent.RING_SLOWED))
            elif not readers.level:
                self._effects.append(Log(LogEvent.RING_UNSLOWED))
        if readers.asleep or asleep:
            self._tell_asleep(asleep, {each.client for each in queues})
        if readers.awake:
            self._look_at = Nanos(now + READERS_NS)
        elif any(each.output_bytes for each in queues):
            self._look_at = Nanos(now + ASLEEP_NS)
        else:
            self._look_at = None

    def _tell_asleep(self, before: dict[ClientId, int], present: set[ClientId]) -> None:
        """Log clients that stopped or resumed reading, and disconnect one if memory is short."""
        asleep, describe = self.readers.asleep, self._services.describe
        for client in asleep.keys() - before.keys():
            event = Log(LogEvent.CLIENT_ASLEEP, client, asleep[client], describe(client))
            self._effects.append(event)
        for client in (before.keys() - asleep.keys()) & present:
            self._effects.append(Log(LogEvent.CLIENT_AWAKE, client, 0, describe(client)))
        surplus = self.readers.surplus
        if surplus is not None:
            reason = (
                f"client is not reading and unread output of all clients exceeds {_ALL_MIB} MiB"
            )
            self._effects.append(Disconnect(surplus, reason, LogEvent.CLIENT_TOO_SLOW))
