"""Service synchronisation after a configuration change (Corosync: exec/sync.c).

The members first exchange their service lists. Each service then runs one phase, which ends when
every member's barrier has been delivered. Unisono members also send a hello with their levels.

All messages carry the ring id, and a new configuration aborts all services in any phase. Services
are initialised when the configuration arrives, not when their phase starts. There is no timeout:
only members are waited for, and the ring detects their failure.
"""

from enum import Enum
from typing import TYPE_CHECKING

from unisono._base.ids import NO_RING, NodeId
from unisono._base.levels import common
from unisono._base.log_events import LogEvent
from unisono.engine.agreement import Agreement
from unisono.engine.ring_interface import (
    ConfigurationChanged,
    ConfigurationKind,
    Delivered,
    Multicast,
    SyncFinished,
)
from unisono.engine.services.service import ServiceContext
from unisono.engine.wire.announcement import COROSYNC_LEVEL
from unisono.engine.wire.service.extension import Hello, decode_hello, encode_hello
from unisono.engine.wire.service.header import GROUP_EXTENSION, GROUP_SYNC
from unisono.engine.wire.service.sync import (
    Barrier,
    decode_sync,
    encode_barrier,
    encode_service_build,
)

if TYPE_CHECKING:
    from unisono.engine.status import ReleaseStatus, SyncStatus


class SyncState(Enum):
    """The progress of synchronisation in the current configuration."""

    WAITING = "waiting"
    """No regular configuration is installed."""
    BUILDING = "building"
    """Service lists are being collected."""
    RUNNING = "running"
    """A service's phase is running and its barriers are being collected."""
    FINISHED = "finished"


