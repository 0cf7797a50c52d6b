"""The failover timeout, after which a silent member is excluded.

The daemon keeps Corosync's timers unless the administrator sets one. A cluster manager fences an
excluded node, and the timeouts of sbd and qdevice are derived from the token timeout.
"""

from typing import Final

from unisono._base.ids import MS
from unisono.engine.config.key_map import KeyMap
from unisono.engine.config.settings import LINKED, Failover, QuorumSettings
from unisono.engine.scaling import extra_nodes, stretch

RECOMMENDED_NS: Final = 400 * MS
PER_NODE_NS: Final = 70 * MS
"""What each node beyond five adds, which keeps a node's ping rate constant."""
TIMEOUT_NS_MIN: Final = 200 * MS
"""Two heartbeat intervals. With less, one lost heartbeat could exclude a healthy node."""
_KEY: Final = "failover_timeout"
_IGNORED_WITH_DEVICE: Final = (
    "ignored, because a quorum device grants no leases, so even the side that it votes for would "
    "lose quorum in a split; remove the key, and lower totem.token for faster failover"
)


def recommended_timeout_ns(node_count: int) -> int:
    """Return the failover timeout that suits `node_count` nodes. It is the store's default."""
    heartbeat_ns = stretch(RECOMMENDED_NS // MS // 4, node_count) * MS  # longer from 28 nodes
    return max(RECOMMENDED_NS + extra_nodes(node_count) * PER_NODE_NS, heartbeat_ns)


def failover_settings(
    keys: KeyMap, kind: str, *, token_ns: int, quorum: QuorumSettings
) -> Failover:
    """Return the failover timeout and the reason for it, and report an unusable value."""
    totem = keys.section("totem")
    timeout_ns = totem.number(_KEY) * MS
    if not timeout_ns:
        return Failover(0, f"totem.{_KEY} is {'0' if _KEY in totem.explicit else 'not set'}")
    count = len(keys.nodes)
    recommended_ns = min(recommended_timeout_ns(count), token_ns)
    if problem := _problem_with(timeout_ns, kind, token_ns):
        totem.error(_KEY, problem)
    elif quorum.device_model:
        totem.warning(_KEY, _IGNORED_WITH_DEVICE)
        return Failover(0, "a quorum device is configured")
    elif extra_nodes(count) and timeout_ns < recommended_ns:
        totem.warning(
            _KEY,
            f"{timeout_ns // MS} ms may exclude healthy nodes from a cluster of {count}; "
            f"set it to at least {recommended_ns // MS}",
        )
    return Failover(timeout_ns, f"totem.{_KEY} is set")


def _problem_with(timeout_ns: int, kind: str, token_ns: int) -> str:
    found = f"found {timeout_ns // MS} ms"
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
