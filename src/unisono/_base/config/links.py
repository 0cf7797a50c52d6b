"""Links: the interface sections of ust and knet, as settings of each link.

Corosync:    corosync exec/totemconfig.c, totem_volatile_config_set_*_value of knet's link keys;
             man corosync.conf(5), totem.interface.
Invariants:  a link's silence is always longer than the pause between its pings.
"""

from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

from unisono._base.config.key_map import Block, KeyMap
from unisono._base.config.settings import KNET, LINKED, UDP, UDPU, LinkSettings
from unisono._base.ids import MS
from unisono._base.limits import LINKS_MAX

_IGNORED: Final[dict[str, tuple[str, ...]]] = {
    **dict.fromkeys(LINKED, ("bindnetaddr", "mcastaddr", "broadcast")),
    UDPU: ("mcastaddr", "broadcast"),
    UDP: (),
}
_Heartbeat: TypeAlias = Callable[[Block, int], tuple[int, int]]
"""Pause between pings and silence of a dead link, in milliseconds, for a token time-out."""
_PING_MS_MAX: Final = 100
"""Longest pause between pings that nobody asked for: heartbeats are cheap."""
_TIMEOUT_MS_MAX: Final = 400
"""Longest silence that nobody asked for: another link takes over within half a second."""


def port_of(keys: KeyMap, link: int) -> int:
    """UDP port of a link of ust or knet: as given, else one for each link."""
    block = keys.link(link)
    return block.number("mcastport") + (0 if block.has("mcastport") else link)


def link_settings(
    keys: KeyMap, numbers: Sequence[int], token_ms: int, kind: str
) -> tuple[LinkSettings, ...]:
    """Settings of the links `numbers`, ascending; `token_ms` is the token time-out in force."""
    heartbeat = _knet_heartbeat_ms if kind == KNET else _heartbeat_ms
    return tuple(_settings(keys, link, token_ms, heartbeat) for link in sorted(numbers))


def check_interfaces(keys: KeyMap, kind: str, used: set[int]) -> None:
    """What transport `kind` cannot do is refused, what it does not need is warned about.

    `used` are the links on which a node has an address.
    """
    has_address = any(node.has("ring0_addr") for node in keys.nodes)
    for number, block in keys.links.items():
        says_something = set(block.given) - {"ringnumber"}
        if kind not in LINKED and number and says_something:
            block.error("linknumber", f"found {number}; allowed with transport {kind}: 0")
        elif kind in LINKED and number >= LINKS_MAX:
            block.error("linknumber", f"found {number}; allowed: 0..{LINKS_MAX - 1}")
        elif kind in LINKED and number not in used and says_something:
            reason = f"link {number} is without effect: no node has a ring{number}_addr"
            keys.report.warning(block.place_of("linknumber"), block.path, reason)
        if kind in LINKED and (found := block.text("knet_transport")) != "udp":
            block.error("knet_transport", f"found {found}; allowed with transport {kind}: udp")
        for name, others in (("knet_link_priority", LINKED), ("ttl", (UDP,))):
            if kind not in others and (value := block.number(name)) != 1:
                only = " or ".join(others)
                block.error(name, f"found {value}; allowed: 1, unless the transport is {only}")
        for name in _IGNORED[kind]:
            if block.text(name) not in {"", "no"}:
                block.warning(name, f"is ignored by transport {kind}")
        if kind not in LINKED and has_address and block.has("bindnetaddr"):
            block.warning("bindnetaddr", "is ignored, because the node list gives the address")


def _settings(keys: KeyMap, link: int, token_ms: int, heartbeat: _Heartbeat) -> LinkSettings:
    block = keys.link(link)
    interval, timeout = heartbeat(block, token_ms)
    if timeout <= interval:
        reason = f"found {timeout} ms; allowed: more than knet_ping_interval, {interval} ms"
        block.error("knet_ping_timeout", reason)
    return keys.settings(
        LinkSettings,
        block,
        number=link,
        port=port_of(keys, link),
        ping_interval_ns=interval * MS,
        ping_timeout_ns=timeout * MS,
        idle_interval_ns=timeout * MS,
    )


def _knet_heartbeat_ms(block: Block, token_ms: int) -> tuple[int, int]:
    """The same as Corosync's, each for itself."""
    pongs = block.number("knet_pong_count")
    interval, timeout = block.number("knet_ping_interval"), block.number("knet_ping_timeout")
    return interval or max(1, token_ms // (2 * pongs)), timeout or max(2, token_ms // pongs)


def _heartbeat_ms(block: Block, token_ms: int) -> tuple[int, int]:
    """Pause between pings and silence of a dead link; what is not given follows what is."""
    pongs = block.number("knet_pong_count")
    interval, timeout = block.number("knet_ping_interval"), block.number("knet_ping_timeout")
    derived = max(2, min(token_ms // pongs, _TIMEOUT_MS_MAX))
    if not interval:
        interval = max(1, min(token_ms // (2 * pongs), _PING_MS_MAX))
        if timeout:
            interval = max(1, min(interval, timeout // 2))
    return interval, timeout or max(derived, 2 * interval)
