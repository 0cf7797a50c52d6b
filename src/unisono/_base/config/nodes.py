"""Nodes: the node list with numeric addresses and node ids, and which of its nodes is local.

Corosync:    corosync exec/totemconfig.c, put_nodelist_members_to_config.
Invariants:  one address family on a link, every node id once; with the secure transport every
             two nodes have a link in common, and no two the same socket; with knet all have the
             same links, and ids that fit into its packets.
Must not:    searches for the local node (config.local).
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from unisono._base.config.directive import U32_MAX
from unisono._base.config.grammar import shown
from unisono._base.config.hosts import LocalHost, Resolver, is_host_name, resolve_address
from unisono._base.config.key_map import KeyMap
from unisono._base.config.links import port_of
from unisono._base.config.local import Candidate, add_zones, find_local, ip_version_of, node_id_of
from unisono._base.config.security import public_keys
from unisono._base.config.settings import KNET, LINKED, UST, NodeSettings
from unisono._base.ids import NodeId
from unisono._base.limits import LINKS_MAX, NODES_MAX

_KNET_NODE_ID_MAX: Final = 0xFFFF
"""Packets of knet have 16 bits for it."""
_NO_NODES: Final = (
    "no node is listed. Since Corosync 3 every node needs a section of its own: `bindnetaddr` and "
    "`member` no longer find the nodes. Write a section `nodelist` and in it, for each node, a "
    "section `node` with the lines `ring0_addr: ADDRESS`, `name: HOSTNAME` and `nodeid: NUMBER`"
)


class NodeList(NamedTuple):
    """The result: all nodes in the file's order, and which one is local."""

    nodes: tuple[NodeSettings, ...]
    local: NodeSettings
    private_key_file: str = ""
    """Where the key to the local node's public key is; empty on level 1."""


def read_nodes(keys: KeyMap, kind: str, resolver: Resolver, local: LocalHost) -> NodeList | None:
    """Work the node list out for transport `kind`; None when the report has the reason."""
    report = keys.report
    before = len(report.errors)
    ip_version = ip_version_of(keys, kind)
    candidates = [Candidate(block) for block in keys.nodes]
    if not 0 < len(candidates) <= NODES_MAX:
        found = f"found {len(candidates)} nodes; allowed: 1..{NODES_MAX}"
        report.error(None, "nodelist.node", found if candidates else _NO_NODES)
        return None
    for candidate in candidates:
        for link in _allowed_links(candidate, kind):
            _resolve(candidate, link, ip_version, resolver)
    own = find_local(keys, kind, candidates, resolver, local)
    if own is not None:
        add_zones(own, candidates, local)
    for candidate in candidates:
        candidate.node_id = _node_id(keys, candidate, kind)
    _check_families(candidates)
    _check_duplicates(candidates)
    public: Sequence[bytes] = [b""] * len(candidates)
    private_key_file = ""
    if kind in LINKED:
        _check_sockets(keys, candidates)
    if kind == KNET:
        _check_equal_links(candidates)
    if kind == UST:
        _check_shared_links(candidates)
        public, private_key_file = public_keys(keys.section("totem"), keys.nodes)
    if len(report.errors) > before or own is None:
        return None
    nodes = _settings(keys, candidates, public)
    return NodeList(nodes, nodes[candidates.index(own)], private_key_file)


def _settings(
    keys: KeyMap, candidates: list[Candidate], public: Sequence[bytes]
) -> tuple[NodeSettings, ...]:
    links = range(1 + max(link for candidate in candidates for link in candidate.addresses))
    return tuple(
        keys.settings(
            NodeSettings,
            candidate.block,
            node_id=NodeId(candidate.node_id),
            name=candidate.name or candidate.address,
            addresses=tuple(candidate.addresses.get(link, "") for link in links),
            names=tuple(candidate.written_on(link) for link in links),
            public_key=key,
        )
        for candidate, key in zip(candidates, public, strict=True)
    )


# -- addresses -------------------------------------------------------------------------------------


def _allowed_links(candidate: Candidate, kind: str) -> list[int]:
    """The links of a node that the transport has; the others are refused."""
    count = LINKS_MAX if kind in LINKED else 1
    for link in candidate.links:
        if link >= count:
            key = f"ring{link}_addr"
            above = kind in LINKED or link >= LINKS_MAX
            allowed = f"ring0_addr..ring{LINKS_MAX - 1}_addr" if above else "one link (ring0_addr)"
            candidate.block.error(key, f"found link {link}; allowed: {allowed}")
    return [link for link in candidate.links if link < count]


