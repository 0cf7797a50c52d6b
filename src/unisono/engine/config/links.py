"""The choice of a transport, and the settings of its links from the `totem.interface` sections.

Corosync defaults to knet (exec/totemconfig.c). Files written by Corosync's tools must work
unchanged, so they select knet here too. Any other file without `transport` selects ust.

A link's ping timeout is always greater than its ping interval. For Corosync's defaults, see
corosync.conf(5) and the totem_volatile_config_set_*_value calls in exec/totemconfig.c.
"""

from collections.abc import Iterator, Sequence
from itertools import combinations
from typing import Final, NamedTuple

from unisono._base.ids import MS
from unisono._base.limits import LINKS_MAX
from unisono.engine.config.key_map import Block, KeyMap
from unisono.engine.config.settings import KNET, LINKED, UDP, UDPU, UST, LinkSettings
from unisono.engine.limits import stretch

_IGNORED_KEYS: Final[dict[str, tuple[str, ...]]] = {
    **dict.fromkeys(LINKED, ("bindnetaddr", "mcastaddr", "broadcast")),
    UDPU: ("mcastaddr", "broadcast"),
    UDP: (),
}
_PING_MS_MAX: Final = 100
"""The cap on the default ping interval of ust in a small cluster."""
_PING_TIMEOUT_MS_MAX: Final = 400
"""The cap on its default ping timeout, which keeps link failover under half a second."""
_KNET_PREFIX: Final = "knet_"
_KNET_KEYS: Final = ("ip_version", "link_mode")
"""The `totem` keys that indicate knet, because Proxmox writes them without a `transport`."""
_UST_CIPHER: Final = "chacha20"


class TransportChoice(NamedTuple):
    """The selected transport and a human-readable reason for the selection."""

    kind: str
    reason: str


def choose_transport(keys: KeyMap, *, as_corosync: bool) -> TransportChoice:
    """Select the transport. If `totem.transport` is invalid, validation continues with ust.

    `as_corosync` is True if the daemon was started under the name `corosync`.
    """
    totem = keys.section("totem")
    if "transport" in totem.invalid:
        return TransportChoice(UST, "totem.transport is invalid")
    if "transport" in totem.explicit:
        return TransportChoice(totem.text("transport"), "totem.transport")
    absent = "no totem.transport"
    if hint := next(_ust_indicators(keys), ""):
        return TransportChoice(UST, f"{absent}, but {hint}")
    if hint := next(_knet_indicators(keys), ""):
        return TransportChoice(KNET, f"{absent}, but {hint}")
    if as_corosync:
        return TransportChoice(KNET, f"{absent}, and started as corosync")
    return TransportChoice(UST, absent)


def _ust_indicators(keys: KeyMap) -> Iterator[str]:
    """Yield the configured keys and values that only ust supports."""
    totem = keys.section("totem")
    if "ust_private_key_file" in totem.explicit:
        yield "totem.ust_private_key_file"
    if totem.explicit_text("crypto_cipher") == _UST_CIPHER:
        yield f"totem.crypto_cipher: {_UST_CIPHER}"
    if any("ust_pubkey" in node.explicit for node in keys.nodes):
        yield "nodelist.node.ust_pubkey"


def _knet_indicators(keys: KeyMap) -> Iterator[str]:
    """Yield the configured keys that are typical of knet, although ust accepts most of them."""
    for block in (keys.section("totem"), *keys.links.values()):
        for name in block.explicit:
            if name.startswith(_KNET_PREFIX) or (block.path == "totem" and name in _KNET_KEYS):
                yield f"{block.path}.{name}"


def check_interfaces(keys: KeyMap, kind: str, used: set[int]) -> None:
    """Reject interface keys that the transport does not support, and warn about ignored ones.

    `used` contains the links on which at least one node has an address.
    """
    has_address = any(node.has("ring0_addr") for node in keys.nodes)
    for number, block in keys.links.items():
        has_settings = set(block.explicit) - {"ringnumber"}
        if kind not in LINKED and number and has_settings:
            block.error("linknumber", f"found {number}; allowed with transport {kind}: 0")
        elif kind in LINKED and number >= LINKS_MAX:
            reason = f"found {number}; allowed: 0..{LINKS_MAX - 1}"
            if has_settings:
                block.error("linknumber", reason)
            else:
                keys.tolerate(block, "linknumber", reason)
        elif kind in LINKED and number not in used and has_settings:
            reason = f"link {number} is unused because no node has a ring{number}_addr"
            keys.report.warning(block.location_of("linknumber"), block.path, reason)
        if kind in LINKED and (protocol := block.text("knet_transport")) != "udp":
            block.error("knet_transport", f"found {protocol}; allowed with transport {kind}: udp")
        for name, supported_by, allowed in (
            ("knet_link_priority", LINKED, (0, 1)),
            ("ttl", (UDP,), (1,)),
        ):
            if kind not in supported_by and (value := block.number(name)) not in allowed:
                transports = " or ".join(supported_by)
                block.error(
                    name, f"found {value}; allowed: 1, unless the transport is {transports}"
                )
        for name in _IGNORED_KEYS[kind]:
            if block.text(name) not in {"", "no"}:
                block.warning(name, f"ignored by transport {kind}")
        if kind not in LINKED and has_address and block.has("bindnetaddr"):
            block.warning("bindnetaddr", "ignored because the nodelist specifies the address")


