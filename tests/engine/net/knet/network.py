"""A harness that connects knet state machines over a simulated network."""

from random import Random
from typing import Any

from tests.engine.net.links.network import LinkedNetwork
from unisono._base.ids import MS, NodeId
from unisono.engine.config.settings import LinkSettings
from unisono.engine.net.knet.crypto import CryptoDiffers, KnetContext, PacketCrypto
from unisono.engine.net.knet.machine import KnetTransport
from unisono.engine.net.links.link_config import Compression, LinkConfig
from unisono.engine.services.cmap_keys import LinkStatistics
from unisono.engine.wire.announcement import THIS_NODE

KEY = bytes(range(256))
SEALED = PacketCrypto("aes256", "sha256", KEY)
CLEAR = PacketCrypto()


def link_settings(count: int) -> tuple[LinkSettings, ...]:
    """Return `count` links with Corosync's timings for a 3 s token timeout."""
    return tuple(
        LinkSettings(number, 5405 + number, 1, 750 * MS, 1_500 * MS, 2) for number in range(count)
    )


class Network(LinkedNetwork[KnetTransport]):
    """A knet cluster, which is formed once all links are up and have found their MTU."""

    own_effects = (CryptoDiffers,)

    def __init__(
        self,
        count: int,
        *,
        links: int = 1,
        mode: str = "passive",
        crypto: PacketCrypto = SEALED,
        compression: str = "none",
    ) -> None:
        self.crypto = dict.fromkeys(range(1, count + 1), crypto)
        self.compression = Compression(compression, level=6)
        super().__init__(count, link_settings(links), mode)

    def plan(self, number: int, **changes: Any) -> LinkConfig:
        return super().plan(number, compression=self.compression, **changes)

    def make(self, number: int, random: Random) -> KnetTransport:
        announcement = self.announcements.get(number, THIS_NODE)
        context = KnetContext(NodeId(number), self.crypto[number], random.randbytes, announcement)
        return KnetTransport(self.plan(number), context, self.now)

    def is_formed(self) -> bool:
        return all(
            host.links.is_up(link)
            and host.links.max_payload([link]) > 1_400
            and node not in machine._health.excluded
            for machine in self.machines.values()
            for node, host in machine._peers.items()
            if node in self.machines
            for link in host.links.numbers
        )

    def statistics(self, number: int, node: int, link: int = 0) -> dict[str, int]:
        """Return the statistics that node `number` keeps for its link to `node`."""
        machine, prefix = self.machines[number], f"stats.knet.node{node}.link{link}."
        keys = LinkStatistics(machine.link_states, machine.link_traffic).keys(prefix)
        return {name.removeprefix(prefix): int(value) for name, _, value in keys}

    def paths(self, number: int) -> list[tuple[int, int]]:
        """Return the peer and number of each link of node `number`."""
        states = self.machines[number].link_states()
        return [(node, link) for node, links in states.items() for link in links]

    def dropped(self, number: int) -> dict[str, int]:
        """Return the non-zero drop counters of node `number`."""
        counted: Any = self.machines[number].status(self.now)["dropped"]
        return {reason: count for reason, count in counted.items() if count}
