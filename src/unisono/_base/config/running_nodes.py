"""Running nodes: a new node list must leave them their ids and a way to reach them.

Corosync:    corosync exec/totemconfig.c, which ignores a changed nodeid until the restart.
Invariants:  an id or an address holds as long as its daemon runs: a list that gives a running node
             others would hold at some nodes and not at the rest, and split the ring. With knet an
             address is kept on each link, as Corosync members keep it.
"""

from collections.abc import Collection, Iterator

from unisono._base.config.hosts import numeric
from unisono._base.config.settings import KNET, NodeSettings, Settings
from unisono._base.ids import NodeId


def conflicts(running: Settings, read: Settings, members: Collection[NodeId]) -> tuple[str, ...]:
    """Why `read` cannot hold while `members` run, with what to do; a line for each node."""
    others = set(members) - {running.node_id}
    found = []
    for node in running.nodes:
        if node.node_id != running.node_id and node.node_id not in others:
            continue
        if renamed := next(_renamed(node, read), None):
            found.append(_rename_text(node, renamed))
        elif (there := _entry(read, node.node_id)) is None:
            continue
        elif running.transport.kind == KNET and (link := _moved_link(node, there)) is not None:
            found.append(_replace_text(node, link))
        elif others and not _is_reached(node, there):
            found.append(_move_text(node, there))
    return tuple(found)


def _renamed(node: NodeSettings, read: Settings) -> Iterator[NodeSettings]:
    """The entry under another id that has an address of this node, unless its own still has one."""
    own = _entry(read, node.node_id)
    if own is None or not _is_reached(node, own):
        yield from (one for one in read.nodes if one is not own and _shares_address(node, one))


def _entry(settings: Settings, node_id: NodeId) -> NodeSettings | None:
    return next((node for node in settings.nodes if node.node_id == node_id), None)


def _shares_address(one: NodeSettings, other: NodeSettings) -> bool:
    return any(a == b != "" for a, b in zip(one.addresses, other.addresses, strict=False))


def _is_reached(before: NodeSettings, after: NodeSettings) -> bool:
    """Whether an address stays, or a name, whose address is followed anyway."""
    same_name = any(
        a == b != "" and numeric(a) is None for a, b in zip(before.names, after.names, strict=False)
    )
    return same_name or _shares_address(before, after)


def _moved_link(before: NodeSettings, after: NodeSettings) -> int | None:
    """The first link on which the node would have another address."""
    for link, (old, new) in enumerate(zip(before.addresses, after.addresses, strict=False)):
        is_same_name = before.names[link : link + 1] == after.names[link : link + 1] != ()
        if old and new and old != new and not is_same_name:
            return link
    return None


def _replace_text(node: NodeSettings, link: int) -> str:
    return (
        f"nodelist.node.ring{link}_addr: node {node.node_id} would move on link {link}, which knet "
        f"cannot do while it runs; take ring{link}_addr out for all nodes, reload, write the new "
        "addresses, and reload again"
    )


def _rename_text(node: NodeSettings, renamed: NodeSettings) -> str:
    return (
        f"nodelist.node.nodeid: node {node.node_id} ({node.where}) is running and would become "
        f"node {renamed.node_id}; write `nodeid: {node.node_id}` for it, or stop unisonod on all "
        "nodes and then start it with this file"
    )


def _move_text(node: NodeSettings, there: NodeSettings) -> str:
    return (
        f"nodelist.node.ringN_addr: node {node.node_id} is running at {node.where} and would "
        f"move to {there.where}; stop unisonod on node {node.node_id}, reload on another node, "
        "then start it again"
    )
