"""Derivation of the Totem timeouts and of the failover timeout from the configuration.

Timeouts are configured in milliseconds and returned in nanoseconds. Derived values are truncated in
the same order and with the same precision as in Corosync, so that all members of a mixed ring
agree. See totem_volatile_config_read and totem_volatile_config_validate in exec/totemconfig.c.

A silent member is excluded after the failover timeout. The daemon keeps Corosync's timers unless
the administrator sets one. A cluster manager fences an excluded node, and the timeouts of sbd and
qdevice are derived from the token timeout.
"""

from struct import Struct
from typing import Final

from unisono._base.ids import MS
from unisono._base.limits import KNET_FRAME_BYTES_MAX, SECURE_FRAME_BYTES_MAX, UDP_PAYLOAD_BYTES_MAX
from unisono.engine.config.key_map import Block, KeyMap
from unisono.engine.config.settings import (
    ALL_UNISONO_MAX_MESSAGES,
    ALL_UNISONO_WINDOW_SIZE,
    LINKED,
    SECURE_MAX_MESSAGES,
    SECURE_WINDOW_SIZE,
    START_DELAY_NS,
    UST,
    Failover,
    QuorumSettings,
    RingSettings,
)
from unisono.engine.limits import extra_nodes, stretch

_FLOAT_LAYOUT: Final = Struct("=f")
assert _FLOAT_LAYOUT.size == 4
_RETRANSMIT_SLACK: Final = 0.2
_HOLD_FACTOR: Final = 0.8
_HOLD_TICK_MS: Final = 10
_CONSENSUS_FACTOR: Final = 1.2
_IPV6_HEADER_EXTRA_BYTES: Final = 20
"""The extra size of an IPv6 header. Corosync ignores it, so its full packets get fragmented."""
_SESSION_SETUP_NS: Final = 100 * MS
"""The start delay that lets sessions be established, so a node does not first form a ring alone."""
_BASE_NODE_COUNT: Final = 2
"""The cluster size above which each node adds `token_coefficient` to the token timeout."""
FAILOVER_RECOMMENDED_NS: Final = 400 * MS
FAILOVER_PER_NODE_NS: Final = 70 * MS
"""What each node beyond five adds, which keeps a node's ping rate constant."""
FAILOVER_NS_MIN: Final = 200 * MS
"""Two heartbeat intervals. With less, one lost heartbeat could exclude a healthy node."""
_FAILOVER_KEY: Final = "failover_timeout"
_IGNORED_WITH_DEVICE: Final = (
    "ignored, because a quorum device grants no leases, so even the side that it votes for would "
    "lose quorum in a split; remove the key, and lower totem.token for faster failover"
)


def ring_settings(keys: KeyMap, kind: str, *, is_ipv6: bool) -> RingSettings:
    """Derive the ring settings for a transport, and report values that are out of bounds."""
    totem = keys.section("totem")
    has_frames = kind in LINKED
    window = SECURE_WINDOW_SIZE if has_frames else ALL_UNISONO_WINDOW_SIZE
    max_messages = SECURE_MAX_MESSAGES if has_frames else ALL_UNISONO_MAX_MESSAGES
    token = token_ms(keys)
    retransmit_count = totem.number("token_retransmits_before_loss_const")
    retransmit = _configured_or(
        totem, "token_retransmit", int(token / (retransmit_count + _RETRANSMIT_SLACK))
    )
    hold = _configured_or(totem, "hold", int(retransmit * _HOLD_FACTOR - _HOLD_TICK_MS))
    consensus = _configured_or(totem, "consensus", _single_precision(_CONSENSUS_FACTOR * token))
    join = totem.number("join")
    _check_bounds(
        totem,
        {
            "token": token,
            "token_retransmit": retransmit,
            "hold": hold,
            "join": join,
            "consensus": consensus,
            **{name: totem.number(name) for name in ("merge", "downcheck", "max_network_delay")},
        },
    )
    if consensus < join:
        totem.error("consensus", f"{consensus} ms must not be less than join ({join} ms)")
    forming_retransmit = min(stretch(join, len(keys.nodes)), retransmit)
    return keys.settings(
        RingSettings,
        token_timeout_ns=token * MS,
        token_retransmit_ns=retransmit * MS,
        hold_ns=hold * MS,
        consensus_ns=consensus * MS,
        all_unisono_window_size=_configured_or(totem, "window_size", window),
        all_unisono_max_messages=_configured_or(totem, "max_messages", max_messages),
        net_mtu_bytes=_net_mtu_bytes(totem, kind, is_ipv6=is_ipv6),
        start_delay_ns=_SESSION_SETUP_NS if has_frames else START_DELAY_NS,
        forming_retransmit_ns=forming_retransmit * MS,
        has_leases=kind in LINKED,
    )