def check_priorities(keys: KeyMap, used: set[int]) -> None:
    """Warn if a link with priority 0 is preferred to one with 1, since both count as 1."""
    if keys.section("totem").text("link_mode") != "passive":
        return
    priorities = {link: keys.link(link).number("knet_link_priority") for link in sorted(used)}
    for link, other in combinations(priorities, 2):
        if (priorities[link], priorities[other]) == (0, 1):
            reason = (
                f"0 counts as 1, as in Corosync, so link {link} is preferred to link {other}; "
                f"give link {other} a priority of 2 or more"
            )
            keys.link(link).warning("knet_link_priority", reason)


def link_port(keys: KeyMap, link: int) -> int:
    """Return the UDP port of a ust or knet link. It defaults to 5405 plus the link number."""
    block = keys.link(link)
    return block.number("mcastport") + (0 if block.has("mcastport") else link)


def link_settings(
    keys: KeyMap, numbers: Sequence[int], token_ms: int, kind: str
) -> tuple[LinkSettings, ...]:
    """Return the settings of the given links, sorted. `token_ms` is the effective token timeout."""
    return tuple(_build_link(keys, link, token_ms, kind) for link in sorted(numbers))


def _build_link(keys: KeyMap, link: int, token_ms: int, kind: str) -> LinkSettings:
    block = keys.link(link)
    if kind == KNET:
        interval, timeout = _knet_heartbeat_ms(block, token_ms)
    else:
        interval, timeout = _ust_heartbeat_ms(block, token_ms, len(keys.nodes))
    if timeout <= interval:
        interval, timeout = _repair_heartbeat_ms(block, interval, timeout)
    return keys.settings(
        LinkSettings,
        block,
        number=link,
        port=link_port(keys, link),
        ping_interval_ns=interval * MS,
        ping_timeout_ns=timeout * MS,
        idle_interval_ns=timeout * MS,
    )


def _repair_heartbeat_ms(block: Block, interval: int, timeout: int) -> tuple[int, int]:
    """Make room for two pings per timeout. Corosync accepts timers with which the link flaps."""
    problem = f"{timeout} ms is not greater than knet_ping_interval ({interval} ms)"
    if not block.number("knet_ping_interval"):
        interval = max(1, timeout // 2)
    timeout = max(timeout, 2 * interval)
    remedy = f"using an interval of {interval} ms and a timeout of {timeout} ms"
    block.warning("knet_ping_timeout", f"{problem}; {remedy}")
    return interval, timeout


def _knet_heartbeat_ms(block: Block, token_ms: int) -> tuple[int, int]:
    """Return the ping interval and timeout for knet. As in Corosync, each defaults separately."""
    pongs = block.number("knet_pong_count")
    interval, timeout = block.number("knet_ping_interval"), block.number("knet_ping_timeout")
    return interval or max(1, token_ms // (2 * pongs)), timeout or max(2, token_ms // pongs)


def _ust_heartbeat_ms(block: Block, token_ms: int, node_count: int) -> tuple[int, int]:
    """Return the ping interval and timeout for ust. If only one is set, the other adapts to it."""
    pongs = block.number("knet_pong_count")
    interval, timeout = block.number("knet_ping_interval"), block.number("knet_ping_timeout")
    derived = max(2, min(token_ms // pongs, stretch(_PING_TIMEOUT_MS_MAX, node_count)))
    if not interval:
        interval = max(1, min(token_ms // (2 * pongs), stretch(_PING_MS_MAX, node_count)))
        if timeout:
            interval = max(1, min(interval, timeout // 2))
    return interval, timeout or max(derived, 2 * interval)
