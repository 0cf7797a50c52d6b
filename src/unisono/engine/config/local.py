"""Identification of the local node in the node list.

The search order is the one described under nodelist in corosync.conf(5); see find_local_node and
generate_nodeid in Corosync's exec/totemconfig.c. The configuration is rejected unless at least one
of the local node's addresses can be bound on this host.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from unisono._base.config.directive import U32_MAX
from unisono._base.config.grammar import join_truncated, printable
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
from unisono.engine.config.schema import parse_link_number
from unisono.engine.config.settings import LINKED, UDP

_HIGH_BIT_CLEARED: Final = 0x7FFF_FFFF
_LISTED_ADDRESSES_MAX: Final = 16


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


def effective_ip_version(keys: KeyMap, kind: str) -> str:
    """Return the effective `totem.ip_version`. The default is ipv4 for udp, otherwise ipv6-4."""
    return keys.section("totem").text("ip_version") or ("ipv4" if kind == UDP else "ipv6-4")


def effective_node_id(keys: KeyMap, candidate: Candidate) -> int:
    """Return the configured node ID, or else the IPv4 address as an integer, or else 0."""
    if candidate.block.has("nodeid"):
        return candidate.block.number("nodeid")
    address = parse_address(candidate.address) if candidate.address else None
    if address is None or address.version != 4:
        return 0
    clear = keys.section("totem").is_enabled("clear_node_high_bit")
    return int(address) & (_HIGH_BIT_CLEARED if clear else U32_MAX)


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
