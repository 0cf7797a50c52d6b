"""Construction of engine settings from the arguments of `embedded`.

All other settings keep the daemon's defaults, which follow Corosync's exec/totemconfig.c.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from unisono._base.errors import UsageError
from unisono._base.ids import MS, SECOND
from unisono._base.limits import NODES_MAX
from unisono.engine.config.load import load
from unisono.engine.config.settings import Failover, RingSettings, Settings
from unisono.engine.config.timers import TIMEOUT_NS_MIN, recommended_timeout_ns
from unisono.engine.limits import extra_nodes
from unisono.store.embedded.addresses import Addresses
from unisono.store.embedded.peer_table import PeerTable

_TOKEN_PER_NODE_NS: Final = 650 * MS
"""Corosync's `token_coefficient`, which embedded members apply only beyond five nodes."""
_DEFAULTS: Final = """
totem {
    version: 2
    transport: ust
    token: %d
    token_coefficient: 0
}
nodelist {
%s
}
quorum {
    provider: corosync_votequorum
}
"""


class _StubHost:
    """A stub resolver and host for loading the default configuration."""

    names: Sequence[str] = ()
    addresses: Sequence[str] = ("127.0.0.1/8",)
    node_id = 1

    def resolve(self, name: str, ip_version: str) -> Sequence[str]:
        """Fail: the default configuration contains no host names."""
        raise LookupError(name, ip_version)

    def user(self, name: str) -> int | None:
        """Fail: the default configuration contains no users or groups."""
        raise LookupError(name)

    group = user


def _token_ns(member_count: int) -> int:
    return RingSettings().token_timeout_ns + extra_nodes(member_count) * _TOKEN_PER_NODE_NS


def _load_defaults(member_count: int) -> Settings:
    """Return the settings for a nodelist of this length, from which the timers are derived."""
    nodes = "".join(
        f"node {{\nring0_addr: 127.0.{node >> 8}.{node & 255}\nnodeid: {node}\n}}\n"
        for node in range(1, member_count + 1)
    )
    text, host = _DEFAULTS % (_token_ns(member_count) // MS, nodes), _StubHost()
    return load(text, "embedded", (), host, host).settings


def parse_failover(seconds: float | None, member_count: int) -> Failover:
    """Convert the `failover_timeout` argument. Raises UsageError if it is out of range."""
    if seconds is None:
        return Failover(recommended_timeout_ns(member_count), "the default")
    low, high = TIMEOUT_NS_MIN / SECOND, _token_ns(member_count) / SECOND
    if seconds != 0 and not low <= seconds <= high:
        raise UsageError(
            f"failover_timeout must be 0, or between {low:g} and {high:g} seconds, got {seconds}"
        )
    return Failover(round(seconds * 1_000) * MS, "failover_timeout is set")


def make_settings(name: str, key_file: str, members: PeerTable, addresses: Addresses) -> Settings:
    """Build the engine settings for an embedded member."""
    defaults = _load_defaults(min(members.count, NODES_MAX))
    secure = defaults.transport.secure
    assert secure is not None
    secure = replace(secure, key_file=key_file, accepts_unlisted=True)
    return replace(
        defaults,
        node_id=members.node_id,
        nodes=members.nodes(addresses),
        cluster_name=name,  # keys are derived from it, so members of other clusters are rejected
        transport=replace(defaults.transport, secure=secure),
        quorum=replace(defaults.quorum, expected_votes=members.count),
    )
