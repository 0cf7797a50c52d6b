"""Comparison of the running settings with a reloaded configuration.

Each settings field names the directive that sets it, and that directive determines whether the
field can change at run time. Fields without a directive keep their value until a restart. Secret
values never appear in a reported change.

Compare totemconfig_reload in Corosync's exec/totemconfig.c.
"""

from dataclasses import dataclass, fields, is_dataclass, replace
from typing import Any, Final, NamedTuple, TypeVar
from zlib import crc32

from unisono._base.config.schema import SECTIONS, find
from unisono._base.config.settings import KNET, LinkSettings, NodeSettings, Settings
from unisono._base.ids import MS

_Settings = TypeVar("_Settings")
_ADDRESS_DIRECTIVE: Final = "nodelist.node.ringN_addr"
FINGERPRINTED: Final = {
    "ring": (
        "token_timeout_ns", "token_warning_percent", "token_retransmit_ns", "hold_ns", "join_ns",
        "send_join_ns", "consensus_ns", "merge_ns", "fail_recv_const", "seqno_unchanged_const",
        "miss_count_const", "window_size", "max_messages", "all_unisono_window_size",
        "all_unisono_max_messages", "cancel_token_hold_on_retransmit", "net_mtu_bytes",
        "device_sync_timeout_ns",
    ),
    "failover": ("timeout_ns",),
    "quorum": (
        "votequorum", "expected_votes", "two_node", "wait_for_all", "last_man_standing",
        "last_man_standing_window_ns", "auto_tie_breaker", "auto_tie_breaker_node",
        "allow_downscale", "expected_votes_tracking", "device_model", "device_votes",
        "device_timeout_ns", "device_sync_timeout_ns",
    ),
}  # fmt: skip
"""The fields that `fingerprint` covers. Their names and order are part of ring level 1.

Do not add to them: an older release ignores a new setting, so identical files would look different.
A later level can append a second fingerprint to the hello.
"""
FULL_RESTART_ADVICE: Final = (
    "must be the same on all nodes: stop unisonod on all nodes, then start it again"
)


class Change(NamedTuple):
    """A changed directive, with its old and new values formatted for display ("" if unset)."""

    directive: str
    before: str
    after: str

    @property
    def summary(self) -> str:
        """A one-line description of the change, for the log."""
        if not (self.before or self.after):
            return f"{self.directive} (value not shown)"
        return f"{self.directive}: {self.before or '(unset)'} -> {self.after or '(unset)'}"


@dataclass(frozen=True, slots=True)
class Changes:
    """The result of a reload: the new effective settings and the changes that were detected."""

    settings: Settings
    applied: tuple[Change, ...] = ()
    refused: tuple[Change, ...] = ()
    """Changes that require a restart and are therefore not reflected in `settings`."""


def must_agree(directive: str) -> bool:
    """Return True if nodes cannot communicate unless they have the same value for `directive`.

    The name is given as in `Change.directive`, for example `totem.interface 1 mcastport`.
    """
    section, _, name = schema_name(directive).rpartition(".")
    row = find(section, name)
    return row is not None and row.must_match


def schema_name(name: str) -> str:
    """Remove the link number, node ID or position from a `Change.directive` or a CMAP name."""
    return ".".join(part for part in name.replace(" ", ".").split(".") if not part.isdecimal())


def unknown_directives(settings: Settings) -> list[str]:
    """Return the keys in the configuration that this release ignores because it lacks them."""
    names = {schema_name(name).rpartition(".") for name in settings.keys}
    return sorted(
        section + dot + key
        for section, dot, key in names
        if section not in SECTIONS or find(section, key) is None
    )


def compare(running: Settings, reloaded: Settings) -> Changes:
    """Apply the reloadable changes in `reloaded` to `running`, and report all differences."""
    return _Comparison(is_knet=running.transport.kind == KNET).settings(running, reloaded)


def fingerprint(settings: Settings) -> int:
    """Return a non-zero checksum of the settings that all members should share.

    It covers each node's votes and those `FINGERPRINTED` fields that differ from their defaults.
    """
    shared: list[object] = [sorted((node.node_id, node.votes) for node in settings.nodes)]
    for section, names in FINGERPRINTED.items():
        part = getattr(settings, section)
        defaults = {field.name: field.default for field in fields(part)}
        shared += [
            (name, value) for name in names if (value := getattr(part, name)) != defaults[name]
        ]
    return crc32(repr(shared).encode()) or 1


