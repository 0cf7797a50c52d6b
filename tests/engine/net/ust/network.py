"""A harness that connects secure transport state machines over a simulated network."""

from random import Random

from tests.engine.net.links.network import LinkedNetwork
from unisono._base.crypto import ClusterKeys, derive
from unisono._base.ids import MS, NodeId
from unisono.engine.config.settings import LinkSettings
from unisono.engine.net.ust.authkeys import Keyring
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.events import KeyReceived, SessionEstablished
from unisono.engine.net.ust.machine import SecureTransport
from unisono.engine.net.ust.noise import StaticKeys
from unisono.engine.net.ust.sender_keys import CIPHERS
from unisono.engine.wire.announcement import THIS_NODE

KEYS = derive(bytes(range(256)), "demo")


def link_settings(count: int, ping_ms: int = 100) -> tuple[LinkSettings, ...]:
    """Return `count` links with the default settings."""
    return tuple(
        LinkSettings(
            number=number,
            port=5405 + number,
            priority=1,
            ping_interval_ns=ping_ms * MS,
            ping_timeout_ns=4 * ping_ms * MS,
            idle_interval_ns=4 * ping_ms * MS,
            pong_count=2,
        )
        for number in range(count)
    )


class Network(LinkedNetwork[SecureTransport]):
    """A ust cluster, which is formed once every node can send frames to every other."""

    own_effects = (SessionEstablished, KeyReceived)

    def __init__(
        self,
        count: int,
        *,
        links: int = 1,
        mode: str = "passive",
        limit: int = 1_472,
        keys: dict[int, ClusterKeys] | None = None,
        static_keys: dict[int, dict[NodeId, StaticKeys]] | None = None,
        wall_ms: dict[int, int] | None = None,
        ping_ms: int = 100,
    ) -> None:
        self.keys = keys or {}
        self.static_keys = static_keys or {}
        self.wall_ms = wall_ms or {}
        self.contexts: dict[int, Context] = {}
        super().__init__(count, link_settings(links, ping_ms), mode, limit)

    def make(self, number: int, random: Random) -> SecureTransport:
        keyring = Keyring(self.keys.get(number, KEYS))
        context = self.contexts[number] = Context(
            NodeId(number), "demo", keyring, CIPHERS["aes256"], random.randbytes,
            random.randbytes(16), static_keys=self.static_keys.get(number, {}),
            wall_ms=lambda: self.wall_ms.get(number, 0),
            announcement=self.announcements.get(number, THIS_NODE),
        )  # fmt: skip
        return SecureTransport(self.plan(number), context, self.now)

    def is_formed(self) -> bool:
        return all(
            channel.has_key(machine._keys.current.generation) and channel.links.any_up
            for machine in self.machines.values()
            for node, channel in machine._peers.items()
            if node in self.machines
        )
