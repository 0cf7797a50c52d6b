"""Validation of the votequorum(5) options against each other and the node list.

Incompatible options are errors, and an option that is disabled by another produces a warning.
Compare votequorum_readconfig in Corosync's exec/votequorum.c.
"""

import re
from itertools import takewhile
from typing import Final

from unisono._base.config.directive import U32_MAX
from unisono._base.config.grammar import printable
from unisono._base.ids import NodeId
from unisono.engine.config.key_map import Block, KeyMap
from unisono.engine.config.nodes import NodeList
from unisono.engine.config.settings import NodeSettings, QuorumSettings

_TWO_NODES: Final = 2
_NODE_VOTES_MIN: Final = 2
"""The minimum number of expected votes that must come from nodes if there is a quorum device."""
_INCOMPATIBLE_WITH_DEVICE: Final = (
    "two_node",
    "last_man_standing",
    "auto_tie_breaker",
    "allow_downscale",
)
_ID_DIGITS_MAX: Final = 10
DEFAULT_CLUSTER_NAMES: Final = ("debian", "hacluster")
"""The default cluster names of Debian's corosync.conf and `crm cluster init`.

An arbiter identifies clusters by name. It treats two clusters with the same name as one, and may
then withhold its vote from a node that needs it.
"""


def quorum_settings(keys: KeyMap, node_list: NodeList | None) -> QuorumSettings:
    """Return the quorum settings, reporting any errors and warnings."""
    quorum = keys.section("quorum")
    nodes = node_list.nodes if node_list else ()
    node_votes = sum(node.votes for node in nodes)
    if node_votes > U32_MAX:
        reason = f"too many votes in total: {node_votes} (maximum {U32_MAX})"
        keys.report.error(quorum.location_of("provider"), "nodelist.node.quorum_votes", reason)
    device_votes = _device_votes(keys, nodes, node_votes) if _has_device(keys) else 0
    two_node, wait_for_all = _two_node(quorum, len(nodes))
    tie_breaker = _tie_breaker_nodes(quorum, nodes)
    tracks_expected_votes = quorum.is_enabled("allow_downscale") or quorum.is_enabled(
        "expected_votes_tracking"
    )
    return keys.settings(
        QuorumSettings,
        votequorum=quorum.text("provider") != "",
        expected_votes=quorum.explicit.get("expected_votes") or node_votes + device_votes,
        votes=node_list.local.votes if node_list else 1,
        two_node=two_node,
        wait_for_all=wait_for_all,
        last_man_standing=_last_man_standing(quorum, nodes, wait_for_all=wait_for_all),
        auto_tie_breaker=bool(tie_breaker)
        and _auto_tie_breaker(quorum, node_votes, wait_for_all=wait_for_all),
        auto_tie_breaker_node=tie_breaker or "lowest",
        allow_downscale=quorum.is_enabled("allow_downscale"),
        expected_votes_tracking=tracks_expected_votes,
        device_votes=device_votes,
    )


def _has_device(keys: KeyMap) -> bool:
    return keys.section("quorum.device").text("model") != ""


def _device_votes(keys: KeyMap, nodes: tuple[NodeSettings, ...], node_votes: int) -> int:
    """Return the votes of the quorum device, which default to the number of nodes minus one."""
    quorum, device = keys.section("quorum"), keys.section("quorum.device")
    _check_cluster_name(keys.section("totem"))
    for name in _INCOMPATIBLE_WITH_DEVICE:
        if quorum.is_enabled(name):
            value = quorum.number(name)
            reason = (
                f"found {value}, but this option cannot be used with a quorum device; set it "
                "to 0 or remove quorum.device.model"
            )
            quorum.error(name, reason)
    expected = quorum.explicit.get("expected_votes")
    if device.has("votes"):
        votes = int(device.explicit["votes"])
        votes_max = int(expected) - _NODE_VOTES_MIN if expected else U32_MAX - node_votes
        if votes > votes_max:
            bound = (
                "quorum.expected_votes - 2" if expected else f"the total must not exceed {U32_MAX}"
            )
            device.error("votes", f"found {votes}; allowed: 0..{max(votes_max, 0)} ({bound})")
        return votes
    if expected:
        device.error("votes", "required if quorum.expected_votes is set")
    elif any(node.votes != 1 for node in nodes):
        device.error("votes", "required unless every node has exactly 1 vote")
    return max(len(nodes) - 1, 0)


