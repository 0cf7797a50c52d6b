"""Resolution and validation of the node list.

Node IDs must be unique, and all addresses on a link must be in the same family. With ust and knet,
no two endpoints may share an address and port. With ust, every pair of nodes needs a common link.
With knet, all nodes need the same links and 16-bit node IDs. The search for the local node is in
config.local.

Compare put_nodelist_members_to_config in Corosync's exec/totemconfig.c.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from unisono._base.config.directive import U32_MAX
from unisono._base.config.grammar import printable
from unisono._base.ids import NodeId
from unisono._base.limits import LINKS_MAX, NODES_MAX
from unisono.engine.config.hosts import LocalHost, Resolver, is_host_name, resolve_address
from unisono.engine.config.key_map import KeyMap
from unisono.engine.config.links import link_port
from unisono.engine.config.local import (
    Candidate,
    add_zones,
    effective_ip_version,
    effective_node_id,
    find_local,
)
from unisono.engine.config.security import public_keys
from unisono.engine.config.settings import KNET, LINKED, UST, NodeSettings

_KNET_NODE_ID_MAX: Final = 0xFFFF
"""The highest node ID that fits in the 16-bit field of a knet packet."""
_NO_NODES_MESSAGE: Final = (
    "no nodes are configured. Since Corosync 3, nodes are no longer discovered through "
    "`bindnetaddr` or `member`. Add a `nodelist` section that contains a `node` section for each "
    "node, with `ring0_addr: ADDRESS`, `name: HOSTNAME` and `nodeid: NUMBER`"
)


class NodeList(NamedTuple):
    """The validated nodes in file order, and the local node."""

    nodes: tuple[NodeSettings, ...]
    local: NodeSettings
    private_key_file: str = ""
    """The path of the local node's private key, or "" if the nodes have no key pairs."""


def read_nodes(keys: KeyMap, kind: str, resolver: Resolver, local: LocalHost) -> NodeList | None:
    """Resolve and validate the node list. Return None if it has errors, after reporting them."""
    report = keys.report
    error_count = len(report.errors)
    ip_version = effective_ip_version(keys, kind)
    candidates = [Candidate(block) for block in keys.nodes]
    if not 0 < len(candidates) <= NODES_MAX:
        problem = f"found {len(candidates)} nodes; allowed: 1..{NODES_MAX}"
        report.error(None, "nodelist.node", problem if candidates else _NO_NODES_MESSAGE)
        return None
    for candidate in candidates:
        _resolve(candidate, _allowed_links(candidate, kind), ip_version, resolver)
    local_node = find_local(keys, kind, candidates, resolver, local)
    if local_node is not None:
        add_zones(local_node, candidates, local)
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
    if len(report.errors) > error_count or local_node is None:
        return None
    nodes = _node_settings(keys, candidates, public)
    return NodeList(nodes, nodes[candidates.index(local_node)], private_key_file)


def _node_settings(
    keys: KeyMap, candidates: list[Candidate], public: Sequence[bytes]
) -> tuple[NodeSettings, ...]:
    links = range(1 + max(link for node in candidates for link in (*node.links, *node.addresses)))
    return tuple(
        keys.settings(
            NodeSettings,
            candidate.block,
            node_id=NodeId(candidate.node_id),
            name=candidate.block.text("name"),
            addresses=tuple(candidate.addresses.get(link, "") for link in links),
            names=tuple(candidate.configured_address(link) for link in links),
            public_key=key,
        )
        for candidate, key in zip(candidates, public, strict=True)
    )


# -- addresses -------------------------------------------------------------------------------------


def _allowed_links(candidate: Candidate, kind: str) -> list[int]:
    """Return the node's links that the transport supports, and report the others as errors."""
    count = LINKS_MAX if kind in LINKED else 1
    for link in candidate.links:
        if link >= count:
            key = f"ring{link}_addr"
            is_out_of_range = kind in LINKED or link >= LINKS_MAX
            allowed = (
                f"ring0_addr..ring{LINKS_MAX - 1}_addr"
                if is_out_of_range
                else "one link (ring0_addr)"
            )
            candidate.block.error(key, f"found link {link}; allowed: {allowed}")
    return [link for link in candidate.links if link < count]


def _resolve(candidate: Candidate, links: list[int], ip_version: str, resolver: Resolver) -> None:
    """Resolve a node's addresses. An unknown host name is no error if another link works."""
    for link in links:
        address = resolve_address(candidate.configured_address(link), ip_version, resolver)
        if address is not None:
            candidate.addresses[link] = address
    for link in links:
        if link in candidate.addresses:
            continue
        key, configured = f"ring{link}_addr", candidate.configured_address(link)
        problem = f"cannot resolve {printable(configured)} with ip_version {ip_version}"
        if is_host_name(configured) and candidate.is_resolved:
            candidate.block.warning(key, f"{problem}; link {link} is down until the name resolves")
        else:
            reason = f"{problem}; expected an IP address or a resolvable host name"
            candidate.block.error(key, reason, is_temporary=is_host_name(configured))


