"""CMAP keys that are derived from the active settings, the membership and the services.

Nothing is cached: each key is computed when it is read. The names follow cmap_keys(7) and
Corosync's exec/totemconfig.c, exec/main.c (member_object_joined), exec/service.c and exec/cfg.c.
"""

from collections.abc import Callable, Iterable
from dataclasses import fields
from typing import Final, TypeAlias

from unisono._base.config.directive import I32, STRING, U8, U16, U32, U64, ValueType
from unisono._base.errors import CsError
from unisono._base.ids import MS, SECOND
from unisono.engine.config.schema import directive
from unisono.engine.config.settings import KNET, UDP, UST, KnetSettings
from unisono.engine.services.cfg import Cfg
from unisono.engine.services.config_version import ConfigVersion
from unisono.engine.services.service import Service
from unisono.engine.services.votequorum import Votequorum

Keys: TypeAlias = Iterable[tuple[str, ValueType, float | str]]
"""CMAP entries as (name, type, value) tuples."""
Provider: TypeAlias = Callable[[], Keys]
_CLIENT_SERVICES_MAX: Final = 100
"""The first service id that is specific to Unisono and hidden from Corosync's tools."""
_TRIGGER_KEYS: Final = (
    "runtime.blackbox.dump_flight_data",
    "runtime.blackbox.dump_state",
    "runtime.force_gather",
)
"""Keys that always read "no" and trigger an action when they are written."""


def _knet_constants(knet: KnetSettings) -> Keys:
    """Yield the active knet settings that Corosync exposes, in configuration file units."""
    prefix = "runtime.config.totem."
    yield prefix + "knet_compression_model", STRING, knet.compression_model
    yield prefix + "knet_compression_threshold", U32, knet.compression_threshold
    yield prefix + "knet_compression_level", I32, knet.compression_level
    yield prefix + "knet_mtu", U32, knet.mtu_bytes
    yield prefix + "knet_pmtud_interval", U32, knet.mtu_interval_ns // SECOND
    for link in knet.links:
        link_prefix = f"{prefix}interface.{link.number}."
        yield link_prefix + "mcastport", U16, link.port
        yield link_prefix + "knet_ping_interval", U32, link.ping_interval_ns // MS
        yield link_prefix + "knet_ping_timeout", U32, link.ping_timeout_ns // MS


