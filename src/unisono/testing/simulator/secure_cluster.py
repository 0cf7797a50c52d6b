"""A simulated cluster that uses the secure transport."""

from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum
from typing import Final

from unisono._base.ids import NodeId
from unisono.engine.config.settings import RingSettings
from unisono.engine.core import Services
from unisono.engine.net.ust.wire import PacketType
from unisono.testing.simulator.checkers import Checker
from unisono.testing.simulator.fabric import packet_type
from unisono.testing.simulator.linked_cluster import LinkedCluster
from unisono.testing.simulator.network import NetworkOptions
from unisono.testing.simulator.secure_node import SecureNode
from unisono.testing.simulator.secure_options import SecureOptions, SimulatedKeys
from unisono.testing.simulator.stub_services import StubServices

_TYPES: Final = {kind.name.lower(): kind for kind in PacketType}


class SecureCluster(LinkedCluster):
    """A simulated cluster whose nodes communicate over the secure transport."""

    nodes: dict[NodeId, SecureNode]  # type: ignore[assignment]  # `_create_node` creates only this type.
    node_class = SecureNode
    link_options: SecureOptions
    addresses: SimulatedKeys

    def __init__(
        self,
        node_ids: Sequence[NodeId],
        *,
        seed: str,
        settings: RingSettings,
        options: NetworkOptions,
        checkers: Iterable[Checker],
        secure_options: SecureOptions,
        create_services: Callable[[NodeId, RingSettings], Services] = StubServices,
    ) -> None:
        self.link_options = secure_options
        self.addresses = SimulatedKeys(seed, node_ids)
        super().__init__(
            node_ids,
            seed=seed,
            settings=settings,
            options=options,
            checkers=checkers,
            create_services=create_services,
        )

    def _packet_type(self, packet: bytes) -> IntEnum | None:
        return packet_type(packet)

    def _find_kind(self, name: str) -> IntEnum | None:
        """Return the named packet type. All ring datagram types map to GROUP."""
        return _TYPES.get(name, PacketType.GROUP)
