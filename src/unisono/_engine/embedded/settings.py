"""Construction of engine settings from the arguments of `embedded`.

All other settings keep the daemon's defaults, which follow Corosync's exec/totemconfig.c.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final, Protocol

from unisono._base.config.load import load
from unisono._base.config.settings import NodeSettings, Settings
from unisono._base.ids import NodeId
from unisono._engine.embedded.addresses import Addresses

_DEFAULTS: Final = """
totem {
    version: 2
    transport: ust
}
nodelist {
    node {
        ring0_addr: 127.0.0.1
        nodeid: 1
    }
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


class Members(Protocol):
    """The cluster's members, as far as the local member knows them."""

    @property
    def count(self) -> int:
        """The size of the complete cluster. More than half of it is a majority."""
        ...

    @property
    def node_id(self) -> NodeId:
        """The local node ID."""
        ...

    @property
    def identity(self) -> str:
        """The part of the cluster identity that all members must share besides name and key."""
        ...

    @property
    def accepts_unlisted(self) -> bool:
        """Whether peers that are not in the node list may join."""
        ...

    def nodes(self, addresses: Addresses) -> tuple[NodeSettings, ...]:
        """Return all known members."""
        ...


def make_settings(name: str, key_file: str, members: Members, addresses: Addresses) -> Settings:
    """Build the engine settings for an embedded member."""
    host = _StubHost()
    defaults = load(_DEFAULTS, "embedded", (), host, host).settings
    secure = defaults.transport.secure
    assert secure is not None
    secure = replace(secure, key_file=key_file, accepts_unlisted=members.accepts_unlisted)
    return replace(
        defaults,
        node_id=members.node_id,
        nodes=members.nodes(addresses),
        # Keys are derived from the cluster name, so members with another identity are rejected.
        cluster_name=f"{name}\n{members.identity}",
        transport=replace(defaults.transport, secure=secure),
        quorum=replace(defaults.quorum, expected_votes=members.count),
    )
