"""Quorum: the options of votequorum(5), each in the light of the others and of the node list.

Corosync:    corosync exec/votequorum.c, votequorum_readconfig; man page votequorum(5).
Invariants:  what cannot work together is refused; what switches another option off says so.
"""

from typing import Final

from unisono._base.config.directive import U32_MAX
from unisono._base.config.grammar import shown
from unisono._base.config.key_map import Block, KeyMap
from unisono._base.config.nodes import NodeList
from unisono._base.config.settings import NodeSettings, QuorumSettings
from unisono._base.ids import NodeId

_TWO_NODES: Final = 2
_NODE_VOTES_MIN: Final = 2
"""Votes that the nodes have at least, beside a quorum device."""
_BESIDE_DEVICE: Final = ("two_node", "last_man_standing", "auto_tie_breaker", "allow_downscale")
_ID_DIGITS_MAX: Final = 10
STOCK_CLUSTER_NAMES: Final = ("debian", "hacluster")
"""As Debian's corosync.conf and `crm cluster init` have it. An arbiter knows clusters by their
names: two that kept theirs are one to it, and a node of one can go without its vote."""


def quorum_settings(keys: KeyMap, found: NodeList | None) -> QuorumSettings:
    """Work the quorum section out; errors and warnings go to the report."""
    quorum = keys.section("quorum")
    nodes = found.nodes if found else ()
    node_votes = sum(node.votes for node in nodes)
    if node_votes > U32_MAX:
        reason = f"found {node_votes} votes of all nodes together; allowed: at most {U32_MAX}"
        keys.report.error(quorum.place_of("provider"), "nodelist.node.quorum_votes", reason)
    device_votes = _device_votes(keys, nodes, node_votes) if _has_device(keys) else 0
    two_node, waits = _two_node(quorum, len(nodes))
    tie_breaker = _tie_breaker_nodes(quorum, nodes)
    tracks = quorum.switch("allow_downscale") or quorum.switch("expected_votes_tracking")
    return keys.settings(
        QuorumSettings,
        votequorum=quorum.text("provider") != "",
        expected_votes=quorum.given.get("expected_votes") or node_votes + device_votes,
        votes=found.local.votes if found else 1,
        two_node=two_node,
        wait_for_all=waits,
        last_man_standing=_last_man_standing(quorum, nodes, waits=waits),
        auto_tie_breaker=_auto_tie_breaker(quorum, node_votes, waits=waits),
        auto_tie_breaker_node=tie_breaker,
        allow_downscale=quorum.switch("allow_downscale"),
        expected_votes_tracking=tracks,
        device_votes=device_votes,
    )


def _has_device(keys: KeyMap) -> bool:
    return keys.section("quorum.device").text("model") != ""


def _device_votes(keys: KeyMap, nodes: tuple[NodeSettings, ...], node_votes: int) -> int:
    """Votes of the quorum device: as given, or one less than there are nodes."""
    quorum, device = keys.section("quorum"), keys.section("quorum.device")
    _check_cluster_name(keys.section("totem"))
    for name in _BESIDE_DEVICE:
        if quorum.switch(name):
            found = quorum.number(name)
            reason = f"found {found} beside a quorum device; allowed: 0, or no quorum.device.model"
            quorum.error(name, reason)
    expected = quorum.given.get("expected_votes")
    if device.has("votes"):
        votes = int(device.given["votes"])
        most = int(expected) - _NODE_VOTES_MIN if expected else U32_MAX - node_votes
        if votes > most:
            bound = "quorum.expected_votes - 2" if expected else "all votes together 4294967295"
            device.error("votes", f"found {votes}; allowed: 0..{max(most, 0)} ({bound})")
        return votes
    if expected:
        device.error("votes", "not set; it must be when quorum.expected_votes is")
    elif any(node.votes != 1 for node in nodes):
        device.error("votes", "not set; it must be when a node has other than 1 vote")
    return max(len(nodes) - 1, 0)


def _check_cluster_name(totem: Block) -> None:
    name = totem.text("cluster_name")
    if name in STOCK_CLUSTER_NAMES:
        reason = "other clusters of the same arbiter may have it, too; each needs one of its own"
        totem.warning("cluster_name", f"is still {shown(name)}, beside a quorum device: {reason}")


def _two_node(quorum: Block, nodes: int) -> tuple[bool, bool]:
    """Whether two_node and wait_for_all are on: the second follows the first as it is written."""
    two_node = quorum.switch("two_node")
    if two_node and quorum.switch("auto_tie_breaker"):
        two_node = False
        quorum.warning("two_node", "is switched off, because quorum.auto_tie_breaker is on")
    waits = quorum.switch("wait_for_all") if quorum.has("wait_for_all") else two_node
    if two_node and nodes > _TWO_NODES:
        two_node = False
        remedy = ", and set wait_for_all: 1 if you want to keep that" if waits else ""
        reason = f"because the nodelist has {nodes} nodes; remove the line{remedy}"
        quorum.warning("two_node", f"is switched off, {reason}")
    return two_node, waits


def _last_man_standing(quorum: Block, nodes: tuple[NodeSettings, ...], *, waits: bool) -> bool:
    if not quorum.switch("last_man_standing"):
        return False
    heavy = next((node for node in nodes if node.votes > 1), None)
    if heavy is not None:
        reason = f"because node {heavy.node_id} has {heavy.votes} votes; each may have 1 at most"
        quorum.warning("last_man_standing", f"is switched off, {reason}")
        return False
    if not waits:
        reason = "two parts of the cluster can be quorate at once; set quorum.wait_for_all: 1"
        quorum.warning("last_man_standing", f"is on without wait_for_all: {reason}")
    return True


def _auto_tie_breaker(quorum: Block, node_votes: int, *, waits: bool) -> bool:
    """With an odd number of votes the larger part must not come back without the smaller one."""
    if not quorum.switch("auto_tie_breaker"):
        if quorum.has("auto_tie_breaker_node"):
            reason = "is without effect, because quorum.auto_tie_breaker is off"
            quorum.warning("auto_tie_breaker_node", reason)
        return False
    if node_votes % 2 == 0 or waits:
        return True
    what = f"the nodes have {node_votes} votes, an odd number; set quorum.wait_for_all: 1"
    if quorum.switch("last_man_standing"):
        reason = f"found 1 beside last_man_standing, and {what}, or one of the two options to 0"
        quorum.error("auto_tie_breaker", reason)
    else:
        quorum.warning("auto_tie_breaker", f"is switched off, because {what}")
    return False


def _tie_breaker_nodes(quorum: Block, nodes: tuple[NodeSettings, ...]) -> str | tuple[NodeId, ...]:
    """`lowest`, `highest` or the listed node ids."""
    text = quorum.text("auto_tie_breaker_node")
    if text in ("lowest", "highest"):
        return text
    words = text.split()
    if not words or not all(map(_is_node_id, words)):
        allowed = "lowest, highest, or node ids with spaces between them"
        quorum.error("auto_tie_breaker_node", f"found {shown(text)}; allowed: {allowed}")
        return "lowest"
    listed = tuple(NodeId(int(word)) for word in words)
    known = {node.node_id for node in nodes}
    if strangers := [str(node) for node in listed if node not in known]:
        reason = f"names nodes that are not in the nodelist: {', '.join(strangers)}"
        quorum.warning("auto_tie_breaker_node", reason)
    return listed


def _is_node_id(word: str) -> bool:
    is_number = word.isascii() and word.isdigit() and len(word) <= _ID_DIGITS_MAX
    return is_number and 0 < int(word) <= U32_MAX
