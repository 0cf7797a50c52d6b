"""Resolution and validation of the node list, at start-up and at a reload.

`read_nodes` resolves the addresses, finds the local node and checks the nodes against each other.
Node IDs must be unique, and all addresses on a link must be in the same family. With ust and knet,
no two endpoints may share an address and port. With ust, every pair of nodes needs a common link.
With knet, all nodes need the same links and 16-bit node IDs. `find_conflicts` checks that a
reloaded list suits the nodes that are running.

Compare put_nodelist_members_to_config in Corosync's exec/totemconfig.c.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple

from unisono._base.conditions import Code
from unisono._base.config.directive import U32_MAX
from unisono._base.config.grammar import join_truncated, printable
from unisono._base.ids import NodeId
from unisono._base.limits import LINKS_MAX, NODES_MAX
from unisono.engine.config.hosts import (
    LocalHost,
    Resolver,
    is_host_name,
    is_local,
    is_loopback,
    local_zones,
    match_network,
    needs_zone,
    parse_address,
    resolve_address,
    same_address,
)
from unisono.engine.config.key_map import Block, KeyMap
from unisono.engine.config.links import link_port
from unisono.engine.config.schema import parse_link_number
from unisono.engine.config.security import public_keys
from unisono.engine.config.settings import KNET, LINKED, UDP, UST, NodeSettings, Settings

_HIGH_BIT_CLEARED: Final = 0x7FFF_FFFF
_LISTED_ADDRESSES_MAX: Final = 16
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


class Candidate:
    """A node list entry under validation. `addresses` holds the resolved addresses by link."""

    __slots__ = ("addresses", "block", "links", "node_id")

    def __init__(self, block: Block) -> None:
        self.block = block
        self.addresses: dict[int, str] = {}
        self.node_id = 0
        self.links = sorted(
            link for key in block.explicit if (link := parse_link_number(key)) is not None
        )
        """The links on which the node has a configured address, in ascending order."""

    @property
    def address(self) -> str:
        """The resolved address with the lowest link number, or "" if there is none."""
        return self.addresses[min(self.addresses)] if self.addresses else ""

    @property
    def configured(self) -> str:
        """The first `ringN_addr` as written in the file."""
        return next((self.configured_address(link) for link in self.links), "")

    @property
    def label(self) -> str:
        """The node's `name`, or else its first configured address."""
        return self.block.text("name") or self.configured

    @property
    def names(self) -> Iterator[str]:
        """The node's name and configured addresses, any of which may match the local host."""
        texts = (self.block.text("name"), *map(self.configured_address, self.links))
        return (text for text in texts if text)

    @property
    def is_resolved(self) -> bool:
        """Whether enough of the configured addresses are resolved to identify and reach the node.

        One address is enough, but it must be the first one if the node ID is derived from that.
        """
        needed = self.links if self.block.has("nodeid") else self.links[:1]
        return not needed or any(link in self.addresses for link in needed)

    def configured_address(self, link: int) -> str:
        """Return the `ringN_addr` of a link as written in the file, or "" if it is not set."""
        return self.block.text(f"ring{link}_addr")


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


# -- Addresses -------------------------------------------------------------------------------------


def effective_ip_version(keys: KeyMap, kind: str) -> str:
    """Return the effective `totem.ip_version`. The default is ipv4 for udp, otherwise ipv6-4."""
    return keys.section("totem").text("ip_version") or ("ipv4" if kind == UDP else "ipv6-4")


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
            reason = f"{problem}; link {link} is down until the name resolves"
            candidate.block.warning(key, reason, Code.NAME_UNRESOLVED)
        else:
            reason = f"{problem}; expected an IP address or a resolvable host name"
            candidate.block.error(key, reason, is_temporary=is_host_name(configured))


