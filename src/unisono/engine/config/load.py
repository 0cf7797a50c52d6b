"""The entry point that turns a configuration file into the settings of a daemon.

`load` reads the file into a `KeyMap` and builds the settings from it. Those for the nodes,
transport, timers and logs come from the neighbouring modules, and those for access, the watchdog
and quorum from here. It raises only `ConfigErrors`, whatever the input, and does not access files,
name services or the process environment directly. The corresponding Corosync code is in exec/main.c
and exec/totemconfig.c.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import Final

from unisono._base.conditions import Code
from unisono._base.config.directive import U32_MAX
from unisono._base.config.grammar import Diagnostics, parse, printable
from unisono._base.ids import NodeId
from unisono.engine.config.environment import PathSetting, ResolvedPath, resolve_path
from unisono.engine.config.hosts import LocalHost, Resolver
from unisono.engine.config.key_map import (
    Block,
    KeyMap,
    read_key_map,
    read_uidgid_entries,
    warn_about_ignored_keys,
)
from unisono.engine.config.links import choose_transport
from unisono.engine.config.logs import logging_settings
from unisono.engine.config.lost_protections import reject_lost_protections
from unisono.engine.config.network import check_transport, linked_settings, transport_settings
from unisono.engine.config.nodes import NodeList, read_nodes
from unisono.engine.config.settings import (
    LINKED,
    AccessSettings,
    ConfigTexts,
    NodeSettings,
    QuorumSettings,
    Settings,
    TransportSettings,
    WatchdogSettings,
)
from unisono.engine.config.timers import failover_settings, ring_settings

_PERCENT_MAX: Final = 100
_LOAD_AVERAGE_MAX: Final = 1_000_000
_TWO_NODES: Final = 2
_NODE_VOTES_MIN: Final = 2
"""The minimum number of expected votes that must come from nodes if there is a quorum device."""
_INCOMPATIBLE_WITH_DEVICE: Final = (
    "two_node",
    "last_man_standing",
    "auto_tie_breaker",
    "allow_downscale",
)
_ID_DIGITS_MAX: Final = 10
DEFAULT_CLUSTER_NAMES: Final = ("debian", "hacluster")
"""The default cluster names of Debian's corosync.conf and `crm cluster init`.

