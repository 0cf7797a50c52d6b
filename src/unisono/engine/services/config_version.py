"""The exchange of config_version between nodes, which is the ring side of CMAP (service 0).

A node shuts down if the first peers that it meets have a higher version, even if it is merged into
their ring. A node that has already been part of a cluster keeps running next to newer peers, so
that a new version can be rolled out one node at a time. Unlike in Corosync, a node also stays if a
majority runs its version: otherwise one node with a newer file would stop every node that restarts.

See config_version in corosync.conf(5) and cmap_sync_* in Corosync's exec/cmap.c.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from unisono._base.event import event
from unisono._base.ids import NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.ipc_interface import Service as ServiceId
from unisono.engine.ipc_interface import ShutDown
from unisono.engine.ring_interface import Delivered
from unisono.engine.services.service import EXIT_KILLED, Service, ServiceContext
from unisono.engine.wire.service import cmap as wire

if TYPE_CHECKING:
    from unisono.engine.status import Status


@event
class MemberRecord:
    """The join count, membership state and configuration version of a current or former member."""

    join_count: int
    is_member: bool
    config_version: int


def log_older_versions(context: ServiceContext, versions: Mapping[NodeId, int]) -> None:
    """Log each node whose version is older than another's. Version 0 is never compared."""
    newest = max(sorted(versions), key=versions.__getitem__, default=context.node_id)
    for node, version in sorted(versions.items()):
        if 0 < version < versions[newest]:
            text = (
                f"its config_version {version} is older than version {versions[newest]} on node "
                f"{newest}; copy the newest file to all nodes"
            )
            context.on_log(LogEvent.NODE_MISCONFIGURED, node, newest, text)


class ConfigVersion(Service):
    """The base class of `Cmap` that exchanges configuration versions and records member history."""

    id = ServiceId.CMAP
    has_phase = True

    def __init__(self, context: ServiceContext) -> None:
        super().__init__(context)
        self.messages = {wire.MCAST: self.on_mcast}
        self._version = context.settings.config_version
        self._has_met_peers = False
        """Whether this node has completed a synchronisation with at least one peer."""
        self._versions: dict[NodeId, int] = {}
        """The versions announced in the current ring, by node."""
        self.records: dict[NodeId, MemberRecord] = {}
        """The record of every current and former member, at most one per configured node id."""

    def reconfigure(self) -> None:
        """Announce the configuration version if it has changed."""
        version = self.context.settings.config_version
        if version != self._version:
            self._version = version
            message = wire.encode_config_version(version, wire.REASON_NEW_CONFIG_VERSION)
            self.context.multicast(message)

    def status(self) -> "Status":
        """Report whether any member has a different version. Version 0 is ignored."""
        versions = {self._version, *self._versions.values()} - {0}
        return {"config_versions_differ": bool(self._version) and len(versions) > 1}

    def on_mcast(self, event: Delivered) -> None:
        """Record the configuration version that a node announces."""
        origin, version = event.origin, wire.config_version(wire.decode_mcast(event.payload).items)
        if version is None:
            return
        self._versions[origin] = version
        record = self.records.get(origin)
        if record is not None:
            record.config_version = version

    def sync_init(self, survivors: frozenset[NodeId]) -> None:
        """Update the member records for the new membership."""
        self._versions.clear()
        members = self.context.members
        for node_id, record in self.records.items():
            if record.is_member and node_id in members and node_id not in survivors:
                record.join_count += 1  # it left and rejoined within one configuration change
            if record.is_member and node_id not in members:
                record.is_member = False
        for node_id in members:
            record = self.records.setdefault(node_id, MemberRecord(0, False, 0))
            if not record.is_member:
                record.is_member = True
                record.join_count += 1

    def sync_process(self) -> None:
        """Announce this node's configuration version."""
        self.context.multicast(wire.encode_config_version(self._version, wire.REASON_SYNC))

    def sync_activate(self) -> None:
        """Log version mismatches, and shut down if this node's first peers are newer.

        Version 0 is never compared.
        """
        highest = max(self._versions.values(), default=0)
        is_first = not self._has_met_peers
        self._has_met_peers = self._has_met_peers or len(self.context.members) > 1
        log_older_versions(self.context, self._versions)
        if not 0 < self._version < highest:
            return
        self.context.on_log(LogEvent.CONFIG_VERSION_MISMATCH, self._version, highest)
        if is_first and not self._is_version_of_majority():
            reason = (
                f"local config_version {self._version} is older than the cluster's {highest}: "
                "update the configuration file"
            )
            self.context.effects.append(ShutDown(reason=reason, clean=True, status=EXIT_KILLED))

    def _is_version_of_majority(self) -> bool:
        """Return True if most of the configured nodes are present and run this node's version."""
        count = list(self._versions.values()).count(self._version)
        return 2 * count > len(self.context.settings.nodes)

    def sync_abort(self) -> None:
        """Discard the versions announced in the aborted synchronisation."""
        self._versions.clear()