def _resolve(candidate: Candidate, link: int, ip_version: str, resolver: Resolver) -> None:
    written = candidate.written_on(link)
    address = resolve_address(written, ip_version, resolver)
    if address is not None:
        candidate.addresses[link] = address
        return
    candidate.block.error(
        f"ring{link}_addr",
        f"found {shown(written)}; allowed: an address, or a name that resolves "
        f"to one, under ip_version {ip_version}",
        is_temporary=is_host_name(written),
    )


# -- node ids and the rules of the whole list ------------------------------------------------------


def _node_id(keys: KeyMap, candidate: Candidate, kind: str) -> int:
    node_id = node_id_of(keys, candidate)
    if kind == KNET and not (candidate.block.has("nodeid") and node_id <= _KNET_NODE_ID_MAX):
        if "nodeid" not in candidate.block.refused:
            found = f"found {node_id}" if candidate.block.has("nodeid") else "not set"
            allowed = f"allowed with transport {KNET}: 1..{_KNET_NODE_ID_MAX}"
            candidate.block.error("nodeid", f"{found}; {allowed}")
        return node_id
    if not node_id and candidate.address and "nodeid" not in candidate.block.refused:
        reason = f"not set, and {candidate.address} does not give one; allowed: 1..{U32_MAX}"
        candidate.block.error("nodeid", reason)
    return node_id


def _check_families(candidates: list[Candidate]) -> None:
    """All addresses of one link are of one family: one socket carries them."""
    first: dict[int, Candidate] = {}
    for candidate in candidates:
        for link, address in candidate.addresses.items():
            other = first.setdefault(link, candidate)
            key = f"ring{link}_addr"
            if (":" in address) != (":" in other.addresses[link]):
                allowed = f"the family of {other.addresses[link]} ({other.block.place_of(key)})"
                candidate.block.error(key, f"found {address}; allowed: {allowed}")


def _check_sockets(keys: KeyMap, candidates: list[Candidate]) -> None:
    """An address and port belong to one link of one node: packets are told apart by them."""
    taken: dict[tuple[str, int], str] = {}
    for candidate in candidates:
        for link, address in candidate.addresses.items():
            key, port = f"ring{link}_addr", port_of(keys, link)
            if (address, port) in taken:
                candidate.block.error(
                    key,
                    f"found {address} with port {port}, which {taken[address, port]} has already; "
                    "allowed: another address, or another mcastport for the link",
                )
            taken.setdefault((address, port), str(candidate.block.place_of(key)))


def _check_shared_links(candidates: list[Candidate]) -> None:
    """Every two nodes talk to each other, so they need a link that both have."""
    kinds: dict[frozenset[int], Candidate] = {}
    for candidate in candidates:
        links = frozenset(candidate.links)
        apart = [other for known, other in kinds.items() if links and known and not links & known]
        if apart:
            candidate.block.error(
                "",
                f"node {shown(candidate.name)} has no link in common with node "
                f"{shown(apart[0].name)} ({apart[0].block.place}); allowed: ringN_addr of one N",
            )
        kinds.setdefault(links, candidate)


def _check_equal_links(candidates: list[Candidate]) -> None:
    """knet has the same links everywhere; Corosync wants names where there are several."""
    first = candidates[0]
    for candidate in candidates:
        if candidate.links != first.links:
            has = ", ".join(f"ring{link}_addr" for link in first.links)
            reason = f"has other links than the first node; allowed with transport {KNET}: {has}"
            candidate.block.error("", reason)
        if len(candidate.links) > 1 and not candidate.block.text("name"):
            reason = f"not set; required with transport {KNET} and several links"
            candidate.block.error("name", reason)


def _check_duplicates(candidates: list[Candidate]) -> None:
    """A node id twice is an error; an address or a name twice is suspicious."""
    ids: dict[int, Candidate] = {}
    texts: dict[tuple[str, str], Candidate] = {}
    for candidate in candidates:
        if candidate.node_id and candidate.node_id in ids:
            first = ids[candidate.node_id].block.place_of("nodeid")
            reason = f"found {candidate.node_id}, which {first} has already"
            candidate.block.error("nodeid", f"{reason}; allowed: each node id once")
        ids.setdefault(candidate.node_id, candidate)
        given = [(f"ring{link}_addr", text) for link, text in candidate.addresses.items()]
        for key, text in [*given, ("name", candidate.block.text("name"))]:
            if text and (key, text) in texts:
                first = texts[key, text].block.place_of(key)
                candidate.block.warning(key, f"{shown(text)} is given twice, first at {first}")
            texts.setdefault((key, text), candidate)