class Sync:
    """The state machine that runs the services' synchronisation phases."""

    __slots__ = (
        "_arrived",
        "_context",
        "_participants",
        "_phase",
        "_services",
        "_survivors",
        "aborted",
        "releases",
        "state",
    )

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        context.end_phase = self.end_phase
        self._participants = {
            service.id: service for service in context.services if service.has_phase
        }
        self._services: list[int] = []
        """The union of all members' service ids, sorted once the phases start."""
        self._arrived: set[NodeId] = set()
        """The members whose service list or barrier for the current phase has arrived."""
        self._survivors: frozenset[NodeId] = frozenset()
        self._phase = 0
        self.state = SyncState.WAITING
        self.aborted = 0
        self.releases: list[ReleaseStatus] = []
        """What the members ran at the last complete synchronisation."""

    @property
    def phase_service(self) -> int | None:
        """The id of the service whose phase is running, or None."""
        return self._services[self._phase] if self.state is SyncState.RUNNING else None

    def status(self) -> "SyncStatus":
        """Return the state, the current service and the number of aborted synchronisations."""
        return {
            "state": self.state.value,
            "service": self.phase_service,
            "aborted": self.aborted,
        }

    # -- configurations ----------------------------------------------------------------------------

    def change(self, event: ConfigurationChanged) -> None:
        """Abort any running synchronisation, and start a new one for a regular configuration."""
        self._context.is_synced = False
        self._context.is_transitional = event.kind is ConfigurationKind.TRANSITIONAL
        self._abort()
        if event.kind is ConfigurationKind.TRANSITIONAL:
            self._survivors = frozenset(event.members)
        else:
            self._begin(event)

    def _abort(self) -> None:
        if self.state in (SyncState.BUILDING, SyncState.RUNNING):
            self.aborted += 1
            self._context.on_log(
                LogEvent.SYNC_ABORTED, self._context.ring.rep, self._context.ring.seq
            )
            for service in self._context.services:
                service.sync_abort()
        self.state = SyncState.WAITING

    def _begin(self, event: ConfigurationChanged) -> None:
        context = self._context
        context.ring = event.ring
        context.members = tuple(sorted(event.members))
        self.state = SyncState.BUILDING
        self._services = []
        self._arrived.clear()
        context.hellos.begin(context.members)
        context.on_log(LogEvent.SYNC_STARTED, event.ring.rep, event.ring.seq)
        survivors = self._survivors.intersection(event.members)
        self._survivors = frozenset()
        for service in context.services:
            service.sync_init(survivors)
        hello = Hello(event.ring, context.settings_held, context.announcement)
        service_list = encode_service_build(event.ring, sorted(self._participants))
        context.effects.append(Multicast(GROUP_SYNC, service_list))
        context.effects.append(Multicast(GROUP_EXTENSION, encode_hello(hello)))

    # -- messages ----------------------------------------------------------------------------------

    def receive(self, event: Delivered) -> None:
        """Handle a service list or barrier, ignoring those from other rings."""
        message, origin = decode_sync(event.payload), event.origin
        if message.ring != self._context.ring or origin not in self._context.members:
            return
        if isinstance(message, Barrier):
            if self.state is SyncState.RUNNING:
                self._arrived.add(origin)
                if self._is_complete():
                    self._activate()
        elif self.state is SyncState.BUILDING:
            self._arrived.add(origin)
            self._services.extend(message.services)
            if self._is_complete():
                self._services = sorted(set(self._services))
                self._phase = -1
                self.state = SyncState.RUNNING
                self._next_phase()

    def hello(self, event: Delivered) -> None:
        """Record that a member runs Unisono, if its hello is for the current synchronisation."""
        context, hello = self._context, decode_hello(event.payload)
        if hello.ring == context.ring and not context.is_synced:
            context.hellos.report(event.origin, hello)

    def _is_complete(self) -> bool:
        return len(self._arrived) == len(self._context.members)

    # -- phases ------------------------------------------------------------------------------------

    def _activate(self) -> None:
        participant = self._participants.get(self._services[self._phase])
        if participant is not None:
            participant.sync_activate()
        self._next_phase()

    def _next_phase(self) -> None:
        self._arrived.clear()
        self._phase += 1
        if self._phase == len(self._services):
            self._finish()
            return
        # For a service that only other members have, just send the barrier.
        participant = self._participants.get(self._services[self._phase])
        if participant is not None:
            participant.sync_process()
        if participant is None or not participant.holds_phase:
            self.end_phase()

    def end_phase(self) -> None:
        """Send this node's barrier for the current phase."""
        self._context.effects.append(Multicast(GROUP_SYNC, encode_barrier(self._context.ring)))

    def _finish(self) -> None:
        context = self._context
        self.state = SyncState.FINISHED
        self.releases = list_releases(context.hellos)
        context.level = negotiate_level(context.hellos)
        context.all_unisono = context.level > COROSYNC_LEVEL
        context.all_unisono_ring = context.ring if context.all_unisono else NO_RING
        context.is_synced = True
        for service in context.services:
            service.quorum_known()
        context.effects.append(SyncFinished(context.all_unisono, context.ring, context.level))
        context.on_log(LogEvent.SYNC_FINISHED, context.ring.rep, context.ring.seq)
        for service in context.services:
            service.resumed()


def negotiate_level(hellos: Agreement[Hello]) -> int:
    """Return the highest level that all members support, which may be `COROSYNC_LEVEL`.

    The hellos are delivered in the same order everywhere, so all members choose the same level at
    the same point. Nothing is stored: the level falls again as soon as an older release joins.
    """
    if not hellos.is_complete:
        return COROSYNC_LEVEL
    return common(hello.announcement.levels for hello in hellos.reports.values()) or COROSYNC_LEVEL


def list_releases(hellos: Agreement[Hello]) -> "list[ReleaseStatus]":
    """Return what each member runs, once the synchronisation has finished."""
    return [_release(node, hellos.reports.get(node)) for node in hellos.members]


def _release(node: NodeId, hello: Hello | None) -> "ReleaseStatus":
    if hello is None:
        return {"node": node, "software": "corosync", "release": "", "levels": [0, 0]}
    levels, release = hello.announcement
    return {"node": node, "software": "unisono", "release": release, "levels": list(levels)}
