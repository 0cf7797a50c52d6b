"""A simulated node, which drives the daemon's `NodeCore` in virtual time.

`SimulatedNode` plays the role of Corosync's exec/main.c. Effects are executed one at a time, in
order, and the node can crash between any two. Each node has its own `NodeClock`, `StateDisk` and
`ConfigurationFile`, and shares the `World` with the others. The core sees only the node's clock,
whereas the trace uses global time. The node never decides to inject a fault itself.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeAlias

from unisono._base.ids import MS, NO_RING, ClientId, Nanos, NodeId, RingId
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.changes import (
    ConfigurationRead,
    CryptoProposed,
    CryptoReloaded,
    CryptoStepDue,
    ReadConfiguration,
    ReloadRequested,
    SettingsChanged,
)
from unisono.engine.config.settings import RingSettings, TransportSettings
from unisono.engine.core import NodeCore, Services
from unisono.engine.ipc_interface import (
    ClientBehind,
    ClientDisconnected,
    ClientRequest,
    Disconnect,
    ExpectedVotesStored,
    HoldClient,
    Notify,
    NotifyAll,
    PauseClients,
    ReleaseClient,
    Reply,
    ResumeClients,
    ResumeControlClients,
    ShutDown,
    StoreExpectedVotes,
)
from unisono.engine.limits import SEND_QUEUE_BYTES_MAX
from unisono.engine.net.links.events import DIRECT_PREFIX
from unisono.engine.quorum import Electorate
from unisono.engine.ring_interface import (
    ConfigurationChanged,
    ConfigurationKind,
    DeadlineMissed,
    Delivered,
    Discard,
    Guarantee,
    LeaseChanged,
    Leave,
    Left,
    Multicast,
    NodeDown,
    RingInstalled,
    SendAll,
    SendLease,
    SendTo,
    StoreRingSeq,
    StoreVote,
    SyncFinished,
)
from unisono.engine.services import ServiceManager
from unisono.engine.services.readers import BOUNDS
from unisono.engine.totem import Reconfigure, Start, State, Totem
from unisono.engine.totem.ring_sequence import next_incarnation
from unisono.testing.simulator import trace
from unisono.testing.simulator.hardware import (
    ConfigurationFile,
    NodeClock,
    StateDisk,
)
from unisono.testing.simulator.local_clients import Bypass, IpcInterface, PendingRequest
from unisono.testing.simulator.messages import key_of
from unisono.testing.simulator.network import Inlet, Network
from unisono.testing.simulator.packet_observer import TAPPED_GROUPS, PacketObserver
from unisono.testing.simulator.scheduler import Livelock, Scheduler

INBOX_BYTES_MAX: Final = 2_179_072
"""The size of the socket's receive buffer, equal to Corosync's SO_RCVBUF."""
READ_PER_WAKE_MAX: Final = 64
"""The number of datagrams that a driver reads before checking its timers (decision D1)."""
EFFECTS_PER_CALL_MAX: Final = 100_000
BUFFERED_MULTICASTS_MAX: Final = 512
"""The limit on multicasts buffered in the core. Clients are paused long before it is reached."""
READING_NS: Final = 3 * MS
"""The time that the daemon takes to read its configuration file."""
SYNC: Final = "sync"
"""The pseudo-state for the part of `State.OPERATIONAL` in which the services synchronise."""
_GATHER: Final = list(State).index(State.GATHER)
"""The number by which the log identifies that state."""
TRACED_EVENTS: Final = (
    Delivered,
    ConfigurationChanged,
    Multicast,
    SyncFinished,
    LeaseChanged,
)
"""The events between ring and services that the core exposes for the trace."""
Notification: TypeAlias = (
    ClientDisconnected | ClientBehind | ConfigurationRead | ExpectedVotesStored | ReloadRequested
)
"""Inputs that reach the services even while client requests are paused."""


@dataclass(slots=True)
class World:
    """The state shared by all nodes of a cluster."""

    scheduler: Scheduler
    network: Network
    trace: trace.Trace
    epochs: dict[NodeId, int]
    """The number of times that each node has lost its storage."""
    log_events: dict[LogEvent, int]
    members: tuple[NodeId, ...]
    """All nodes in the configuration."""
    transports: dict[NodeId, TransportSettings] = field(default_factory=dict)
    """The transport settings with which each daemon started (knet only)."""
    expected_votes: dict[NodeId, int] = field(default_factory=dict)
    """The highest expected votes that each node has stored on disk."""
    uses_transport_fast_path: Callable[[], bool] = bool
    """Decides whether the next datagram may use the transport's fast path."""
    uses_core_fast_path: Callable[[], bool] = bool
    """Decides whether the next client request may use the node core's fast path."""


