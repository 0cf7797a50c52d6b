"""Computed keys: what follows from the settings in force, the members and the services.

Corosync:    corosync exec/totemconfig.c, exec/main.c (member_object_joined), exec/service.c,
             exec/cfg.c; man page cmap_keys(7).
Invariants:  nothing is kept: a key is worked out whenever somebody reads it.
"""

from collections.abc import Callable, Iterable
from dataclasses import fields
from typing import Final, TypeAlias

from unisono._base.config.directive import I32, STRING, U8, U16, U32, U64
from unisono._base.config.schema import directive
from unisono._base.config.settings import UST, KnetSettings
from unisono._base.ids import MS, SECOND
from unisono._base.wire.ipc.cmap import ValueType
from unisono._engine.services.cfg import Cfg
from unisono._engine.services.config_version import ConfigVersion
from unisono._engine.services.service import Service
from unisono._engine.services.votequorum import Votequorum

Keys: TypeAlias = Iterable[tuple[str, ValueType, float | str]]
"""Names, types and values as they are now."""
Provider: TypeAlias = Callable[[], Keys]
_OK: Final = 1
_CLIENT_SERVICES_MAX: Final = 100
"""Numbers from here on are ours: Corosync's tools would not know them."""
_ORDERS: Final = (
    "runtime.blackbox.dump_flight_data",
    "runtime.blackbox.dump_state",
    "runtime.force_gather",
)
"""Keys that read "no"; whoever writes them gives an order."""


def _knet_constants(knet: KnetSettings) -> Keys:
    """What Corosync shows of knet in force, in the units of the file."""
    prefix = "runtime.config.totem."
    yield prefix + "knet_compression_model", STRING, knet.compression_model
    yield prefix + "knet_compression_threshold", U32, knet.compression_threshold
    yield prefix + "knet_compression_level", I32, knet.compression_level
    yield prefix + "knet_mtu", U32, knet.mtu_bytes
    yield prefix + "knet_pmtud_interval", U32, knet.mtu_interval_ns // SECOND
    for link in knet.links:
        start = f"{prefix}interface.{link.number}."
        yield start + "knet_ping_interval", U32, link.ping_interval_ns // MS
        yield start + "knet_ping_timeout", U32, link.ping_timeout_ns // MS


class ComputedKeys:
    """The providers of one node, by the beginning of their keys' names."""

    def __init__(self, service: ConfigVersion) -> None:
        self._service = service
        self._context = service.context
        self.providers: dict[str, Provider] = {
            "config.": self._reload,
            "internal_configuration.service.": self._services,
            "totem.": self._transport,
            "nodelist.": self._nodes,
            "resources.watchdog_timeout": self._watchdog,
            "uidgid.config.": self._access,
            "runtime.": self._orders,
            "runtime.config.totem.": self._timers,
            "runtime.members.": self._members,
            "runtime.services.": self._service_ids,
            "runtime.votequorum.": self._votes,
        }

    def _reload(self) -> Keys:
        """How the last reload went, and whether one is under way; nothing before the first."""
        reload = self._context.find(Cfg).reload
        if not reload.is_known:
            return
        yield "config.reload_in_progress", U8, int(reload.is_under_way)
        yield "config.totemconfig_reload_in_progress", U8, int(reload.is_under_way)
        yield "config.reload_status", I32, _OK

    def _watchdog(self) -> Keys:
        seconds = self._context.settings.watchdog.timeout_ns // SECOND
        yield "resources.watchdog_timeout", U32, seconds

    def _services(self) -> Keys:
        """The table of services, in the order in which they are made."""
        for place, service in enumerate(self._corosync_services()):
            prefix = f"internal_configuration.service.{place}."
            yield prefix + "name", STRING, f"corosync_{type(service).__name__.lower()}"
            yield prefix + "ver", U32, 0

    def _service_ids(self) -> Keys:
        for service in self._corosync_services():
            name = type(service).__name__.lower()
            yield f"runtime.services.{name}.service_id", U16, service.id

    def _corosync_services(self) -> Iterable[Service]:
        return [each for each in self._context.services if each.id < _CLIENT_SERVICES_MAX]

    def _orders(self) -> Keys:
        return ((name, STRING, "no") for name in _ORDERS)

    def _transport(self) -> Keys:
        """Also when the file does not say it: the default is not Corosync's."""
        transport = self._context.settings.transport
        yield "totem.transport", STRING, transport.kind
        if transport.kind != UST:
            yield "totem.interface.0.bindnetaddr", STRING, transport.bind_address

    def _nodes(self) -> Keys:
        """The node list in force, with the ids that the file may leave out."""
        for position, node in enumerate(self._context.settings.nodes):
            prefix = f"nodelist.node.{position}."
            yield prefix + "nodeid", U32, node.node_id
            if node.name:
                yield prefix + "name", STRING, node.name
            for link, written in enumerate(node.names or node.addresses):
                if written:
                    yield f"{prefix}ring{link}_addr", STRING, written
            if node.node_id == self._context.node_id:
                yield "nodelist.local_node_pos", U32, position

    def _access(self) -> Keys:
        """Who may connect."""
        access = self._context.settings.access
        for kind, numbers in (("uid", access.uids), ("gid", access.gids)):
            for number in numbers:
                yield f"uidgid.config.{kind}.{number}", U8, 1

    def _timers(self) -> Keys:
        """The constants of the ring in force, in the units of the file."""
        settings = self._context.settings
        prefix = "runtime.config."
        yield prefix + "totem.block_unlisted_ips", U32, int(settings.transport.block_unlisted_ips)
        told = set()
        for field in fields(settings.ring):
            path: str = field.metadata.get("directive", "")
            # The first field of a directive is what Corosync members go by, too.
            is_new = path.startswith("totem.") and path not in told
            if is_new and (row := directive(path)).reload:
                told.add(path)
                one = row.setting(1)  # what a 1 in the file stands for
                yield prefix + path, U32, getattr(settings.ring, field.name) // one
        if settings.transport.knet is not None:
            yield from _knet_constants(settings.transport.knet)

    def _members(self) -> Keys:
        """Every node that was ever a member."""
        addresses = {node.node_id: node.addresses for node in self._context.settings.nodes}
        for node_id, seen in self._service.seen.items():
            prefix = f"runtime.members.{node_id}."
            ips = enumerate(addresses.get(node_id, ()))
            yield prefix + "ip", STRING, "".join(f"r({link}) ip({ip}) " for link, ip in ips if ip)
            yield prefix + "join_count", U32, seen.join_count
            yield prefix + "status", STRING, "joined" if seen.is_member else "left"
            yield prefix + "config_version", U64, seen.config_version

    def _votes(self) -> Keys:
        """What votequorum counts with."""
        return self._context.find(Votequorum).cmap_keys()