# -- node IDs and cross-node checks ----------------------------------------------------------------


def _node_id(keys: KeyMap, candidate: Candidate, kind: str) -> int:
    node_id = effective_node_id(keys, candidate)
    if kind == KNET and not (candidate.block.has("nodeid") and node_id <= _KNET_NODE_ID_MAX):
        if "nodeid" not in candidate.block.invalid:
            problem = f"found {node_id}" if candidate.block.has("nodeid") else "not set"
            allowed = f"allowed with transport {KNET}: 1..{_KNET_NODE_ID_MAX}"
            candidate.block.error("nodeid", f"{problem}; {allowed}")
        return node_id
    if not node_id and candidate.address and "nodeid" not in candidate.block.invalid:
        reason = (
            f"required because no node ID can be derived from {candidate.address}; allowed: "
            f"1..{U32_MAX}"
        )
        candidate.block.error("nodeid", reason)
    return node_id


def _check_families(candidates: list[Candidate]) -> None:
    """Check that each link uses one address family, since it has a single socket."""
    first: dict[int, Candidate] = {}
    for candidate in candidates:
        for link, address in candidate.addresses.items():
            other = first.setdefault(link, candidate)
            key = f"ring{link}_addr"
            if (":" in address) != (":" in other.addresses[link]):
                reference = f"{other.addresses[link]} ({other.block.location_of(key)})"
                candidate.block.error(
                    key, f"{address} is not in the same address family as {reference}"
                )


def _check_sockets(keys: KeyMap, candidates: list[Candidate]) -> None:
    """Check that address and port pairs are unique, since they identify a packet's source."""
    endpoints: dict[tuple[str, int], str] = {}
    for candidate in candidates:
        for link, address in candidate.addresses.items():
            key, port = f"ring{link}_addr", link_port(keys, link)
            if (address, port) in endpoints:
                candidate.block.error(
                    key,
                    f"address {address} and port {port} are already used at "
                    f"{endpoints[address, port]}; use another address, or another mcastport for "
                    "this link",
                )
            endpoints.setdefault((address, port), str(candidate.block.location_of(key)))


def _check_shared_links(candidates: list[Candidate]) -> None:
    """Check that every pair of nodes has a link in common."""
    by_link_set: dict[frozenset[int], Candidate] = {}
    for candidate in candidates:
        links = frozenset(candidate.links)
        disjoint = [
            other for known, other in by_link_set.items() if links and known and not links & known
        ]
        if disjoint:
            candidate.block.error(
                "",
                f"node {printable(candidate.label)} has no link in common with node "
                f"{printable(disjoint[0].label)} ({disjoint[0].block.location}); give both a "
                "ringN_addr with the same N",
            )
        by_link_set.setdefault(links, candidate)


def _check_equal_links(candidates: list[Candidate]) -> None:
    """Check that all knet nodes have the same links, and a name if they have several."""
    first = candidates[0]
    for candidate in candidates:
        if candidate.links != first.links:
            link_keys = ", ".join(f"ring{link}_addr" for link in first.links)
            reason = (
                f"links differ from those of the first node ({link_keys}); transport {KNET} "
                "requires the same links on all nodes"
            )
            candidate.block.error("", reason)
        if len(candidate.links) > 1 and not candidate.block.text("name"):
            reason = f"required with transport {KNET} if a node has several links"
            candidate.block.error("name", reason)


def _check_duplicates(candidates: list[Candidate]) -> None:
    """Reject duplicate node IDs, and warn about duplicate addresses and names."""
    seen_ids: dict[int, Candidate] = {}
    seen_values: dict[tuple[str, str], Candidate] = {}
    for candidate in candidates:
        if candidate.node_id and candidate.node_id in seen_ids:
            first = seen_ids[candidate.node_id].block.location_of("nodeid")
            reason = f"duplicate node ID {candidate.node_id} (first used at {first})"
            candidate.block.error("nodeid", f"{reason}; node IDs must be unique")
        seen_ids.setdefault(candidate.node_id, candidate)
        addresses = [(f"ring{link}_addr", text) for link, text in candidate.addresses.items()]
        for key, text in [*addresses, ("name", candidate.block.text("name"))]:
            if text and (key, text) in seen_values:
                first = seen_values[key, text].block.location_of(key)
                candidate.block.warning(
                    key, f"duplicate value {printable(text)} (first used at {first})"
                )
            seen_values.setdefault((key, text), candidate)