def token_ms(keys: KeyMap) -> int:
    """Return the effective token timeout. Even an explicit value scales with the cluster size."""
    totem = keys.section("totem")
    extra = max(0, len(keys.nodes) - _BASE_NODE_COUNT) * totem.number("token_coefficient")
    return totem.number("token") + extra


def _net_mtu_bytes(totem: Block, kind: str, *, is_ipv6: bool) -> int:
    """Return the maximum datagram size. It is large for ust and knet, which fragment datagrams."""
    if kind == UST:
        return SECURE_FRAME_BYTES_MAX
    if kind in LINKED:
        return _configured_or(totem, "netmtu", KNET_FRAME_BYTES_MAX)
    net_mtu = totem.number("netmtu")
    if net_mtu > UDP_PAYLOAD_BYTES_MAX:
        allowed = f"allowed with transport {kind}: 256..{UDP_PAYLOAD_BYTES_MAX} bytes"
        totem.error("netmtu", f"found {net_mtu}; {allowed}")
    return net_mtu - is_ipv6 * _IPV6_HEADER_EXTRA_BYTES


def _configured_or(totem: Block, name: str, derived: int) -> int:
    return totem.number(name) if totem.has(name) else derived


def _single_precision(value: float) -> int:
    """Round to a C float and then truncate, as Corosync does when it derives `consensus`."""
    (rounded,) = _FLOAT_LAYOUT.unpack(_FLOAT_LAYOUT.pack(value))
    return int(rounded)


def _check_bounds(totem: Block, timeouts: dict[str, int]) -> None:
    """Check each timeout's minimum. Errors in derived values point to the `token` line."""
    for name, value in timeouts.items():
        low = totem.row(name).low
        if value >= low:
            continue
        if totem.has(name) or name == "token":
            totem.error(name, f"found {value} ms; allowed: at least {low} ms")
        else:
            token = timeouts["token"]
            reason = (
                f"derived value {value} ms (from a token timeout of {token} ms) is below the "
                f"minimum of {low} ms"
            )
            totem.report.error(totem.location_of("token"), f"totem.{name}", reason)


def failover_settings(
    keys: KeyMap, kind: str, *, token_ns: int, quorum: QuorumSettings
) -> Failover:
    """Return the failover timeout and the reason for it, and report an unusable value."""
    totem = keys.section("totem")
    timeout_ns = totem.number(_FAILOVER_KEY) * MS
    if not timeout_ns:
        return Failover(
            0, f"totem.{_FAILOVER_KEY} is {'0' if _FAILOVER_KEY in totem.explicit else 'not set'}"
        )
    count = len(keys.nodes)
    recommended_ns = min(recommended_timeout_ns(count), token_ns)
    if problem := _find_failover_problem(timeout_ns, kind, token_ns):
        totem.error(_FAILOVER_KEY, problem)
    elif quorum.device_model:
        totem.warning(_FAILOVER_KEY, _IGNORED_WITH_DEVICE)
        return Failover(0, "a quorum device is configured")
    elif extra_nodes(count) and timeout_ns < recommended_ns:
        totem.warning(
            _FAILOVER_KEY,
            f"{timeout_ns // MS} ms may exclude healthy nodes from a cluster of {count}; "
            f"set it to at least {recommended_ns // MS}",
        )
    return Failover(timeout_ns, f"totem.{_FAILOVER_KEY} is set")


def recommended_timeout_ns(node_count: int) -> int:
    """Return the failover timeout that suits `node_count` nodes. It is the store's default."""
    heartbeat_ns = (
        stretch(FAILOVER_RECOMMENDED_NS // MS // 4, node_count) * MS
    )  # longer from 28 nodes
    return max(
        FAILOVER_RECOMMENDED_NS + extra_nodes(node_count) * FAILOVER_PER_NODE_NS, heartbeat_ns
    )


def _find_failover_problem(timeout_ns: int, kind: str, token_ns: int) -> str:
    found = f"found {timeout_ns // MS} ms"
    if kind not in LINKED:
        return f"{found}, but transport {kind} has no heartbeats; remove it, or use knet"
    if timeout_ns < FAILOVER_NS_MIN:
        return f"{found}; allowed: 0, or at least {FAILOVER_NS_MIN // MS} ms"
    if timeout_ns > token_ns:
        return (
            f"{found}, which exceeds the token timeout of {token_ns // MS} ms; to tolerate longer "
            "pauses, set it to 0 and raise totem.token"
        )
    return ""
