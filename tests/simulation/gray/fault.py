"""The description of a gray fault, and its text form in scenarios and plans."""

from collections.abc import Sequence
from itertools import permutations
from typing import Final, NamedTuple

from unisono._base.ids import NodeId
from unisono.testing.simulator.network import Link

NETWORK_KINDS: Final = {
    "delay": 1,
    "loss": 1,
    "mtu": 1,
    "cut": 0,
    "reject": 0,
    "neighbours": 0,
    "flap": 2,
}
NODE_KINDS: Final = {
    "pause": 1,
    "freeze": 0,
    "stutter": 2,
    "crash": 0,
    "stop": 0,
    "slow_disk": 1,
    "stale": 0,
}
CLIENT_KINDS: Final = {"greedy_client": 0, "stopped_client": 0}
"""The kinds of fault, each with the number of values that it takes."""
_KINDS: Final = NETWORK_KINDS | NODE_KINDS | CLIENT_KINDS


class GrayFault(NamedTuple):
    """A fault that lasts until it is repaired. See `parse_fault` for the meaning of the fields."""

    kind: str
    nodes: tuple[NodeId, ...]
    """The affected nodes, or () for all."""
    values: tuple[float, ...] = ()
    direction: str = ""
    peers: tuple[NodeId, ...] = ()
    link: int | None = None

    def __str__(self) -> str:
        words = [self.kind, _format_nodes(self.nodes), *(f"{value:g}" for value in self.values)]
        words += [self.direction] if self.direction else []
        words += [f"peers={_format_nodes(self.peers)}"] if self.peers else []
        words += [f"link={self.link}"] if self.link is not None else []
        return " ".join(words)

    def paths(self, members: Sequence[NodeId]) -> list[Link]:
        """Return the (source, target) pairs that the fault affects in a cluster of `members`."""
        if self.kind not in NETWORK_KINDS:
            return []
        nodes, peers = self.nodes or members, self.peers or members
        if self.kind == "neighbours":
            near = set(zip(nodes, (*nodes[1:], nodes[0]), strict=True))
            return [(a, b) for a, b in permutations(nodes, 2) if not {(a, b), (b, a)} & near]
        return [
            (source, target)
            for source, target in permutations(members, 2)
            if (self.direction != "in" and source in nodes and target in peers)
            or (self.direction != "out" and target in nodes and source in peers)
        ]

    def without(self, node: NodeId) -> "GrayFault | None":
        """Return the fault in a cluster that lacks `node`, or None if nothing remains of it."""
        if (node,) in (self.nodes, self.peers):
            return None
        return self._replace(
            nodes=tuple(item for item in self.nodes if item != node),
            peers=tuple(item for item in self.peers if item != node),
        )


def parse_fault(text: str) -> GrayFault:
    """Parse `KIND NODES [VALUE...] [in | out] [peers=NODES] [link=N]`.

    NODES is a list such as `1,3`, or `all`. Network faults affect both directions, all peers and
    all links unless the optional words restrict them:

    * `delay 3 MS`: add latency. `loss 3 FRACTION`: drop packets at random.
    * `mtu 3 BYTES`: silently drop larger IPv4 packets.
    * `cut 3`: a silent host. `cut 1 peers=2` is a dead pair, `cut 1 out` a one-way cut, `cut 1,2
      peers=4,5` leaves node 3 as a bridge, and `cut 3 link=0` is one dead link.
    * `reject 3`: cut, with a firewall that answers each packet with ICMP port unreachable.
    * `neighbours all`: each node reaches only the previous and the next one.
    * `flap 3 DOWN_MS PERIOD_MS`: cut for the first part of every period.

    The other faults affect the nodes themselves:

    * `pause 3 MS`: suspend the daemon once. `stutter 3 MS PERIOD_MS`: do so in every period.
    * `freeze 3`: suspend the daemon and stop its clock, as when a virtual machine is paused.
    * `crash 3`, `stop 3`: kill the daemon or stop it cleanly. The repair restarts it.
    * `slow_disk 3 MS`: make every write to disk take this long.
    * `stale 3`: restart with an older configuration file, which lacks the last other node.
    * `greedy_client 3`: run a client that sends in bulk and reads only after a successful send.
    * `stopped_client 3`: run a client that never reads, in a group with steady traffic.

    Raises:
        ValueError: If the text is invalid.
    """
    words = text.split()
    if len(words) < 2 or words[0] not in _KINDS:
        raise ValueError(f"expected KIND NODES with a kind of {', '.join(_KINDS)}, got {text!r}")
    fault = GrayFault(words[0], _parse_nodes(words[1]))
    for word in words[2:]:
        if word in ("in", "out"):
            fault = fault._replace(direction=word)
        elif word.startswith("peers="):
            fault = fault._replace(peers=_parse_nodes(word.removeprefix("peers=")))
        elif word.startswith("link="):
            fault = fault._replace(link=int(word.removeprefix("link=")))
        else:
            fault = fault._replace(values=(*fault.values, float(word)))
    values, expected = fault.values, _KINDS[fault.kind]
    if len(values) != expected or min(values, default=1) <= 0:
        raise ValueError(f"{fault.kind} takes {expected} positive values, got {text!r}")
    if len(values) == 2 and values[0] >= values[1]:
        raise ValueError(f"the period must be longer than the outage, got {text!r}")
    return fault


def _parse_nodes(word: str) -> tuple[NodeId, ...]:
    return () if word == "all" else tuple(NodeId(int(number)) for number in word.split(","))


def _format_nodes(nodes: Sequence[NodeId]) -> str:
    return ",".join(map(str, nodes)) or "all"