def add_zones(local_node: Candidate, candidates: list[Candidate], local: LocalHost) -> None:
    """Append the local interface (`%eth0`) to IPv6 link-local addresses, as sockets require.

    If that interface is missing, the link's addresses count as unresolved.
    """
    for link, address in list(local_node.addresses.items()):
        zones = local_zones(address, local)
        if needs_zone(address) and not zones and len(local_node.addresses) > 1:
            for candidate in candidates:
                candidate.addresses.pop(link, None)
            continue
        if needs_zone(address) and len(zones) > 1:
            allowed = " or ".join(f"{address}%{zone}" for zone in sorted(zones))
            reason = f"{address} is assigned to several interfaces; use {allowed}"
            local_node.block.error(f"ring{link}_addr", reason)
            continue
        zone = address.partition("%")[2] or "".join(zones)
        for candidate in candidates if zone else ():
            other = candidate.addresses.get(link, "")
            if needs_zone(other):
                candidate.addresses[link] = f"{other}%{zone}"


# -- The local node --------------------------------------------------------------------------------
# The search order is the one described under nodelist in corosync.conf(5); see find_local_node and
# generate_nodeid in Corosync's exec/totemconfig.c. The configuration is rejected unless at least
# one of the local node's addresses can be bound on this host.


def find_local(
    keys: KeyMap,
    kind: str,
    candidates: list[Candidate],
    resolver: Resolver,
    local: LocalHost,
) -> Candidate | None:
    """Find the local node and check that its addresses are local.

    Use `local.node_id` if it is set; otherwise search by name and then by address, as Corosync
    does. Return None if no node matches.
    """
    if local.node_id is not None:
        local_node = _find_by_node_id(keys, candidates, local.node_id)
    else:
        local_node = _find_by_name(candidates, local) or _find_by_address(
            candidates, resolver, local
        )
        _warn_if_ambiguous(local_node, candidates, local)
    for candidate in candidates:
        if 0 not in candidate.links and not (kind in LINKED and candidate.links):
            if candidate is local_node and kind == UDP:
                if address := _bound_address(keys, resolver, local):
                    candidate.addresses[0] = address
            else:
                candidate.block.error(
                    "ring0_addr", "required key is missing; set it to an IP address or host name"
                )
    if (
        local_node is None
        and local.node_id is None
        and all(node.is_resolved for node in candidates)
    ):
        _report_no_local(candidates, local)
    elif local_node is not None:
        _check_local(local_node, candidates, local)
    return local_node


def _check_local(local_node: Candidate, candidates: list[Candidate], local: LocalHost) -> None:
    has_usable_link = any(is_local(address, local) for address in local_node.addresses.values())
    for link, address in local_node.addresses.items():
        key = f"ring{link}_addr"
        others = [node.addresses.get(link, address) for node in candidates]
        if not is_local(address, local):
            problem = (
                f"node {printable(local_node.label)} is this host, but its address {address} is "
                f"not local (local addresses: {_format_addresses(local.addresses)})"
            )
            if has_usable_link:
                local_node.block.warning(key, f"{problem}; link {link} is down until it appears")
            else:
                local_node.block.error(key, problem, is_temporary=True)
        elif is_loopback(address) and not all(map(is_loopback, others)):
            configured = local_node.configured_address(link)
            resolution = "" if is_loopback(configured) else f"{printable(configured)} resolves to "
            remedy = "" if is_loopback(configured) else "fix /etc/hosts or "
            local_node.block.error(
                key,
                f"{resolution}{address}, a loopback address that the other nodes cannot reach; "
                f"{remedy}use a reachable address",
            )


def _find_by_node_id(keys: KeyMap, candidates: list[Candidate], node_id: int) -> Candidate | None:
    ids = [effective_node_id(keys, candidate) for candidate in candidates]
    for candidate, candidate_id in zip(candidates, ids, strict=True):
        if candidate_id == node_id:
            return candidate
    reason = f"requested node ID {node_id} is not in the nodelist ({', '.join(map(str, ids))})"
    keys.report.error(None, "nodelist.node.nodeid", reason)
    keys.report.is_host_unlisted = True
    return None


def _find_by_name(candidates: list[Candidate], local: LocalHost) -> Candidate | None:
    """Find the local node by name.

    Try the host name, then its successively shorter prefixes, then its first label against the
    first label of each node name. Finally, try the host's other names.
    """
    for position, name in enumerate(filter(None, local.names)):
        labels = name.split(".")
        prefixes = [".".join(labels[:count]) for count in range(len(labels), 0, -1)]
        variants = prefixes if position == 0 else [name, labels[0]]
        for text in variants:
            for candidate in candidates:
                if text in candidate.names:
                    return candidate
        for candidate in candidates if position == 0 else ():
            if labels[0] in [text.partition(".")[0] for text in candidate.names]:
                return candidate
    return None


