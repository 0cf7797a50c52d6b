"""The entry point that turns a configuration file into the settings of a daemon.

`load` raises only `ConfigErrors`, whatever the input. It does not access files, name services or
the process environment directly. The corresponding Corosync code is in exec/main.c,
exec/totemconfig.c and exec/votequorum.c.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from unisono._base.config.directive import U32_MAX
from unisono._base.config.grammar import Diagnostics, parse, printable
from unisono.engine.config.environment import PathSetting, ResolvedPath, resolve_path
from unisono.engine.config.failover import failover_settings
from unisono.engine.config.hosts import LocalHost, Resolver
from unisono.engine.config.key_map import (
    KeyMap,
    read_key_map,
    read_uidgid_entries,
    warn_about_ignored_keys,
)
from unisono.engine.config.logs import logging_settings
from unisono.engine.config.network import check_transport, linked_settings, transport_settings
from unisono.engine.config.nodes import read_nodes
from unisono.engine.config.quorum import quorum_settings
from unisono.engine.config.settings import (
    LINKED,
    AccessSettings,
    ConfigTexts,
    Settings,
    TransportSettings,
)
from unisono.engine.config.timers import ring_settings
from unisono.engine.config.transport_choice import choose_transport
from unisono.engine.config.watchdog import watchdog_settings

_ID_DIGITS_MAX: Final = 10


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
    keys = read_key_map(parsed, report)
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
    settings = _build_settings(
        keys, state_dir.path, key_file.path, resolver, local, as_corosync=as_corosync
    )
    warn_about_ignored_keys(keys)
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
    keys: KeyMap,
    state_dir: str,
    key_file: str,
    resolver: Resolver,
    local: LocalHost,
    *,
    as_corosync: bool,
) -> Settings | None:
    totem = keys.section("totem")
    if "version" not in totem.explicit and "version" not in totem.invalid:
        keys.report.error(None, "totem.version", "required key is missing; add `version: 2`")
    choice = choose_transport(keys, as_corosync=as_corosync)
    kind = choice.kind
    check_transport(keys, kind)
    node_list = read_nodes(keys, kind, resolver, local)
    own_address = node_list.local.addresses[0] if node_list else ""
    if kind in LINKED:
        transport = linked_settings(keys, choice, node_list, key_file)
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
        sched_rr=system.is_enabled("sched_rr") if system.has("sched_rr") else as_corosync,
        priority=system.text("priority") or ("0" if as_corosync else ""),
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
