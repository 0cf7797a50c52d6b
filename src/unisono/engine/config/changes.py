"""Reloading the configuration: what has changed, what may be applied, and the events involved.

Each settings field names the directive that sets it, and that directive determines whether a change
is applied, awaits a restart or is refused. Only a change that endangers quorum or communication is
refused (see `Hazard`), because a refusal also blocks the rest of the file, which may add a node.
Secret values never appear in a reported change.

Compare totemconfig_reload in Corosync's exec/totemconfig.c.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, fields, is_dataclass, replace
from enum import IntEnum
from typing import Any, Final, NamedTuple
from zlib import crc32

from unisono._base.config.directive import Directive, Hazard, KeyValue
from unisono._base.event import event
from unisono._base.ids import MS
from unisono.engine.config.schema import SECTIONS, find
from unisono.engine.config.settings import KNET, UST, KnetSettings, NodeSettings, Settings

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
"""The fields that `fingerprint` covers. Their names and order are part of the ring level.

Do not add to them: an older release ignores a new setting, so identical files would look different.
A later level can append a second fingerprint to the hello.
"""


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
    """The settings of a reloaded file, and how they differ from the running ones."""

    settings: Settings
    """The settings to run with: those of the file, with the running values for `pending`."""
    applied: tuple[Change, ...] = ()
    pending: tuple[Change, ...] = ()
    """The changes that await a restart."""
    refused: Mapping[Change, Hazard] = field(default_factory=dict)
    """The dangerous changes. If there are any, `settings` must not be applied."""
    after_restart: Settings | None = None
    """The settings of the file, if `pending` makes them differ from `settings`."""

    @property
    def configured(self) -> Settings:
        """The settings with which a daemon would start from the file."""
        return self.after_restart or self.settings


def compare(running: Settings, reloaded: Settings) -> Changes:
    """Return the differences between two settings, divided by what a reload does with them."""
    known = {node.node_id: node for node in running.nodes}
    nodes = (_with_known_addresses(node, known.get(node.node_id, node)) for node in reloaded.nodes)
    reloaded = replace(reloaded, nodes=tuple(nodes))
    if running.transport.linked and reloaded.transport.linked:  # these repeat the first link's
        address, port = reloaded.transport.bind_address, reloaded.transport.port
        transport = replace(running.transport, bind_address=address, port=port)
        running = replace(running, transport=transport)
    applied: list[Change] = []
    pending: list[Change] = []
    refused: dict[Change, Hazard] = {}
    bound = _name(_ADDRESS_DIRECTIVE, running.node_id) if _moves(running, reloaded) else ""
    for change in dict.fromkeys(_differences(running, reloaded)):
        row = _row(change.directive)
        if change.directive == bound:
            refused[change] = Hazard.IDENTITY
        elif row is None or row.can_change(is_knet=running.transport.kind == KNET):
            applied.append(change)
        elif hazard := row.hazard or _combined_hazard(change, running, reloaded):
            refused[change] = hazard
        else:
            pending.append(change)
    if not pending:
        return Changes(reloaded, tuple(applied), (), refused)
    names = {change.directive for change in pending}
    settings = _with_running_values(running, reloaded, names)
    settings = replace(settings, keys=_keys_in_force(running, reloaded, names))
    return Changes(settings, tuple(applied), tuple(pending), refused, reloaded)


def _combined_hazard(change: Change, running: Settings, reloaded: Settings) -> Hazard | None:
    """Return the hazard of a change that is dangerous only together with other settings."""
    has_device = bool(reloaded.quorum.device_model)
    if change.directive == "totem.cluster_name":
        if running.transport.kind == UST:  # the keys are derived from the name
            return Hazard.ISOLATION
        return Hazard.TWO_CLUSTERS if has_device else None
    return Hazard.NO_DEVICE if change.directive == "quorum.allow_downscale" and has_device else None


def _with_running_values(running: Any, reloaded: Any, directives: Collection[str]) -> Any:
    """Return the settings object `reloaded` with the values of `running` for `directives`."""
    kept = {}
    for member in fields(reloaded):
        old, new = getattr(running, member.name), getattr(reloaded, member.name)
        if is_dataclass(old) and is_dataclass(new):
            kept[member.name] = _with_running_values(old, new, directives)
        elif member.metadata.get("directive") in directives:
            kept[member.name] = old
    return replace(reloaded, **kept)


def _keys_in_force(
    running: Settings, reloaded: Settings, directives: Collection[str]
) -> dict[str, KeyValue]:
    """Return the CMAP keys of `reloaded` with those of `running` for `directives`."""
    kept = {name: value for name, value in running.keys.items() if schema_name(name) in directives}
    new = reloaded.keys.items()
    return {name: value for name, value in new if schema_name(name) not in directives} | kept


def _row(directive: str) -> Directive | None:
    """Return the schema's row for a `Change.directive`, or None if it names a whole section."""
    section, _, name = schema_name(directive).rpartition(".")
    return SECTIONS[section].keys.get(name) if section in SECTIONS else None


def _name(directive: str, instance: int | None) -> str:
    section, _, name = directive.rpartition(".")
    return directive if instance is None else f"{section} {instance} {name}"