def _find_by_address(
    candidates: list[Candidate], resolver: Resolver, local: LocalHost
) -> Candidate | None:
    """Find the local node by address, preferring literal addresses to names that resolve to one."""
    for local_address in local.addresses:
        for candidate in candidates:
            if any(same_address(local_address, text) for text in candidate.names):
                return candidate
    for candidate in candidates:
        for text in candidate.names:
            address = resolve_address(text, "ipv6-4", resolver)
            if address is not None and is_local(address, local):
                return candidate
    return None


def _bound_address(keys: KeyMap, resolver: Resolver, local: LocalHost) -> str:
    """Return the local address that `bindnetaddr` selects for a udp node without `ring0_addr`."""
    link = keys.link(0)
    if not link.has("bindnetaddr"):
        reason = "required if the local node has no ring0_addr"
        link.error("bindnetaddr", reason)
        return ""
    text = link.text("bindnetaddr")
    network = resolve_address(text, effective_ip_version(keys, UDP), resolver)
    address = match_network(network, local) if network else None
    if address is None:
        link.error(
            "bindnetaddr",
            f"{printable(text)} matches no local address or network (local addresses: "
            f"{_format_addresses(local.addresses)})",
            is_temporary=network is not None or is_host_name(text),
        )
    return address or ""


def _warn_if_ambiguous(
    local_node: Candidate | None, candidates: list[Candidate], local: LocalHost
) -> None:
    if local_node is None or _find_by_name(candidates, local) is local_node:
        return
    local_nodes = {
        address: node
        for node in candidates
        for address in node.addresses.values()
        if is_local(address, local)
    }
    if len(set(map(id, local_nodes.values()))) > 1:
        local_node.block.warning(
            "",
            f"several nodes have local addresses ({_format_addresses(list(local_nodes))}); "
            f"assuming that this host is node {printable(local_node.label)}",
        )


def _report_no_local(candidates: list[Candidate], local: LocalHost) -> None:
    node_addresses = [
        text
        for candidate in candidates
        for text in list(candidate.addresses.values()) or [candidate.label]
    ]
    candidates[0].block.report.is_host_unlisted = True
    candidates[0].block.error(
        "",
        f"no node matches this host (nodelist: {_format_addresses(node_addresses)}; local "
        f"addresses: {_format_addresses(local.addresses)}; host names: "
        f"{', '.join(map(printable, local.names)) or 'none'})",
        is_temporary=True,
    )


def _format_addresses(addresses: Sequence[str]) -> str:
    texts = [printable(text.partition("/")[0]) for text in addresses if text]
    return join_truncated(texts, _LISTED_ADDRESSES_MAX) or "none"


# -- Node IDs and checks across nodes --------------------------------------------------------------


def effective_node_id(keys: KeyMap, candidate: Candidate) -> int:
    """Return the configured node ID, or else the IPv4 address as an integer, or else 0."""
    if candidate.block.has("nodeid"):
        return candidate.block.number("nodeid")
    address = parse_address(candidate.address) if candidate.address else None
    if address is None or address.version != 4:
        return 0
    clear = keys.section("totem").is_enabled("clear_node_high_bit")
    return int(address) & (_HIGH_BIT_CLEARED if clear else U32_MAX)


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
                reason = f"duplicate value {printable(text)} (first used at {first})"
                candidate.block.warning(key, reason, Code.VALUE_DUPLICATE)
            seen_values.setdefault((key, text), candidate)


# -- Compatibility with the running nodes ----------------------------------------------------------
# A daemon keeps its node ID and addresses until it restarts. A list that changes them for a running
# node would take effect on only some nodes and split the ring. With knet, no address on any link
# may change, because Corosync members keep the old one.
#
# Corosync itself ignores a changed nodeid until a restart (exec/totemconfig.c).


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