class ComputedKeys:
    """The built-in providers of computed keys, indexed by key prefix."""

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
            "runtime.": self._triggers,
            "runtime.config.totem.": self._timers,
            "runtime.members.": self._members,
            "runtime.services.": self._service_ids,
            "runtime.votequorum.": self._votes,
        }

    def _reload(self) -> Keys:
        """Yield the reload status keys, which exist only after the first reload."""
        reload = self._context.find(Cfg).reload
        if not reload.has_started:
            return
        yield "config.reload_in_progress", U8, int(reload.is_in_progress)
        yield "config.totemconfig_reload_in_progress", U8, int(reload.is_in_progress)
        yield "config.reload_status", I32, CsError.INVALID_PARAM if reload.error else CsError.OK
        if reload.error:
            yield "config.reload_error_message", STRING, reload.error
        if reload.pending:
            keys = (change.directive for change in reload.pending)
            yield "config.awaiting_restart", STRING, ", ".join(keys)

    def _watchdog(self) -> Keys:
        seconds = self._context.settings.watchdog.timeout_ns // SECOND
        yield "resources.watchdog_timeout", U32, seconds

    def _services(self) -> Keys:
        for service in self._corosync_services():
            prefix = f"internal_configuration.service.{service.id}."
            yield prefix + "name", STRING, f"corosync_{type(service).__name__.lower()}"
            yield prefix + "ver", U32, 0

    def _service_ids(self) -> Keys:
        for service in self._corosync_services():
            name = type(service).__name__.lower()
            yield f"runtime.services.{name}.service_id", U16, service.id

    def _corosync_services(self) -> Iterable[Service]:
        """Return those of our services that Corosync would load for this configuration."""
        has_votes = self._context.settings.quorum.votequorum
        return [
            service
            for service in self._context.services
            if service.id < _CLIENT_SERVICES_MAX
            and (has_votes or not isinstance(service, Votequorum))
        ]

    def _triggers(self) -> Keys:
        return ((name, STRING, "no") for name in _TRIGGER_KEYS)

    def _transport(self) -> Keys:
        """Yield the transport and its addresses, as far as the file may have omitted them."""
        settings = self._context.settings
        transport = settings.transport
        if transport.kind != KNET:  # which readers assume if the key is missing
            yield "totem.transport", STRING, transport.kind
        if transport.kind == UST:
            return
        own = next((node.names for node in settings.nodes if node.node_id == settings.node_id), ())
        for link, address in enumerate(own or (transport.bind_address,)):
            if address:
                yield f"totem.interface.{link}.bindnetaddr", STRING, address
        if transport.kind == UDP:
            yield "totem.interface.0.mcastport", U16, transport.port
            if "totem.interface.0.mcastaddr" not in settings.keys:
                yield "totem.interface.0.mcastaddr", STRING, transport.multicast_address

    def _nodes(self) -> Keys:
        """Yield the active node list, including node ids that the file omits."""
        for position, node in enumerate(self._context.settings.nodes):
            prefix = f"nodelist.node.{position}."
            yield prefix + "nodeid", U32, node.node_id
            if node.name:
                yield prefix + "name", STRING, node.name
            for link, address in enumerate(node.names or node.addresses):
                if address:
                    yield f"{prefix}ring{link}_addr", STRING, address
            if node.node_id == self._context.node_id:
                yield "nodelist.local_node_pos", U32, position

    def _access(self) -> Keys:
        """Yield the uids and gids that the configuration allows to connect."""
        access = self._context.settings.access
        for kind, numbers in (("uid", access.uids), ("gid", access.gids)):
            for number in numbers:
                yield f"uidgid.config.{kind}.{number}", U8, 1

    def _timers(self) -> Keys:
        """Yield the active Totem settings, in configuration file units."""
        settings = self._context.settings
        prefix = "runtime.config."
        yield prefix + "totem.block_unlisted_ips", U32, int(settings.transport.block_unlisted_ips)
        yield prefix + "totem.heartbeat_failures_allowed", U32, 0  # that is, no heartbeats
        emitted = set()
        for field in fields(settings.ring):
            path: str = field.metadata.get("directive", "")
            # If a directive sets several fields, the first is the one that Corosync also uses.
            is_new = path.startswith("totem.") and path not in emitted
            if is_new and (row := directive(path)).reload:
                emitted.add(path)
                unit = row.to_setting(1)  # the internal value of one unit in the file
                yield prefix + path, U32, getattr(settings.ring, field.name) // unit
        if settings.transport.linked is not None:
            timeout_ns = self._context.failover.timeout_ns
            yield prefix + "totem.failover_timeout", U32, timeout_ns // MS
        if settings.transport.knet is not None:
            yield from _knet_constants(settings.transport.knet)

    def _members(self) -> Keys:
        """Yield the keys of every current and former member."""
        addresses = {node.node_id: node.addresses for node in self._context.settings.nodes}
        for node_id, record in self._service.records.items():
            prefix = f"runtime.members.{node_id}."
            ips = enumerate(addresses.get(node_id, ()))
            yield prefix + "ip", STRING, "".join(f"r({link}) ip({ip}) " for link, ip in ips if ip)
            yield prefix + "join_count", U32, record.join_count
            yield prefix + "status", STRING, "joined" if record.is_member else "left"
            yield prefix + "config_version", U64, record.config_version

    def _votes(self) -> Keys:
        return self._context.find(Votequorum).cmap_keys()
