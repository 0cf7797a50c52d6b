"""The settings of a simulated cluster, loaded from a configuration file as the daemon does.

Availability depends on the defaults and on how timeouts scale with the nodelist, so runs with gray
faults use the real loader instead of hand-picked settings.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from unisono._base.ids import NodeId
from unisono.engine.config.load import load
from unisono.engine.config.settings import KNET, UST, Settings

CONFIG_VERSION: Final = 8


@dataclass(frozen=True, slots=True)
class Deployment:
    """The choices that an administrator makes. Everything else keeps its default."""

    transport: str = UST
    """Either `ust` or `knet`. Runs of splits also use `udpu`."""
    failover_ms: int | None = None
    """`totem.failover_timeout`: None omits the key, which selects Corosync's timers like 0."""
    links: int = 1
    link_mode: str = "passive"
    token_ms: int = 0
    """`totem.token` with a `token_coefficient` of 0, or 0 for the defaults of both."""
    quorum: tuple[str, ...] = ()
    """Further lines of the `quorum` section."""

    def settings(self, nodes: Sequence[NodeId], version: int = CONFIG_VERSION) -> Settings:
        """Load the settings of the first of `nodes`. Raises ConfigErrors if they are invalid."""
        addresses = [f"10.{link}.0.1" for link in range(self.links)]
        host = _Host(nodes[0], addresses)
        return load(self._text(nodes, version), "simulated.conf", (), host, host).settings

    def _text(self, nodes: Sequence[NodeId], version: int) -> str:
        totem: dict[str, object] = {
            "version": 2,
            "cluster_name": "simulated",
            "config_version": version,
            "transport": self.transport,
            "link_mode": self.link_mode,
        }
        if self.transport == KNET:
            totem |= {"crypto_cipher": "aes256", "crypto_hash": "sha256"}
        if self.failover_ms is not None:
            totem["failover_timeout"] = self.failover_ms
        if self.token_ms:
            totem |= {"token": self.token_ms, "token_coefficient": 0}
        entries = "".join(self._node_text(node, at) for at, node in enumerate(nodes, 1))
        quorum = "\n".join(("quorum {", "provider: corosync_votequorum", *self.quorum, "}\n"))
        return f"{_section('totem', totem)}nodelist {{\n{entries}}}\n{quorum}"

    def _node_text(self, node: NodeId, position: int) -> str:
        links = {f"ring{link}_addr": f"10.{link}.0.{position}" for link in range(self.links)}
        return _section("node", {"nodeid": node, "name": f"node{node}", **links})


def _section(name: str, keys: dict[str, object]) -> str:
    lines = "".join(f"{key}: {value}\n" for key, value in keys.items())
    return f"{name} {{\n{lines}}}\n"


@dataclass(frozen=True, slots=True)
class _Host:
    """The loader's view of a host that knows no names."""

    node_id: int
    addresses: Sequence[str]
    names: Sequence[str] = ()

    def resolve(self, name: str, ip_version: str) -> Sequence[str]:
        return ()

    def user(self, name: str) -> int | None:
        return None

    def group(self, name: str) -> int | None:
        return None