class _Comparison:
    __slots__ = ("_applied", "_is_knet", "_refused")

    def __init__(self, *, is_knet: bool) -> None:
        self._is_knet = is_knet
        self._applied: dict[Change, None] = {}
        self._refused: dict[Change, None] = {}

    def settings(self, running: Settings, reloaded: Settings) -> Changes:
        if running.transport.linked is not None:  # each link has its own address
            transport = replace(reloaded.transport, bind_address=running.transport.bind_address)
            reloaded = replace(reloaded, transport=transport)
        merged = self._merge(running, reloaded)
        fixed = {name: value for name, value in running.keys.items() if not value.reload}
        keys = {name: value for name, value in reloaded.keys.items() if value.reload} | fixed
        merged = replace(
            merged, nodes=self._merge_nodes(running, reloaded), keys=keys, texts=reloaded.texts
        )
        return Changes(merged, tuple(self._applied), tuple(self._refused))

    def _merge(
        self, before: _Settings, after: _Settings, instance: str = "", fixed: str = ""
    ) -> _Settings:
        """Return a copy of `before` that has the reloadable values of `after`.

        Args:
            before: The running settings object.
            after: The corresponding object from the reloaded configuration.
            instance: The link number or node ID, for sections that are repeated.
            fixed: A directive to treat as not reloadable, regardless of the schema.
        """
        changed: dict[str, Any] = {}
        for field in fields(before):  # type: ignore[arg-type]  # always a dataclass
            old, new = getattr(before, field.name), getattr(after, field.name)
            directive = field.metadata.get("directive")
            if old == new:
                continue
            if field.name == "links":
                changed["links"] = self._merge_links(old, new)
            elif is_dataclass(old) and is_dataclass(new):
                changed[field.name] = self._merge(old, new)
            elif field.metadata.get("is_derived"):
                changed[field.name] = new
            elif directive is not None:
                formatted = _format_value(field.name, old), _format_value(field.name, new)
                if self._record(directive, *formatted, instance, is_fixed=directive == fixed):
                    changed[field.name] = new
        return replace(before, **changed)  # type: ignore[type-var]  # always a dataclass

    def _record(
        self, directive: str, before: str, after: str, instance: str = "", *, is_fixed: bool = False
    ) -> bool:
        """Record a change as applied or refused, and return True if it is applied."""
        section, _, name = directive.rpartition(".")
        row = SECTIONS[section].keys.get(name)  # None if `directive` names a whole section
        if row is not None and row.is_secret:
            before = after = ""
        can_change = not is_fixed and (row is None or row.can_change(is_knet=self._is_knet))
        change = Change(f"{section} {instance} {name}" if instance else directive, before, after)
        (self._applied if can_change else self._refused)[change] = None
        return can_change

    def _merge_links(
        self, before: tuple[LinkSettings, ...], after: tuple[LinkSettings, ...]
    ) -> tuple[LinkSettings, ...]:
        """Merge the link settings. Only knet can add or remove links without a restart."""
        new = {link.number: link for link in after}
        merged = []
        for link in before:
            number = str(link.number)
            new_link = new.pop(link.number, None)
            if new_link is not None:
                merged.append(self._merge(link, new_link, number))
            elif not self._record("totem.interface.linknumber", number, "", number):
                merged.append(link)
        for link in new.values():
            number = str(link.number)
            if self._record("totem.interface.linknumber", "", number, number):
                merged.append(link)
        return tuple(sorted(merged, key=lambda link: link.number))

    def _merge_nodes(self, running: Settings, reloaded: Settings) -> tuple[NodeSettings, ...]:
        old = {node.node_id: node for node in running.nodes}
        new = {node.node_id: node for node in reloaded.nodes}
        for node_id in old.keys() - new.keys() - {running.node_id}:
            self._record(_ADDRESS_DIRECTIVE, old[node_id].address_summary, "", str(node_id))
        merged = []
        for node_id, node in new.items():
            old_node = old.get(node_id)
            if old_node is None:
                self._record(_ADDRESS_DIRECTIVE, "", node.address_summary, str(node_id))
                merged.append(node)
            # Our sockets are bound to the local addresses. For knet, see config.running_nodes.
            else:
                is_bound = node_id == running.node_id and not self._is_knet
                fixed = _ADDRESS_DIRECTIVE if is_bound and _moves(old_node, node) else ""
                resolved = _with_known_addresses(node, old_node)
                merged.append(self._merge(old_node, resolved, str(node_id), fixed))
        if running.node_id not in new:  # the changed node ID is already reported as refused
            merged.append(old[running.node_id])
        return tuple(merged)


def _moves(before: NodeSettings, after: NodeSettings) -> bool:
    """Return True if the node's addresses differ in more than which names are resolved."""
    pairs = zip(before.addresses, after.addresses, strict=False)
    return (
        before.names != after.names
        or before.links != after.links
        or any(old and new and old != new for old, new in pairs)
    )


def _with_known_addresses(node: NodeSettings, running: NodeSettings) -> NodeSettings:
    """Keep the address in use for each name that has stopped resolving."""
    addresses = list(node.addresses)
    for link in node.unresolved_links:
        if running.names[link : link + 1] == (node.names[link],):
            addresses[link] = running.addresses[link]
    return replace(node, addresses=tuple(addresses))


def _format_value(name: str, value: object) -> str:
    """Format a settings value for display, in the units of the configuration file."""
    match value:
        case bool():
            return "yes" if value else "no"
        case int() if name.endswith("_ns"):
            return f"{value // MS} ms"
        case bytes():
            return value.hex()
        case tuple() | frozenset():
            items = sorted(value) if isinstance(value, frozenset) else value
            return " ".join(str(getattr(item, "subsystem", item)) for item in items if item != "")
        case _:
            return str(value)
