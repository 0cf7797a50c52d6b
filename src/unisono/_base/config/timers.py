"""Timers: the ring's time-outs and constants from the totem section and the number of nodes.

Corosync:    corosync exec/totemconfig.c, totem_volatile_config_read and _validate.
Invariants:  milliseconds in, nanoseconds out; derived values are cut to whole milliseconds in the
             order and precision of the original, so that all members of a ring agree.
"""

from struct import Struct
from typing import Final

from unisono._base.config.key_map import Block, KeyMap
from unisono._base.config.settings import (
    ALL_UNISONO_MAX_MESSAGES,
    ALL_UNISONO_WINDOW_SIZE,
    LINKED,
    SECURE_MAX_MESSAGES,
    SECURE_WINDOW_SIZE,
    START_DELAY_NS,
    UST,
    RingSettings,
)
from unisono._base.ids import MS
from unisono._base.limits import KNET_FRAME_BYTES_MAX, SECURE_FRAME_BYTES_MAX, UDP_PAYLOAD_BYTES_MAX

_FLOAT_LAYOUT: Final = Struct("=f")
assert _FLOAT_LAYOUT.size == 4
_RETRANSMIT_SLACK: Final = 0.2
_HOLD_PART: Final = 0.8
_HOLD_TICK_MS: Final = 10
_CONSENSUS_PART: Final = 1.2
_IPV6_HEADER_EXTRA_BYTES: Final = 20
"""Corosync fills packets as if they travelled over IPv4; over IPv6 they would be fragmented."""
_SESSIONS_NS: Final = 100 * MS
"""Over ust nodes hear each other once they have a session: who does not wait is alone first."""
_SCALED_FROM: Final = 2
"""Nodes that the token time-out is meant for; each further one adds the coefficient."""


def token_ms(keys: KeyMap) -> int:
    """Token time-out in force: scaled beyond two nodes, also when it is set by hand."""
    totem = keys.section("totem")
    extra = max(0, len(keys.nodes) - _SCALED_FROM) * totem.number("token_coefficient")
    return totem.number("token") + extra


def ring_settings(keys: KeyMap, kind: str, *, is_ipv6: bool) -> RingSettings:
    """Derive every timer for transport `kind`, and check the bounds."""
    totem = keys.section("totem")
    has_frames = kind in LINKED
    window = SECURE_WINDOW_SIZE if has_frames else ALL_UNISONO_WINDOW_SIZE
    visit = SECURE_MAX_MESSAGES if has_frames else ALL_UNISONO_MAX_MESSAGES
    token = token_ms(keys)
    losses = totem.number("token_retransmits_before_loss_const")
    retransmit = _given_or(totem, "token_retransmit", int(token / (losses + _RETRANSMIT_SLACK)))
    hold = _given_or(totem, "hold", int(retransmit * _HOLD_PART - _HOLD_TICK_MS))
    consensus = _given_or(totem, "consensus", _single_precision(_CONSENSUS_PART * token))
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
        totem.error("consensus", f"found {consensus} ms; allowed: at least join, {join} ms")
    return keys.settings(
        RingSettings,
        token_timeout_ns=token * MS,
        token_retransmit_ns=retransmit * MS,
        hold_ns=hold * MS,
        consensus_ns=consensus * MS,
        all_unisono_window_size=_given_or(totem, "window_size", window),
        all_unisono_max_messages=_given_or(totem, "max_messages", visit),
        net_mtu_bytes=_net_mtu_bytes(totem, kind, is_ipv6=is_ipv6),
        start_delay_ns=_SESSIONS_NS if has_frames else START_DELAY_NS,
        # Corosync has no such time, and is never on a ring over ust.
        forming_retransmit_ns=min(join, retransmit) * MS if kind == UST else 0,
    )


def _net_mtu_bytes(totem: Block, kind: str, *, is_ipv6: bool) -> int:
    """Over ust and knet datagrams are cut into packets on their way."""
    if kind == UST:
        return SECURE_FRAME_BYTES_MAX
    if kind in LINKED:
        return _given_or(totem, "netmtu", KNET_FRAME_BYTES_MAX)
    net_mtu = totem.number("netmtu")
    if net_mtu > UDP_PAYLOAD_BYTES_MAX:
        allowed = f"allowed with transport {kind}: 256..{UDP_PAYLOAD_BYTES_MAX} bytes"
        totem.error("netmtu", f"found {net_mtu}; {allowed}")
    return net_mtu - is_ipv6 * _IPV6_HEADER_EXTRA_BYTES


def _given_or(totem: Block, name: str, derived: int) -> int:
    return totem.number(name) if totem.has(name) else derived


def _single_precision(value: float) -> int:
    """Cut to a whole number after rounding to a C float, as the original does for consensus."""
    (rounded,) = _FLOAT_LAYOUT.unpack(_FLOAT_LAYOUT.pack(value))
    return int(rounded)


def _check_bounds(totem: Block, times: dict[str, int]) -> None:
    """Every time in force has a least value; a derived one is blamed on what it comes from."""
    for name, value in times.items():
        low = totem.row(name).low
        if value >= low:
            continue
        if totem.has(name) or name == "token":
            totem.error(name, f"found {value} ms; allowed: at least {low} ms")
        else:
            token = times["token"]
            reason = f"comes to {value} ms for a token of {token} ms; allowed: at least {low} ms"
            totem.report.error(totem.place_of("token"), f"totem.{name}", reason)