@dataclass(frozen=True, slots=True)
class Trap:
    """A crash that occurs `effects` effects after the ring enters `state`.

    `state` is a `State` value or `SYNC`. The trap expires at time `until`.
    """

    state: str
    effects: int
    until: int


class SimulatedNode:
    """A simulated host with persistent storage and a daemon that can crash, restart and pause."""

    def __init__(
        self,
        node: NodeId,
        world: World,
        settings: RingSettings,
        create_services: Callable[[NodeId, RingSettings], Services],
        *,
        previous_incarnations: int = 0,
    ) -> None:
        self.node = node
        self.world = world
        self.settings = settings
        """The ring settings for the next start."""
        self.known = world.members
        """The nodelist for the next start."""
        self.active_config = (settings, world.members)
        """The ring settings and nodelist that were used at the last start."""
        self.disk = StateDisk(world.scheduler)
        self.process = trace.Process(node, previous_incarnations)
        self.totem: Totem | None = None
        self.services: Services = create_services(node, settings)
        self.ipc: IpcInterface | None = None
        self.on_direct: Callable[[memoryview, NodeId], None] | None = None
        """Receives the contents of the datagrams that bypass the ring, until the next crash."""
        self.paused = False
        self.crash_after: int | None = None
        """If set, the node crashes after executing this many more effects."""
        self.crash_in_send: tuple[int, int] | None = None
        """If set, (skips, choice) for a crash partway through a multicast; see `_send_some`."""
        self.trap: Trap | None = None
        self._held: Counter[ClientId | None] = Counter()
        """The number of holds on each client. The requests of a held client are not read."""
        self.waiting: deque[PendingRequest] = deque()
        self._create_services = create_services
        self.core: NodeCore | None = None
        self._effects: deque[Any] = deque()
        self._notifications: deque[Notification] = deque()
        self.file = ConfigurationFile()
        self._syncing = False
        self._clean = False
        self._is_driving = False
        self._has_input = False
        """Whether the core has received input since it was last drained."""
        self._inbox: deque[tuple[bytes, Any]] = deque()
        """The unread datagrams and their sources."""
        self._inbox_bytes = 0
        self._rings: dict[RingId, trace.Ring] = {}
        self._current: RingId = NO_RING
        self._timer_at: int | None = None
        self._cost_ns = 0
        self._is_processing = False
        self._batch = 0
        self._clock = NodeClock(world.scheduler)
        self._observer = PacketObserver(self.process, world.trace, world.scheduler, world.epochs)
        self._add = world.trace.add
        self._message_listeners = world.trace.subscribers(trace.MessageSent)
        self._handlers: dict[type, Callable[[Any], None]] = {
            SendTo: self._send_to,
            SendAll: self._send_all,
            StoreRingSeq: self._store,
            Delivered: self._deliver,
            ConfigurationChanged: self._install,
            Log: self._on_log,
            Left: self._leave_done,
            Discard: self._discard,
            LeaseChanged: self._lease_changed,
            SendLease: self._ignore,
            RingInstalled: self._ignore,
            DeadlineMissed: self._ignore,
            NodeDown: self._ignore,
            Electorate: self._ignore,
            StoreVote: self._ignore,
            Multicast: self._sent,
            SyncFinished: self._sync_finished,
            Reply: self._client_effect,
            Notify: self._client_effect,
            NotifyAll: self._client_events,
            Disconnect: self._client_effect,
            HoldClient: lambda effect: self._held.update([effect.client]),
            ReleaseClient: lambda effect: self._held.subtract([effect.client]),
            ResumeControlClients: self._ignore,
            PauseClients: self._ignore,
            ResumeClients: self._ignore,
            ShutDown: self._shut_down,
            StoreExpectedVotes: self._store_expected_votes,
            ReadConfiguration: self._read_configuration,
            SettingsChanged: self._settings_changed,
            CryptoProposed: self._ignore,
            CryptoReloaded: self._ignore,
            CryptoStepDue: self._ignore,
        }
        world.network.attach(node, self.arrive)

    @property
    def running(self) -> bool:
        """Whether the daemon is running, even if paused."""
        return self.totem is not None

    @property
    def idle(self) -> bool:
        """Whether there are no unread client requests and no unsent messages."""
        core, totem = self.core, self.totem
        is_empty = (
            core is None
            or totem is None
            or not (core.refused or core.waiting_bytes or totem.queue_level)
        )
        return not self.waiting and is_empty

    @property
    def backoff_remaining_ns(self) -> int:
        """The time until the ring's last join back-off expires."""
        return 0 if self.totem is None else max(0, self.totem.join_backoff_until - self._clock.now)

    def is_involved_with(self, node: NodeId) -> bool:
        """Return True if the daemon may still act on a ring that `node` created."""
        if self.totem is None:
            return False
        reps = (self._current.rep, self.totem.ring.rep)
        return self.paused or bool(self._inbox) or node in reps

    @property
    def bytes_waiting(self) -> int:
        """An estimate of the message bytes still queued in the clients, the core and the ring."""
        held = 0 if self.core is None else self.core.waiting_bytes
        held += sum(waiting.size for waiting in self.waiting)
        return held + int((self.totem.queue_level if self.totem else 0) * SEND_QUEUE_BYTES_MAX)

    # -- lifecycle ---------------------------------------------------------------------------------

    def start(self, *, keep_store: bool = True, stores_back: int = 0) -> None:
        """Start a new incarnation of the daemon.

        With `keep_store=False`, the stored ring sequence is lost. With `stores_back`, the daemon
        finds the value from that many writes ago, as after restoring a snapshot.
        """
        assert self.totem is None, f"the daemon on node {self.node} is already running"
        if self.file.ring is not None:  # a reload leaves this key for the next start
            self.settings = replace(self.settings, net_mtu_bytes=self.file.ring.net_mtu_bytes)
        disk, before = self.disk, self.disk.earlier
        kept = keep_store and not (stores_back and before)
        if not kept and disk.ring_seq is not None:
            disk.ring_seq = before[max(0, len(before) - stores_back)] if keep_store else None
            self.world.epochs[self.node] = self.world.epochs.get(self.node, 0) + 1
            self.world.expected_votes.pop(self.node, None)
            before.clear()
        self.process = trace.Process(self.node, self.process.incarnation + 1)
        was_behind = disk.is_behind
        ring_seq, reserved = next_incarnation(disk.ring_seq or 0)
        disk.write_now(reserved)  # a daemon is invisible to its peers until this write completes
        self._observer.begin(self.process)
        self._add(
            trace.Booted(
                self._now,
                self.process,
                ring_seq,
                kept,
                _summarise_settings(self.settings),
                was_behind,
            )
        )
        self.totem = Totem(self.settings, self.node, ring_seq, reserved=reserved, known=self.known)
        self.active_config = (self.settings, self.known)
        self.services = self._create_services(self.node, self.settings)
        self._effects.clear()
        self._notifications.clear()
        self._rings.clear()
        self._current = NO_RING
        self._syncing = self._clean = self.paused = False
        self._empty_inbox()
        self._held.clear()
        self._is_processing = False
        self._timer_at = None
        ipc = self.ipc
        self.core = NodeCore(
            self.totem,
            self.services,
            queues=tuple if ipc is None else ipc.queues,
            bounds=BOUNDS if ipc is None else ipc.bounds,
            observed=TRACED_EVENTS,
        )
        self.submit(Start())

    def crash(self) -> None:
        """Kill the daemon between two effects. Its stored state survives."""
        if self.totem is None:
            return
        self.totem = self.core = self.on_direct = None
        self.disk.lose_pending_writes()
        self.crash_after = self.crash_in_send = self.trap = None
        self.paused = False
        self._clock.run()
        self._effects.clear()
        self._empty_inbox()
        self.waiting.clear()
        self._add(trace.Crashed(self._now, self.process, self._clean))
        if self.ipc is not None:
            self.ipc.on_daemon_exit()

    def cancel_crash(self) -> None:
        """Cancel any pending crash."""
        self.crash_after = self.crash_in_send = self.trap = None

    def leave(self) -> None:
        """Ask the daemon to leave the ring cleanly and exit."""
        self.submit(Leave())

    def submit(self, request: Any) -> None:
        """Submit a request from the daemon itself, unless it is paused or down."""
        if self.core is not None and not self.paused:
            self.core.submit(request, self._clock.now)
            self._drive()

    def pause(self, *, clock_too: bool = False) -> None:
        """Suspend the process (SIGSTOP), so that datagrams queue up and timers do not fire.

        With `clock_too`, the node's clock also stops, as in a paused virtual machine, and the
        process cannot detect the pause.
        """
        if self.totem is not None:
            self.paused = True
            if clock_too:
                self._clock.stop()

    def resume(self) -> None:
        """Resume the process, which reads its queued datagrams and then checks its timers."""
        if not self.paused:
            return
        self.paused = False
        self._clock.run()
        if self._cost_ns and self._inbox:
            self._schedule_processing()
            return
        self._catch_up()

    def slow_down(self, cost_ns: int) -> None:
        """Set the processing time per datagram. 0 restores full speed."""
        self._cost_ns = cost_ns
        if not cost_ns and self.totem is not None and not self.paused:
            self._catch_up()

    def drift(self, parts_per_million: int) -> None:
        """Make the node's clock run fast by the given rate, or slow if negative."""
        if parts_per_million or self._clock.is_skewed:
            self._clock.drift(parts_per_million)
            self._clock_changed()

    def leap(self, nanoseconds: int) -> None:
        """Jump the node's clock forward."""
        self._clock.leap(nanoseconds)
        self._clock_changed()

    def _clock_changed(self) -> None:
        self._timer_at = None
        if self.totem is not None and not self.paused:
            self._expire_due()

    def _catch_up(self) -> None:
        while self._inbox and not self.paused:
            for _ in range(min(READ_PER_WAKE_MAX, len(self._inbox))):
                if not self._inbox:
                    break
                self._read(*self._take())
            self._expire_due()
        self._expire_due()

    def _take(self) -> tuple[bytes, Any]:
        datagram, source = self._inbox.popleft()
        self._inbox_bytes -= len(datagram)
        return datagram, source

    def _schedule_processing(self) -> None:
        if not self._is_processing:
            self._is_processing = True
            incarnation = self.process.incarnation
            self.world.scheduler.after(self._cost_ns, self._process_next, incarnation)

    def _process_next(self, incarnation: int) -> None:
        """Process one datagram on a slow node, checking the timers after each batch."""
        if incarnation != self.process.incarnation or self.totem is None:
            return
        self._is_processing = False
        if self.paused or not self._inbox:
            return
        self._read(*self._take())
        self._batch += 1
        if not self._inbox or self._batch >= READ_PER_WAKE_MAX:
            self._batch = 0
            self._expire_due()
        if self._inbox and self._cost_ns:
            self._schedule_processing()

    def offer(self, waiting: PendingRequest) -> None:
        """Queue a client request, which the daemon reads once it accepts requests."""
        if self.totem is None:
            return
        self.waiting.append(waiting)
        if not self._is_driving and not self.paused:
            self._drive()

    def post_notification(self, notification: Notification) -> None:
        """Pass a notification to the core, even while client requests are paused."""
        if self.totem is not None:
            self._notifications.append(notification)
            if not self._is_driving and not self.paused:
                self._drive()

    @property
    def is_reloading(self) -> bool:
        """Whether this daemon is taking part in a configuration reload."""
        return (
            self.running
            and isinstance(self.services, ServiceManager)
            and self.services.is_reloading
        )

    def request_reload(self) -> None:
        """Request a configuration reload (SIGHUP). This does nothing on a node without services."""
        if isinstance(self.services, ServiceManager):
            self.post_notification(ReloadRequested())

    def withdraw(self, client: ClientId) -> None:
        """Discard the requests from `client` that the daemon has not read."""
        self.waiting = deque(
            pending for pending in self.waiting if pending.request.client != client
        )

    def arrive(self, datagram: bytes, source: NodeId) -> None:
        """Receive a datagram from the network."""
        if self.totem is None:
            return
        if not self.paused and not self._cost_ns:
            self._read(datagram, source)
        elif self._inbox_bytes + len(datagram) <= INBOX_BYTES_MAX:
            self._inbox.append((datagram, source))
            self._inbox_bytes += len(datagram)
            if not self.paused:
                self._schedule_processing()

    def send_direct(self, target: NodeId, datagram: bytes) -> None:
        """Send a datagram that starts with `DIRECT_PREFIX`, unless the node is paused or down."""
        if self.totem is not None and not self.paused:
            self._transmit_direct(target, datagram)

    def _transmit_direct(self, target: NodeId, datagram: bytes) -> None:
        self.world.network.send(self.node, target, datagram)

    def _take_direct(self, datagram: bytes, source: NodeId) -> bool:
        """Pass on a datagram that bypasses the ring, or return False for any other."""
        if self.on_direct is None or not datagram.startswith(DIRECT_PREFIX):
            return False
        self.on_direct(memoryview(datagram)[len(DIRECT_PREFIX) :], source)
        return True

    def intercept(self, wrap: Callable[[Inlet], Inlet]) -> None:
        """Wrap the callback through which datagrams reach the ring."""
        # Replace the attribute, so that callers other than the network are intercepted too.
        setattr(self, "arrive", wrap(self.arrive))  # noqa: B010  # mypy rejects assignment to a method.
        self.world.network.attach(self.node, self.arrive)

    # -- driver loop -------------------------------------------------------------------------------

    def _read(self, datagram: bytes, source: NodeId) -> None:
        core = self.core
        if core is not None and not (self.on_direct and self._take_direct(datagram, source)):
            self._observer.read(datagram)
            core.receive(datagram, source, self._clock.now)
            self._drive()

    def _drive(self) -> None:
        """Execute effects and read client requests until neither is left, then set the timer."""
        assert not self._is_driving, "the driver is not reentrant"
        self._is_driving = self._has_input = True
        effects = self._effects
        budget = EFFECTS_PER_CALL_MAX
        now = self._clock.now
        while (core := self.core) is not None:
            if self._has_input:
                self._has_input = False
                effects.extend(core.drain(now))
                if core.refused:
                    self._measure("kept multicasts", core.refused, BUFFERED_MULTICASTS_MAX)
            if self.trap is not None:
                self._check_trap(self.trap)
            if not effects:
                if self._notifications:
                    core.submit(self._notifications.popleft(), self._clock.now)
                    self._has_input = True
                elif not (self.waiting and self._read_client(core)):
                    self._set_timer(core.deadline())
                    break
            while effects:
                budget -= 1
                if budget < 0:
                    raise Livelock(
                        f"node {self.node} produced more than {EFFECTS_PER_CALL_MAX} effects "
                        f"in one step; next: {effects[0]}"
                    )
                self._execute(effects.popleft())
        self._is_driving = False

    def _execute(self, effect: Any) -> None:
        if self.crash_after is not None:
            if self.crash_after <= 0:
                self.crash()
                return
            self.crash_after -= 1
        self._handlers[type(effect)](effect)

    def _check_trap(self, trap: Trap) -> None:
        assert self.totem is not None
        state = self.totem.state
        in_sync = state is State.OPERATIONAL and self._syncing
        if self.world.scheduler.now > trap.until:
            self.trap = None
        elif state.value == trap.state or (in_sync and trap.state == SYNC):
            self.trap = None
            self.crash_after = trap.effects

    def _read_client(self, core: NodeCore) -> bool:
        """Pass one client request to the core. Return False if none can be read."""
        if core.paused:
            return False
        held = self._held
        at = next(
            (at for at, pending in enumerate(self.waiting) if not held.get(pending.client)), None
        )
        if at is None:
            return False
        waiting = self.waiting[at]
        del self.waiting[at]
        if waiting.on_read is not None:
            waiting.on_read()
        request, now = waiting.request, self._clock.now
        if isinstance(request, Bypass):
            return True
        used_fast_path = (
            isinstance(request, ClientRequest)
            and self.world.uses_core_fast_path()
            and (
                core.relay(request.client, request.message, now)
                or core.submit_run(request.client, [request.message], now)
            )
        )
        if not used_fast_path:
            core.submit(request, now)
        self._has_input = True
        return True

    def _set_timer(self, due: int | None) -> None:
        """Arrange to wake up by `due`, the core's deadline on this node's clock."""
        if due is None:
            return
        if self._clock.is_skewed:
            due = self._clock.to_global_time(due)
        timer_at = self._timer_at
        if timer_at is None or due < timer_at:
            self._timer_at = due
            self.world.scheduler.at(due, self._wake, self.process.incarnation, due)

    def _wake(self, incarnation: int, due: int) -> None:
        if incarnation != self.process.incarnation or due != self._timer_at:
            return
        self._timer_at = None
        if not self.paused and not (self._cost_ns and self._inbox):
            self._expire_due()

    def _expire_due(self) -> None:
        core = self.core
        if core is None:
            return
        now = self._clock.now
        due = core.deadline()
        if due is not None and due <= now:
            core.expire(now)
        elif not (self._notifications or self.waiting or self._has_input):
            self._set_timer(due)
            return
        self._drive()

    # -- effect handlers ---------------------------------------------------------------------------

    def _send_to(self, effect: SendTo) -> None:
        self._observer.token_sent(effect.datagram)
        self.world.network.send(self.node, effect.target, effect.datagram)

    def _send_all(self, effect: SendAll) -> None:
        self._observer.sent(effect.datagrams)
        if self.crash_in_send is None:
            self.world.network.send_all(self.node, effect.datagrams)
        else:
            self._send_some(effect.datagrams, *self.crash_in_send)

    def _send_some(self, datagrams: list[bytes], skips: int, choice: int) -> None:
        """Skip this multicast, or send only part of it and crash.

        The lowest bit of `choice` orders the copies by datagram rather than by target, and the
        other bits select how many are sent.
        """
        network = self.world.network
        if skips:
            self.crash_in_send = (skips - 1, choice)
            network.send_all(self.node, datagrams)
            return
        copies = network.fan_out(self.node, datagrams)
        if choice & 1:
            copies = [
                copy for first in range(len(datagrams)) for copy in copies[first :: len(datagrams)]
            ]
        for target, datagram in copies[: (choice >> 1) % (len(copies) or 1)]:
            network.send(self.node, target, datagram)
        self.crash()

    def _store(self, effect: StoreRingSeq) -> None:
        assert self.totem is not None
        self.disk.write(effect.seq, self.totem.confirm_reservation)

    def _store_expected_votes(self, effect: StoreExpectedVotes) -> None:
        self.world.expected_votes[self.node] = effect.votes
        self.post_notification(ExpectedVotesStored(effect.votes))

    def _deliver(self, effect: Delivered) -> None:
        key = key_of(effect.group, effect.payload)
        ring = self._rings.get(effect.ring)
        self._add(trace.Delivered(self._now, self.process, effect.origin, key, ring, effect.seq))
        if effect.group in TAPPED_GROUPS:
            current = self._rings.get(self._current)
            self._observer.delivered(effect.origin, effect.group, effect.payload, current)

    def _install(self, effect: ConfigurationChanged) -> None:
        regular = effect.kind is ConfigurationKind.REGULAR
        ring = self._rings.get(effect.ring)
        if ring is None:
            ring = self._rings[effect.ring] = self._observer.identify(effect.ring)
        if regular:
            # Forget the old ring: none of its messages may be delivered from now on.
            self._current = effect.ring
            self._rings = {effect.ring: ring}
        self._syncing = True
        self._add(
            trace.Installed(
                self._now, self.process, regular, ring, effect.members, effect.left, effect.joined
            )
        )

    def _sent(self, effect: Multicast) -> None:
        key = key_of(effect.group, effect.payload)
        safe = effect.guarantee is Guarantee.SAFE
        self._add(trace.Sent(self._now, self.process, key, safe, self._syncing))
        for listener in self._message_listeners:
            listener(trace.MessageSent(self._now, self.process, bytes(effect.payload)))
        if effect.group in TAPPED_GROUPS:
            current = self._rings.get(self._current)
            self._observer.submitted(effect.group, effect.payload, current)

    def _sync_finished(self, effect: SyncFinished) -> None:
        assert self.totem is not None
        if effect.ring != self._current:
            return
        self._syncing = False
        self._add(trace.Synced(self._now, self.process, effect.all_unisono))
        # Otherwise the core is already on a later ring.
        if self.services.agreed and self.totem.ring == effect.ring:
            self._observer.quorum_evaluated(self.services)
        self._observer.quorum_reported(self.services)
        self._measure("send queue permille", int(self.totem.queue_level * 1000), 1000)

    def _on_log(self, effect: Log) -> None:
        log_events = self.world.log_events
        log_events[effect.event] = log_events.get(effect.event, 0) + 1
        if effect.a == _GATHER and effect.event is LogEvent.STATE_ENTERED:
            self.world.trace.emit(trace.Gathering(self._now, self.process))

    def _discard(self, effect: Discard) -> None:
        self._empty_inbox()

    def _lease_changed(self, effect: LeaseChanged) -> None:
        if isinstance(self.services, ServiceManager):
            self._observer.quorum_reported(self.services)

    def _ignore(self, effect: Any) -> None:
        """Ignore an effect that matters only to the real driver."""

    def _leave_done(self, effect: Left) -> None:
        self._clean = True
        self.crash()

    def _client_effect(self, effect: Reply | Notify | Disconnect) -> None:
        assert self.ipc is not None, (
            f"node {self.node} has no clients, but the core produced {effect}"
        )
        self.ipc.handle_effect(effect)

    def _client_events(self, effect: NotifyAll) -> None:
        for event in effect.split():
            self._client_effect(event)

    def _read_configuration(self, effect: ReadConfiguration) -> None:
        assert isinstance(self.services, ServiceManager), (
            "a configuration reload requires the services layer"
        )
        incarnation, running = self.process, self.services.settings

        def read() -> None:
            if self.process == incarnation:
                self.post_notification(self.file.read(effect, running))

        self.world.scheduler.after(READING_NS, read)

    def _settings_changed(self, effect: SettingsChanged) -> None:
        assert self.core is not None
        mtu_bytes, self.settings = self.settings.net_mtu_bytes, effect.changes.settings.ring
        assert self.settings.net_mtu_bytes == mtu_bytes, "netmtu must await a restart"
        self._add(trace.Reconfigured(self._now, self.process, _summarise_settings(self.settings)))
        self.core.submit(Reconfigure(self.settings, self.known), self._clock.now)
        self._has_input = True

    def _shut_down(self, effect: ShutDown) -> None:
        if effect.clean and self.core is not None:
            self.core.submit(Leave(), self._clock.now)
            self._has_input = True
        else:
            self.crash()

    # -- helpers -----------------------------------------------------------------------------------

    @property
    def _now(self) -> Nanos:
        return self.world.scheduler.now

    def _measure(self, what: str, value: int, bound: int) -> None:
        self._add(trace.Measured(self._now, self.process, what, value, bound))

    def _empty_inbox(self) -> None:
        self._inbox.clear()
        self._inbox_bytes = 0


def _summarise_settings(settings: RingSettings) -> str:
    return f"token={settings.token_timeout_ns // MS} window={settings.window_size}"
