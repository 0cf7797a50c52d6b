"""Settings: what a daemon reads from its configuration, made from what a program says.

Corosync:    corosync exec/totemconfig.c, whose defaults hold here as well.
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


class _OneNode:
    """The host of that file."""

    names: Sequence[str] = ()
    addresses: Sequence[str] = ("127.0.0.1/8",)
    node_id = 1

    def resolve(self, name: str, ip_version: str) -> Sequence[str]:
        """It has no names."""
        raise LookupError(name, ip_version)

    def user(self, name: str) -> int | None:
        """It has no users."""
        raise LookupError(name)

    group = user


class Members(Protocol):
    """Who the members of the cluster are, as far as this one knows."""

    @property
    def count(self) -> int:
        """How many there are when all are there: a majority is more than half of them."""
        ...

    @property
    def node_id(self) -> NodeId:
        """This one."""
        ...

    @property
    def identity(self) -> str:
        """What all programs must have in common besides the name and the key."""
        ...

    @property
    def welcomes_strangers(self) -> bool:
        """Whether others may come whom nobody has named."""
        ...

    def nodes(self, addresses: Addresses) -> tuple[NodeSettings, ...]:
        """All that are known."""
        ...


def make_settings(name: str, key_file: str, members: Members, addresses: Addresses) -> Settings:
    """The settings of this member."""
    host = _OneNode()
    defaults = load(_DEFAULTS, "embedded", (), host, host).settings
    secure = defaults.transport.secure
    assert secure is not None
    secure = replace(secure, key_file=key_file, welcomes_strangers=members.welcomes_strangers)
    return replace(
        defaults,
        node_id=members.node_id,
        nodes=members.nodes(addresses),
        # Keys are derived for it: who has another one is refused.
        cluster_name=f"{name}\n{members.identity}",
        transport=replace(defaults.transport, secure=secure),
        quorum=replace(defaults.quorum, expected_votes=members.count),
    )
