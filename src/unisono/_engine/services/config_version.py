"""Configuration version: every node tells its configuration version, and the highest survives.

Interface:   service 0, handler 0; the base of the service that clients know (cmap).
Corosync:    corosync exec/cmap.c (cmap_sync_*).
Invariants:  a node checks its version when it first meets others, also when it is absorbed into
             their ring; who has been in company already goes on beside a newer one, so that a
             new version can be rolled out node by node (corosync.conf(5), config_version).
"""

from typing import TYPE_CHECKING

from unisono._base.event import event
from unisono._base.ids import NodeId
from unisono._base.ipc_interface import Service as ServiceId
from unisono._base.ipc_interface import ShutDown
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Delivered
from unisono._base.wire.service import cmap as wire
from unisono._engine.services.service import EXIT_KILLED, Service, ServiceContext

if TYPE_CHECKING:
    from unisono._base.status import Status


@event
class Seen:
    """What is known of one node that is or was a member."""

    join_count: int
    is_member: bool
    config_version: int


class ConfigVersion(Service):
    """The service on the ring."""

    id = ServiceId.CMAP
    has_phase = True

    def __init__(self, context: ServiceContext) -> None:
        super().__init__(context)
        self.messages = {wire.MCAST: self.on_mcast}
        self._version = context.settings.config_version
        self._is_settled = False
        """Whether this node has been in company with an acceptable version."""
        self._told: dict[NodeId, int] = {}
        """Versions told in this configuration."""
        self.seen: dict[NodeId, Seen] = {}
        """Every node that was ever a member, at most one entry for each configured node id."""

    def reconfigure(self) -> None:
        """Other settings hold: the other members hear of another version."""
        version = self.context.settings.config_version
        if version != self._version:
            self._version = version
            told = wire.encode_config_version(version, wire.REASON_NEW_CONFIG_VERSION)
            self.context.multicast(told)

    def status(self) -> "Status":
        """Whether members have told other versions than this node has; 0 takes no part."""
        versions = {self._version, *self._told.values()} - {0}
        return {"config_versions_differ": bool(self._version) and len(versions) > 1}

    def on_mcast(self, event: Delivered) -> None:
        """A node tells its version. WireError."""
        origin, version = event.origin, wire.config_version(wire.decode_mcast(event.payload).items)
        if version is None:
            return
        self._told[origin] = version
        seen = self.seen.get(origin)
        if seen is not None:
            seen.config_version = version

    def sync_init(self, survivors: frozenset[NodeId]) -> None:
        """Count who joined, note who left."""
        self._told.clear()
        members = self.context.members
        for node_id, seen in self.seen.items():
            if seen.is_member and node_id in members and node_id not in survivors:
                seen.join_count += 1  # it left and came back within one change
            if seen.is_member and node_id not in members:
                seen.is_member = False
        for node_id in members:
            seen = self.seen.setdefault(node_id, Seen(0, False, 0))
            if not seen.is_member:
                seen.is_member = True
                seen.join_count += 1

    def sync_process(self) -> None:
        """Tell the own version."""
        self.context.multicast(wire.encode_config_version(self._version, wire.REASON_SYNC))

    def sync_activate(self) -> None:
        """Shut down if this is the first company and it is newer; version 0 takes no part."""
        highest = max(self._told.values(), default=0)
        is_first = not self._is_settled
        self._is_settled = self._is_settled or len(self.context.members) > 1
        if self._version and highest > self._version:
            self.context.on_log(LogEvent.CONFIG_VERSION_MISMATCH, self._version, highest)
            if not is_first:
                return
            reason = f"config_version is {self._version} here and {highest} in the ring"
            shut_down = ShutDown(reason=reason, clean=True, status=EXIT_KILLED)
            self.context.effects.append(shut_down)
        elif self._version and any(0 < told < self._version for told in self._told.values()):
            lowest = min(told for told in self._told.values() if told)
            self.context.on_log(LogEvent.CONFIG_VERSION_MISMATCH, self._version, lowest)

    def sync_abort(self) -> None:
        """What was told belongs to the configuration that is no more."""
        self._told.clear()
