"""Derivation of the failover timeout, after which a silent member is excluded.

Fast failover is the default only where exclusion is cheap. Where the daemon stands in for Corosync,
exclusion means fencing, and the timeouts of sbd and qdevice are derived from the token timeout.
"""

from typing import Final

from unisono._base.config.key_map import KeyMap
from unisono._base.config.settings import LINKED, UST, Failover, QuorumSettings
from unisono._base.ids import MS
from unisono._base.scaling import extra_nodes, stretch

DEFAULT_NS: Final = 400 * MS
PER_NODE_NS: Final = 70 * MS
"""What each node beyond five adds to the default, which keeps a node's ping rate constant."""
TIMEOUT_NS_MIN: Final = 200 * MS
"""Two heartbeat intervals. With less, one lost heartbeat could exclude a healthy node."""
_FRAGILE_OPTIONS: Final = ("two_node", "auto_tie_breaker", "last_man_standing", "allow_downscale")
"""The options with which a brief split does lasting harm.

It makes both sides quorate with the first. The others give quorum to half of the nodes or fewer,
which do not get it back once they have lost it.
"""
_KEY: Final = "failover_timeout"
_IGNORED_WITH_DEVICE: Final = (
    "ignored, because a quorum device grants no leases, so even the side that it votes for would "
    "lose quorum in a split; remove the key, and lower totem.token for faster failover"
)


def default_timeout_ns(node_count: int) -> int:
    """Return the default failover timeout for a cluster of `node_count` nodes."""
    heartbeat_ns = stretch(DEFAULT_NS // MS // 4, node_count) * MS  # longer from 28 nodes
    return max(DEFAULT_NS + extra_nodes(node_count) * PER_NODE_NS, heartbeat_ns)


def failover_settings(
    keys: KeyMap, kind: str, *, token_ns: int, quorum: QuorumSettings, as_corosync: bool
) -> Failover:
    """Return the failover timeout and the reason for it, and report an unusable value."""
    totem = keys.section("totem")
    if _KEY in totem.explicit:
        timeout_ns = totem.number(_KEY) * MS
        if problem := _problem_with(timeout_ns, kind, token_ns):
            totem.error(_KEY, problem)
        if not (timeout_ns and quorum.device_model):
            return Failover(timeout_ns, f"totem.{_KEY} is set", is_explicit=True)
        totem.warning(_KEY, _IGNORED_WITH_DEVICE)
    if quorum.device_model:
        return Failover(0, "a quorum device is configured")
    if kind != UST:
        return Failover(0, f"transport {kind} keeps Corosync's timers")
    if "token" in totem.explicit:
        return Failover(0, "totem.token is set")
    for option in _FRAGILE_OPTIONS:
        if getattr(quorum, option):
            return Failover(0, f"quorum.{option} is set")
    if as_corosync:
        return Failover(0, "the daemon was started as corosync")
    return Failover(min(default_timeout_ns(len(keys.nodes)), token_ns), "the default")


def _problem_with(timeout_ns: int, kind: str, token_ns: int) -> str:
    found = f"found {timeout_ns // MS} ms"
    if not timeout_ns:
        return ""
    if kind not in LINKED:
        return f"{found}, but transport {kind} has no heartbeats; remove it, or use ust or knet"
    if timeout_ns < TIMEOUT_NS_MIN:
        return f"{found}; allowed: 0, or at least {TIMEOUT_NS_MIN // MS} ms"
    if timeout_ns > token_ns:
        return (
            f"{found}, which exceeds the token timeout of {token_ns // MS} ms; to tolerate longer "
            "pauses, set it to 0 and raise totem.token"
        )
    return ""