def _differences(before: Any, after: Any, instance: int | None = None) -> Iterator[Change]:
    """Compare two settings objects. `instance` is their link number or node ID, if any."""
    for member in fields(before):
        old, new = getattr(before, member.name), getattr(after, member.name)
        if old == new:
            continue
        if member.name == "links":
            yield from _list_differences(old, new, "totem.interface.linknumber", "number", "number")
        elif member.name == "nodes":
            yield from _list_differences(old, new, _ADDRESS_DIRECTIVE, "node_id", "address_summary")
        elif is_dataclass(old) and is_dataclass(new):
            yield from _differences(old, new)
        elif directive := member.metadata.get("directive"):
            if (row := _row(directive)) is not None and row.is_secret:
                old = new = ""
            values = _format_value(member.name, old), _format_value(member.name, new)
            yield Change(_name(directive, instance), *values)


def _list_differences(
    before: tuple[Any, ...], after: tuple[Any, ...], directive: str, key: str, shown: str
) -> Iterator[Change]:
    """Pair links or nodes by the attribute `key`, and describe unpaired ones by `shown`."""
    old, new = ({getattr(item, key): item for item in items} for items in (before, after))
    for number in sorted(old.keys() | new.keys()):
        if number in old and number in new:
            yield from _differences(old[number], new[number], number)
        else:
            values = (str(getattr(items.get(number), shown, "")) for items in (old, new))
            yield Change(_name(directive, number), *values)


def _moves(running: Settings, reloaded: Settings) -> bool:
    """Return True if an address to which this node has bound a socket would be replaced."""
    before, after = (
        next((node.addresses for node in settings.nodes if node.node_id == running.node_id), ())
        for settings in (running, reloaded)
    )
    return any(old and new and old != new for old, new in zip(before, after, strict=False))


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


# -- Settings that members must share --------------------------------------------------------------


def quorum_rules(settings: Settings) -> tuple[object, ...]:
    """Return the settings on which members must agree in order to agree on quorum.

    Their order and their repr are part of the ring level.
    """
    quorum = settings.quorum
    return (
        sorted((node.node_id, node.votes) for node in settings.nodes),
        quorum.expected_votes,
        quorum.two_node,
        quorum.device_votes,
        quorum.wait_for_all,
        quorum.auto_tie_breaker and quorum.auto_tie_breaker_node,
        quorum.last_man_standing and (quorum.last_man_standing_window_ns,),
    )


def fingerprint(settings: Settings) -> int:
    """Return a non-zero checksum of the settings that all members should share.

    It covers each node's votes and those `FINGERPRINTED` fields that differ from their defaults.
    After a reload, pass `Changes.configured`. Otherwise a node that has already restarted would
    seem to have another file than those that still await their restart.
    """
    shared: list[object] = [sorted((node.node_id, node.votes) for node in settings.nodes)]
    for section, names in FINGERPRINTED.items():
        part = getattr(settings, section)
        defaults = {member.name: member.default for member in fields(part)}
        shared += [
            (name, value) for name in names if (value := getattr(part, name)) != defaults[name]
        ]
    return crc32(repr(shared).encode()) or 1


# -- Events of a reload ----------------------------------------------------------------------------
# Services emit the effects `ReadConfiguration`, `CryptoProposed`, `SettingsChanged`,
# `CryptoReloaded` and `CryptoStepDue`, and receive the requests `ConfigurationRead`,
# `ReloadRequested` and `NamesResolvable`. Services make all decisions about a reload, and the
# daemon does all file I/O.


@event
class ReadConfiguration:
    """An effect that asks the daemon to reread the configuration.

    The daemon responds with a `ConfigurationRead` that has the same ticket.
    """

    ticket: int
    written: Mapping[str, str | None] = field(default_factory=dict)
    """Keys that clients have set (as text) or deleted (None). They override the files."""
    running: Settings | None = None
    """The current settings, if only `written` is to be applied.

    This keeps edited files, replaced key files and failing name lookups from affecting the result.
    """
    is_check: bool = False
    """Whether the result is only inspected, in which case no file may be changed."""
    is_repeated: bool = False
    """Whether the read repeats a pending reload, so that only new warnings are logged."""


@event
class ConfigurationRead:
    """The result of `ReadConfiguration`. If `changes` is None, `problems` lists the errors."""

    ticket: int
    changes: Changes | None
    problems: tuple[str, ...] = ()
    is_unlisted: bool = False
    """Whether the file is valid except that its nodelist does not contain this node."""
    unknown: tuple[str, ...] = ()
    """The keys in the file that this release does not have."""
    is_refused: bool = False
    """Whether the file is valid, but `problems` make it dangerous for the running cluster."""


@event
class ReloadRequested:
    """A reload request from the local administrator. Its outcome is reported in the log."""


@event
class NamesResolvable:
    """A report that an unresolved address in the running nodelist may now be available."""


@event
class SettingsChanged:
    """An effect that activates new settings. `changes.applied` may be empty."""

    changes: Changes


@event
class CryptoProposed:
    """An effect that announces the knet settings in the file before this node votes for a reload.

    Another member can apply the reload and switch to them before this node has applied it.
    """

    knet: KnetSettings


@event
class CryptoReloaded:
    """An effect that announces the knet settings of a reload once it has been applied.

    They may differ from the transport's even if the reload changed nothing, because a node that
    misses a reload adopts the new key from its file without changing its settings. If a partition
    interrupted the reload, they are those that were read before the interruption.
    """

    knet: KnetSettings


class CryptoStep(IntEnum):
    """A cluster-wide step in changing the key or cipher of knet after a reload."""

    SWITCH = 1
    """Start sending with the new configuration. Slower nodes may not have applied it yet."""
    FINISH = 2
    """Discard the old configuration, which no node uses for sending any more."""


@event
class CryptoStepDue:
    """An effect that makes the transport perform `step` at this point in the total order."""

    step: CryptoStep