def _check_cluster_name(totem: Block) -> None:
    name = totem.text("cluster_name")
    if name in DEFAULT_CLUSTER_NAMES:
        reason = "clusters that share an arbiter need unique names"
        totem.warning("cluster_name", f"{printable(name)} is a default name, but {reason}")


def _two_node(quorum: Block, nodes: int) -> tuple[bool, bool]:
    """Return the effective `two_node` and `wait_for_all`.

    `wait_for_all` defaults to `two_node`, even if that is then disabled for having too many nodes.
    """
    two_node = quorum.is_enabled("two_node")
    if two_node and quorum.is_enabled("auto_tie_breaker"):
        two_node = False
        quorum.warning("two_node", "disabled because quorum.auto_tie_breaker is enabled")
    wait_for_all = quorum.is_enabled("wait_for_all") if quorum.has("wait_for_all") else two_node
    if two_node and nodes > _TWO_NODES:
        two_node = False
        remedy = ", and set wait_for_all: 1 to keep waiting for all nodes" if wait_for_all else ""
        reason = f"because the nodelist has {nodes} nodes; remove the line{remedy}"
        quorum.warning("two_node", f"disabled {reason}")
    return two_node, wait_for_all


def _last_man_standing(
    quorum: Block, nodes: tuple[NodeSettings, ...], *, wait_for_all: bool
) -> bool:
    if not quorum.is_enabled("last_man_standing"):
        return False
    weighted_node = next((node for node in nodes if node.votes > 1), None)
    if weighted_node is not None:
        reason = (
            f"because node {weighted_node.node_id} has {weighted_node.votes} votes (maximum 1 per "
            "node)"
        )
        quorum.warning("last_man_standing", f"disabled {reason}")
        return False
    if not wait_for_all:
        reason = "two partitions can be quorate at the same time; set quorum.wait_for_all: 1"
        quorum.warning("last_man_standing", f"without wait_for_all, {reason}")
    return True


def _auto_tie_breaker(quorum: Block, node_votes: int, *, wait_for_all: bool) -> bool:
    """Return the effective `auto_tie_breaker`.

    With an odd number of votes it requires `wait_for_all`, so that the larger partition cannot
    regain quorum without the smaller one.
    """
    if not quorum.is_enabled("auto_tie_breaker"):
        if quorum.has("auto_tie_breaker_node"):
            reason = "has no effect because quorum.auto_tie_breaker is disabled"
            quorum.warning("auto_tie_breaker_node", reason)
        return False
    if node_votes % 2 == 0 or wait_for_all:
        return True
    problem = f"the total number of votes is odd ({node_votes}); set quorum.wait_for_all: 1"
    if quorum.is_enabled("last_man_standing"):
        reason = (
            f"cannot be combined with last_man_standing when {problem} or disable one of the two"
        )
        quorum.error("auto_tie_breaker", reason)
    else:
        quorum.warning("auto_tie_breaker", f"disabled because {problem}")
    return False


def _tie_breaker_nodes(quorum: Block, nodes: tuple[NodeSettings, ...]) -> str | tuple[NodeId, ...]:
    """Parse `auto_tie_breaker_node` into `lowest`, `highest` or a tuple of node IDs.

    As in Corosync, the list ends at the first text that is not a node ID, and an empty list
    disables the tie breaker.
    """
    text = quorum.text("auto_tie_breaker_node")
    if text in ("lowest", "highest"):
        return text
    listed = re.split(r"[^0-9\s]", text, maxsplit=1)[0]
    node_ids = tuple(NodeId(int(word)) for word in takewhile(_is_node_id, listed.split()))
    if not node_ids or listed != text or len(node_ids) < len(text.split()):
        used = " ".join(map(str, node_ids))
        effect = f"using only {used}" if used else "auto_tie_breaker is disabled"
        allowed = "lowest, highest, or a space-separated list of node IDs"
        reason = f"found {printable(text)}; allowed: {allowed}; {effect}"
        quorum.warning("auto_tie_breaker_node", reason)
    known = {node.node_id for node in nodes}
    if unknown_ids := [str(node) for node in node_ids if node not in known]:
        reason = f"refers to nodes that are not in the nodelist: {', '.join(unknown_ids)}"
        quorum.warning("auto_tie_breaker_node", reason)
    return node_ids


def _is_node_id(word: str) -> bool:
    is_number = word.isascii() and word.isdigit() and len(word) <= _ID_DIGITS_MAX
    return is_number and 0 < int(word) <= U32_MAX
