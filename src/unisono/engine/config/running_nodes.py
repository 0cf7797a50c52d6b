"""Checks that a reloaded node list is compatible with the nodes that are running.

A daemon keeps its node ID and addresses until it restarts. A list that changes them for a running
node would take effect on only some nodes and split the ring. With knet, no address on any link may
change, because Corosync members keep the old one.

Corosync itself ignores a changed nodeid until a restart (exec/totemconfig.c).
"""

from collections.abc import Collection, Iterator

from unisono._base.ids import NodeId
from unisono.engine.config.hosts import parse_address
from unisono.engine.config.settings import KNET, NodeSettings, Settings


def find_conflicts(
    running: Settings, reloaded: Settings, members: Collection[NodeId]
) -> tuple[str, ...]:
    """Return an error message, with a remedy, for each running node that `reloaded` would break."""
    others = set(members) - {running.node_id}
    errors = []
    for node in running.nodes:
        if node.node_id != running.node_id and node.node_id not in others:
            continue
        if renumbered := next(_renumbered_entries(node, reloaded), None):
            errors.append(_renumber_error(node, renumbered))
        elif (new_entry := _find_node(reloaded, node.node_id)) is None:
            continue
        elif running.transport.kind == KNET and (link := _moved_link(node, new_entry)) is not None:
            errors.append(_knet_move_error(node, link))
        elif others and not _stays_reachable(node, new_entry):
            errors.append(_move_error(node, new_entry))
    return tuple(errors)


def _renumbered_entries(node: NodeSettings, reloaded: Settings) -> Iterator[NodeSettings]:
    """Yield entries with another ID that have an address of `node`, unless it stays reachable."""
    same_id_entry = _find_node(reloaded, node.node_id)
    if same_id_entry is None or not _stays_reachable(node, same_id_entry):
        yield from (
            entry
            for entry in reloaded.nodes
            if entry is not same_id_entry and _shares_address(node, entry)
        )


def _find_node(settings: Settings, node_id: NodeId) -> NodeSettings | None:
    return next((node for node in settings.nodes if node.node_id == node_id), None)


def _shares_address(entry: NodeSettings, other: NodeSettings) -> bool:
    return any(a == b != "" for a, b in zip(entry.addresses, other.addresses, strict=False))


def _stays_reachable(before: NodeSettings, after: NodeSettings) -> bool:
    """Return True if the node keeps an address, or a host name (whose address is tracked)."""
    same_name = any(
        a == b != "" and parse_address(a) is None
        for a, b in zip(before.names, after.names, strict=False)
    )
    return same_name or _shares_address(before, after)


def _moved_link(before: NodeSettings, after: NodeSettings) -> int | None:
    """Return the first link on which the node's address would change, or None."""
    for link, (old, new) in enumerate(zip(before.addresses, after.addresses, strict=False)):
        is_same_name = before.names[link : link + 1] == after.names[link : link + 1] != ()
        if old and new and old != new and not is_same_name:
            return link
    return None


def _knet_move_error(node: NodeSettings, link: int) -> str:
    return (
        f"nodelist.node.ring{link}_addr: knet cannot change the address of running node "
        f"{node.node_id} on link {link}; remove ring{link}_addr from all nodes, reload, add the "
        "new addresses, and reload again"
    )


def _renumber_error(node: NodeSettings, renumbered: NodeSettings) -> str:
    return (
        f"nodelist.node.nodeid: node {node.node_id} ({node.address_summary}) is running and would "
        f"become node {renumbered.node_id}; set `nodeid: {node.node_id}` for it, or stop unisonod "
        "on all nodes and then start it with this file"
    )


def _move_error(node: NodeSettings, new_entry: NodeSettings) -> str:
    return (
        f"nodelist.node.ringN_addr: node {node.node_id} is running at {node.address_summary} and "
        f"would move to {new_entry.address_summary}; stop unisonod on node {node.node_id}, reload "
        "on another node, then start it again"
    )