An arbiter identifies clusters by name. It treats two clusters with the same name as one, and may
then withhold its vote from a node that needs it.
"""


@dataclass(frozen=True, slots=True)
class LoadedConfig:
    """Valid settings, with one-line warnings for the log and for `unisonod -t`."""

    settings: Settings
    warnings: list[str]
    paths: tuple[ResolvedPath, ...] = ()
    """The selected state directory and, if one is needed, key file, each with its source."""


def load(
    text: str | bytes,
    file: str,
    extra: Sequence[tuple[str, str | bytes]],
    resolver: Resolver,
    local: LocalHost,
    *,
    environ: Mapping[str, str] | None = None,
    written: Mapping[str, str | None] | None = None,
    as_corosync: bool = False,
) -> LoadedConfig:
    """Parse and validate a configuration.

    Args:
        text: The contents of the main file, as bytes or decoded with `surrogateescape`.
        file: The name of the main file, for messages.
        extra: The name and contents of each file in uidgid.d.
        resolver: Looks up host, user and group names.
        local: The host on which the daemon runs.
        environ: Environment variables, which can select the state directory and the key file if the
            configuration does not.
        written: Keys that clients have set at run time, or deleted (None).
        as_corosync: Whether the daemon was started under the name `corosync`.

    Raises:
        ConfigErrors: If the configuration is invalid.
    """
    report = Diagnostics(file)
    parsed = parse(text, file)
    keys = read_key_map(parsed, report, as_corosync=as_corosync)
    for name, content in extra:
        read_uidgid_entries(parse(content, name), keys)
    for name, value in (written or {}).items():
        keys.write(name, value)
    if parsed.unbalanced:  # keys that appear to be missing may just be in the wrong section
        report.raise_errors()
    state_dir, key_file = (
        resolve_path(subject, environ or {}, configured=keys.section(section).explicit_text(name))
        for subject, section, name in (
            (PathSetting.STATE_DIR, "system", "state_dir"),
            (PathSetting.KEY_FILE, "totem", "keyfile"),
        )
    )
    settings = _build_settings(keys, state_dir.path, key_file.path, resolver, local)
    warn_about_ignored_keys(keys)
    if settings is not None and not report.errors:
        reject_lost_protections(parsed, keys, settings)
    if settings is None or report.errors:
        report.raise_errors()
    has_key_file = _reads_key_file(settings.transport)
    settings = replace(settings, texts=ConfigTexts(text, tuple(extra)))
    return LoadedConfig(
        settings, report.warnings, (state_dir, *([key_file] if has_key_file else []))
    )


def _reads_key_file(transport: TransportSettings) -> bool:
    knet, linked = transport.knet, transport.linked
    return linked is not None and not linked.key and (knet is None or knet.needs_key)


def _build_settings(
    keys: KeyMap, state_dir: str, key_file: str, resolver: Resolver, local: LocalHost
) -> Settings | None:
    totem, as_corosync = keys.section("totem"), keys.as_corosync
    if "version" not in totem.explicit and "version" not in totem.invalid:
        keys.report.error(None, "totem.version", "required key is missing; add `version: 2`")
    choice = choose_transport(keys, as_corosync=as_corosync)
    kind = choice.kind
    check_transport(keys, kind)
    node_list = read_nodes(keys, kind, resolver, local)
    own_address = node_list.local.addresses[0] if node_list else ""
    if kind in LINKED:
        transport = linked_settings(keys, choice, node_list, key_file, as_corosync=as_corosync)
    else:
        transport = transport_settings(keys, choice, own_address, resolver)
    ring = ring_settings(keys, kind, is_ipv6=":" in own_address)
    access = _access_settings(keys, resolver)
    logging = logging_settings(keys)
    watchdog = watchdog_settings(keys)
    quorum = quorum_settings(keys, node_list)
    device_ns = quorum.device_sync_timeout_ns if quorum.device_model else 0
    ring = replace(ring, device_sync_timeout_ns=device_ns)
    failover = failover_settings(keys, kind, token_ns=ring.token_timeout_ns, quorum=quorum)
    if node_list is None:
        return None
    system = keys.section("system")
    return keys.settings(
        Settings,
        node_id=node_list.local.node_id,
        nodes=node_list.nodes,
        transport=transport,
        ring=ring,
        failover=failover,
        quorum=quorum,
        access=access,
        logging=logging,
        watchdog=watchdog,
        ipc_type="socket" if system.text("qb_ipc_type") == "socket" else "shm",
        state_dir=state_dir,
        keys=keys.to_cmap(),
    )


def _access_settings(keys: KeyMap, resolver: Resolver) -> AccessSettings:
    ids: dict[str, set[int]] = {"uid": set(), "gid": set()}
    for grant in keys.grants:
        digits = grant.value.removeprefix("+")
        is_number = digits.isascii() and digits.isdigit() and len(digits) <= _ID_DIGITS_MAX
        if is_number and int(digits) < U32_MAX:  # (uid_t) -1 is reserved
            ids[grant.key].add(int(digits))
            continue
        resolved_id = _look_up_id(grant.key, grant.value, resolver)
        if resolved_id is None:
            account_type = "user" if grant.key == "uid" else "group"
            reason = (
                f"unknown {account_type} {printable(grant.value)}; expected a local "
                f"{account_type} name or a numeric ID"
            )
            keys.report.error(grant.location, f"uidgid.{grant.key}", reason)
        else:
            ids[grant.key].add(resolved_id)
    return AccessSettings(uids=frozenset(ids["uid"]), gids=frozenset(ids["gid"]))


def _look_up_id(key: str, name: str, resolver: Resolver) -> int | None:
    try:
        return resolver.user(name) if key == "uid" else resolver.group(name)
    except (OSError, ValueError, LookupError):  # pwd and grp raise these for unknown or bad names
        return None


# -- The watchdog ----------------------------------------------------------------------------------
# See the resources section in corosync.conf(5), and Corosync's exec/wd.c and exec/mon.c.


def watchdog_settings(keys: KeyMap) -> WatchdogSettings:
    """Return the watchdog settings, reporting any errors and warnings."""
    resources = keys.section("resources")
    memory = keys.section("resources.system.memory_used")
    load = keys.section("resources.system.load_15min")
    device = resources.text("watchdog_device")
    device = "" if device == "off" else device
    if device and not device.startswith("/"):
        resources.error(
            "watchdog_device", f"found {printable(device)}; allowed: off or an absolute path"
        )
    for limit in (memory, load):
        if not limit.has("max") and limit.has("recovery"):
            limit.warning("recovery", "has no effect because max is not set")
        elif limit.text("recovery") != "none" and not device:
            limit.warning("recovery", "has no effect because watchdog_device is not set")
    return keys.settings(
        WatchdogSettings,
        device=device,
        memory_max_percent=_parse_resource_limit(memory, _PERCENT_MAX),
        load_max=_parse_resource_limit(load, _LOAD_AVERAGE_MAX),
    )


def _parse_resource_limit(limit: Block, highest: float) -> float:
    """Parse the `max` key of a resource. Return 0 if it is not set or invalid."""
    text = limit.explicit_text("max")
    if not text:
        return 0.0
    try:
        number = float(text) if text.isascii() and "_" not in text else 0.0
    except ValueError:
        number = 0.0
    if 0 < number <= highest:
        return number
    limit.error("max", f"found {printable(text)}; allowed: a number above 0, up to {highest:g}")
    return 0.0


# -- Quorum ----------------------------------------------------------------------------------------
# The votequorum(5) options are validated against each other and the node list. Incompatible options
# are errors, and an option that is disabled by another produces a warning. Compare
# votequorum_readconfig in Corosync's exec/votequorum.c.


def quorum_settings(keys: KeyMap, node_list: NodeList | None) -> QuorumSettings:
    """Return the quorum settings, reporting any errors and warnings."""
    quorum = keys.section("quorum")
    nodes = node_list.nodes if node_list else ()
    node_votes = sum(node.votes for node in nodes)
    if node_votes > U32_MAX:
        reason = f"too many votes in total: {node_votes} (maximum {U32_MAX})"
        keys.report.error(quorum.location_of("provider"), "nodelist.node.quorum_votes", reason)
    device_votes = _device_votes(keys, nodes, node_votes) if _has_device(keys) else 0
    two_node, wait_for_all = _two_node(quorum, len(nodes))
    tie_breaker = _tie_breaker_nodes(quorum, nodes)
    tracks_expected_votes = quorum.is_enabled("allow_downscale") or quorum.is_enabled(
        "expected_votes_tracking"
    )
    return keys.settings(
        QuorumSettings,
        votequorum=quorum.text("provider") != "",
        expected_votes=quorum.explicit.get("expected_votes") or node_votes + device_votes,
        votes=node_list.local.votes if node_list else 1,
        two_node=two_node,
        wait_for_all=wait_for_all,
        last_man_standing=_last_man_standing(quorum, nodes, wait_for_all=wait_for_all),
        auto_tie_breaker=bool(tie_breaker)
        and _auto_tie_breaker(quorum, node_votes, wait_for_all=wait_for_all),
        auto_tie_breaker_node=tie_breaker or "lowest",
        allow_downscale=quorum.is_enabled("allow_downscale"),
        expected_votes_tracking=tracks_expected_votes,
        device_votes=device_votes,
    )


def _has_device(keys: KeyMap) -> bool:
    return keys.section("quorum.device").text("model") != ""


def _device_votes(keys: KeyMap, nodes: tuple[NodeSettings, ...], node_votes: int) -> int:
    """Return the votes of the quorum device, which default to the number of nodes minus one."""
    quorum, device = keys.section("quorum"), keys.section("quorum.device")
    _check_cluster_name(keys.section("totem"))
    for name in _INCOMPATIBLE_WITH_DEVICE:
        if quorum.is_enabled(name):
            value = quorum.number(name)
            reason = (
                f"found {value}, but this option cannot be used with a quorum device; set it "
                "to 0 or remove quorum.device.model"
            )
            # With these votes, Corosync disables the tie breaker before it looks at the device.
            is_idle = node_votes % 2 and not quorum.is_enabled("wait_for_all")
            if name == "auto_tie_breaker" and is_idle:
                keys.tolerate(quorum, name, reason)
            else:
                quorum.error(name, reason)
    expected = quorum.explicit.get("expected_votes")
    if device.has("votes"):
        votes = int(device.explicit["votes"])
        votes_max = int(expected) - _NODE_VOTES_MIN if expected else U32_MAX - node_votes
        if votes > votes_max:
            bound = (
                "quorum.expected_votes - 2" if expected else f"the total must not exceed {U32_MAX}"
            )
            device.error("votes", f"found {votes}; allowed: 0..{max(votes_max, 0)} ({bound})")
        elif expected and int(expected) < node_votes + votes:
            reason = (
                f"{expected} is less than the {node_votes + votes} votes of the nodes and the "
                "device, so two partitions could be quorate; raise it"
            )
            quorum.warning("expected_votes", reason, Code.QUORUM_UNSAFE)
        return votes
    if expected:
        device.error("votes", "required if quorum.expected_votes is set")
    elif any(node.votes != 1 for node in nodes):
        device.error("votes", "required unless every node has exactly 1 vote")
    return max(len(nodes) - 1, 0)


def _check_cluster_name(totem: Block) -> None:
    name = totem.text("cluster_name")
    if name in DEFAULT_CLUSTER_NAMES:
        reason = "clusters that share an arbiter need unique names"
        totem.warning("cluster_name", f"{printable(name)} is a default name, but {reason}")


def _two_node(quorum: Block, nodes: int) -> tuple[bool, bool]:
    """Return the effective `two_node` and `wait_for_all`.

    `wait_for_all` defaults to `two_node`, even if that is then disabled for having too many nodes.
    """
    two_node = quorum.is_enabled("two_node")
    if two_node and quorum.is_enabled("auto_tie_breaker"):
        two_node = False
        reason = "disabled because quorum.auto_tie_breaker is enabled"
        quorum.warning("two_node", reason, Code.OPTION_DISABLED)
    wait_for_all = quorum.is_enabled("wait_for_all") if quorum.has("wait_for_all") else two_node
    if two_node and nodes > _TWO_NODES:
        two_node = False
        remedy = ", and set wait_for_all: 1 to keep waiting for all nodes" if wait_for_all else ""
        reason = f"because the nodelist has {nodes} nodes; remove the line{remedy}"
        quorum.warning("two_node", f"disabled {reason}", Code.OPTION_DISABLED)
    return two_node, wait_for_all


def _last_man_standing(
    quorum: Block, nodes: tuple[NodeSettings, ...], *, wait_for_all: bool
) -> bool:
    if not quorum.is_enabled("last_man_standing"):
        return False
    weighted_node = next((node for node in nodes if node.votes > 1), None)
    if weighted_node is not None:
        reason = (
            f"because node {weighted_node.node_id} has {weighted_node.votes} votes (maximum 1 per "
            "node)"
        )
        quorum.warning("last_man_standing", f"disabled {reason}", Code.OPTION_DISABLED)
        return False
    if not wait_for_all:
        reason = "two partitions can be quorate at the same time; set quorum.wait_for_all: 1"
        quorum.warning("last_man_standing", f"without wait_for_all, {reason}", Code.QUORUM_UNSAFE)
    return True


def _auto_tie_breaker(quorum: Block, node_votes: int, *, wait_for_all: bool) -> bool:
    """Return the effective `auto_tie_breaker`.

    With an odd number of votes it requires `wait_for_all`, so that the larger partition cannot
    regain quorum without the smaller one.
    """
    if not quorum.is_enabled("auto_tie_breaker"):
        if quorum.has("auto_tie_breaker_node"):
            reason = "has no effect because quorum.auto_tie_breaker is disabled"
            quorum.warning("auto_tie_breaker_node", reason)
        return False
    if node_votes % 2 == 0 or wait_for_all:
        return True
    problem = f"the total number of votes is odd ({node_votes}); set quorum.wait_for_all: 1"
    if quorum.is_enabled("last_man_standing"):
        reason = (
            f"cannot be combined with last_man_standing when {problem} or disable one of the two"
        )
        quorum.error("auto_tie_breaker", reason)
    else:
        quorum.warning("auto_tie_breaker", f"disabled because {problem}", Code.OPTION_DISABLED)
    return False


def _tie_breaker_nodes(quorum: Block, nodes: tuple[NodeSettings, ...]) -> str | tuple[NodeId, ...]:
    """Parse `auto_tie_breaker_node` into `lowest`, `highest` or a tuple of node IDs.

    As in Corosync, the list ends at the first text that is not a node ID, and an empty list
    disables the tie breaker.
    """
    text = quorum.text("auto_tie_breaker_node")
    if text in ("lowest", "highest"):
        return text
    listed = re.split(r"[^0-9\s]", text, maxsplit=1)[0]
    node_ids = tuple(NodeId(int(word)) for word in takewhile(_is_node_id, listed.split()))
    if not node_ids or listed != text or len(node_ids) < len(text.split()):
        used = " ".join(map(str, node_ids))
        effect = f"using only {used}" if used else "auto_tie_breaker is disabled"
        allowed = "lowest, highest, or a space-separated list of node IDs"
        reason = f"found {printable(text)}; allowed: {allowed}; {effect}"
        quorum.warning("auto_tie_breaker_node", reason)
    known = {node.node_id for node in nodes}
    if unknown_ids := [str(node) for node in node_ids if node not in known]:
        reason = f"refers to nodes that are not in the nodelist: {', '.join(unknown_ids)}"
        quorum.warning("auto_tie_breaker_node", reason, Code.NODE_UNLISTED)
    return node_ids


def _is_node_id(word: str) -> bool:
    is_number = word.isascii() and word.isdigit() and len(word) <= _ID_DIGITS_MAX
    return is_number and 0 < int(word) <= U32_MAX
