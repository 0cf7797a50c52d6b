"""Load: a configuration's text to the settings of one daemon, or every reason why not.

Interface:   `load` to `Loaded`; raises `ConfigErrors` and nothing else, whatever the bytes.
Corosync:    corosync exec/main.c, exec/totemconfig.c, exec/votequorum.c (reading only).
Must not:    opens a file, resolves a name, looks at the process's environment itself.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from unisono._base.config.diagnostics import Diagnostics
from unisono._base.config.directive import U32_MAX
from unisono._base.config.environment import PathSetting, ResolvedPath, choose
from unisono._base.config.grammar import parse, shown
from unisono._base.config.hosts import LocalHost, Resolver
from unisono._base.config.key_map import (
    KeyMap,
    read_key_map,
    read_uidgid_entries,
    warn_about_status,
)
from unisono._base.config.logs import logging_settings
from unisono._base.config.network import check_transport, linked_settings, transport_settings
from unisono._base.config.nodes import read_nodes
from unisono._base.config.quorum import quorum_settings
from unisono._base.config.settings import (
    KNET,
    LINKED,
    AccessSettings,
    Settings,
    Texts,
    TransportSettings,
)
from unisono._base.config.timers import ring_settings
from unisono._base.config.transport_choice import choose_transport
from unisono._base.config.watchdog import watchdog_settings

_ID_DIGITS_MAX: Final = 10


@dataclass(frozen=True, slots=True)
class Loaded:
    """What came of a configuration; warnings are one line each, for the log and for `-t`."""

    settings: Settings
    warnings: list[str]
    choices: tuple[ResolvedPath, ...] = ()
    """Which state directory, and key file if one is needed, and who says so."""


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
) -> Loaded:
    """Read a configuration and the files of uidgid.d (`extra`: name, text).

    Text that was read with other errors than `surrogateescape` is as good as bytes. `environ`
    decides about state directory and key file when the file does not; `written` are keys that a
    client of the running daemon has set, or deleted (None). `as_corosync`: the daemon was started
    under that name. Raises ConfigErrors.
    """
    report = Diagnostics(file)
    parsed = parse(text, file)
    keys = read_key_map(parsed, report)
    for name, content in extra:
        read_uidgid_entries(parse(content, name), keys)
    for name, value in (written or {}).items():
        keys.write(name, value)
    if parsed.unbalanced:  # what seems to be missing may only be in the wrong section
        report.refuse()
    state_dir, key_file = (
        choose(subject, environ or {}, configured=keys.section(section).text_given(name))
        for subject, section, name in (
            (PathSetting.STATE_DIR, "system", "state_dir"),
            (PathSetting.KEY_FILE, "totem", "keyfile"),
        )
    )
    settings = _settings(
        keys, state_dir.path, key_file.path, resolver, local, as_corosync=as_corosync
    )
    warn_about_status(keys)
    if settings is None or report.errors:
        report.refuse()
    has_key_file = _reads_key_file(settings.transport)
    settings = replace(settings, texts=Texts(text, tuple(extra)))
    return Loaded(settings, report.warnings, (state_dir, *([key_file] if has_key_file else [])))


def _reads_key_file(transport: TransportSettings) -> bool:
    knet, linked = transport.knet, transport.linked
    return linked is not None and not linked.key and (knet is None or knet.needs_key)


def _settings(
    keys: KeyMap,
    state_dir: str,
    key_file: str,
    resolver: Resolver,
    local: LocalHost,
    *,
    as_corosync: bool,
) -> Settings | None:
    totem = keys.section("totem")
    if "version" not in totem.given and "version" not in totem.refused:
        keys.report.error(None, "totem.version", "not set; allowed: 2")
    choice = choose_transport(keys, as_corosync=as_corosync)
    kind = choice.kind
    check_transport(keys, kind)
    found = read_nodes(keys, kind, resolver, local)
    own_address = found.local.addresses[0] if found else ""
    if kind in LINKED:
        transport = linked_settings(keys, choice, found, key_file)
    else:
        transport = transport_settings(keys, choice, own_address, resolver)
    ring = ring_settings(keys, kind, is_ipv6=":" in own_address)
    access = _access(keys, resolver)
    logging = logging_settings(keys)
    watchdog = watchdog_settings(keys)
    quorum = quorum_settings(keys, found)
    device_ns = quorum.device_sync_timeout_ns if quorum.device_model else 0
    ring = replace(ring, device_sync_timeout_ns=device_ns)
    if found is None:
        return None
    is_socket = keys.section("system").text("qb_ipc_type") == "socket"
    return keys.settings(
        Settings,
        node_id=found.local.node_id,
        nodes=found.nodes,
        transport=transport,
        ring=ring,
        quorum=quorum,
        access=access,
        logging=logging,
        watchdog=watchdog,
        ipc_type="socket" if is_socket else "shm",
        state_dir=state_dir,
        keys=keys.shown(is_knet=kind == KNET),
    )


def _access(keys: KeyMap, resolver: Resolver) -> AccessSettings:
    numbers: dict[str, set[int]] = {"uid": set(), "gid": set()}
    for grant in keys.grants:
        digits = grant.value.removeprefix("+")
        is_number = digits.isascii() and digits.isdigit() and len(digits) <= _ID_DIGITS_MAX
        if is_number and int(digits) < U32_MAX:  # the last one means nobody
            numbers[grant.key].add(int(digits))
            continue
        found = _look_up(grant.key, grant.value, resolver)
        if found is None:
            what = "user" if grant.key == "uid" else "group"
            reason = f"found {shown(grant.value)}; allowed: a {what} of this host, or a number"
            keys.report.error(grant.place, f"uidgid.{grant.key}", reason)
        else:
            numbers[grant.key].add(found)
    return AccessSettings(uids=frozenset(numbers["uid"]), gids=frozenset(numbers["gid"]))


def _look_up(key: str, name: str, resolver: Resolver) -> int | None:
    try:
        return resolver.user(name) if key == "uid" else resolver.group(name)
    except (OSError, ValueError, LookupError):  # the system's databases answer in these ways, too
        return None
