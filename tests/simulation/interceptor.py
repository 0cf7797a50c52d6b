"""Interception of incoming datagrams, so that scenarios can count, capture, alter or drop them.

At most one rule applies to each datagram, and none is changed unless a scenario adds a rule. Timing
is left to the network.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial

from tests.simulation.datagram_crafting import alter
from unisono._base.ids import NodeId
from unisono.testing.simulator.network import DatagramKind, Inlet, Network, kind_of
from unisono.testing.simulator.node import SimulatedNode


@dataclass(slots=True)
class InterceptRule:
    """An action for the next `count` matching datagrams. A criterion of None matches anything.

    Only datagrams longer than `over_bytes` match. `name` captures a copy, `fields` modifies the
    datagram (see `datagram_crafting.alter`), and `lost` drops it.
    """

    kind: DatagramKind | None
    source: NodeId | None
    target: NodeId | None
    count: int
    over_bytes: int = 0
    name: str = ""
    lost: bool = False
    fields: Mapping[str, str] = field(default_factory=dict)

    def matches(self, datagram: bytes, source: NodeId, target: NodeId) -> bool:
        """Return True if this rule applies to the datagram."""
        return (
            self.source in (None, source)
            and self.target in (None, target)
            and len(datagram) > self.over_bytes
            and self.kind in (None, kind_of(datagram))
        )


class Interceptor:
    """A filter between the network and all nodes of a cluster."""

    def __init__(self, network: Network, nodes: Mapping[NodeId, SimulatedNode]) -> None:
        self.arrived: dict[DatagramKind, int] = {}
        """The number of datagrams of each kind that reached a node, whether or not it was running.
        """
        self.kept: dict[str, bytes] = {}
        self.rules: list[InterceptRule] = []
        self._inlets = {node: host.arrive for node, host in nodes.items()}
        for node, inlet in self._inlets.items():
            network.attach(node, partial(self._arrive, inlet, node))

    def replay(self, name: str, target: NodeId, source: NodeId, fields: Mapping[str, str]) -> None:
        """Deliver the datagram captured as `name`, with `fields` changed."""
        self._inlets[target](alter(self.kept[name], fields), source)

    def _arrive(self, inlet: Inlet, target: NodeId, datagram: bytes, source: NodeId) -> None:
        kind = kind_of(datagram)
        if kind is not None:
            self.arrived[kind] = self.arrived.get(kind, 0) + 1
        for rule in self.rules:
            if rule.matches(datagram, source, target):
                rule.count -= 1
                if rule.count <= 0:
                    self.rules.remove(rule)
                if rule.lost:
                    return
                if rule.name:
                    self.kept[rule.name] = datagram
                if rule.fields:
                    datagram = alter(datagram, rule.fields)
                break
        inlet(datagram, source)
