"""The local node: which entry of the node list is this machine.

Corosync:    corosync exec/totemconfig.c, find_local_node, generate_nodeid; nodelist in
             man corosync.conf(5) describes the order of the search.
Invariants:  the node that is found has an address that a socket can be bound to here.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from unisono._base.config.directive import U32_MAX
from unisono._base.config.grammar import listed, shown
from unisono._base.config.hosts import (
    LocalHost,
    Resolver,
    is_host_name,
    is_local,
    is_loopback,
    match_network,
    needs_zone,
    numeric,
    resolve_address,
    same_address,
    zones_of,
)
from unisono._base.config.key_map import Block, KeyMap
from unisono._base.config.schema import link_of
from unisono._base.config.settings import LINKED, UDP

_HIGH_BIT_CLEARED: Final = 0x7FFF_FFFF
_SHOWN_ADDRESSES_MAX: Final = 16


class Candidate:
    """A node while it is worked out; `addresses` are numeric, by link, those that are known."""

    __slots__ = ("addresses", "block", "links", "node_id")

    def __init__(self, block: Block) -> None:
        self.block = block
        self.addresses: dict[int, str] = {}
        self.node_id = 0
        self.links = sorted(link for key in block.given if (link := link_of(key)) is not None)
        """Links on which the file gives it an address, ascending."""

    @property
    def address(self) -> str:
        """The address on its first link; empty while none is known."""
        return self.addresses[min(self.addresses)] if self.addresses else ""

    @property
    def written(self) -> str:
        """Its first `ringN_addr` as the file has it."""
        return next((self.written_on(link) for link in self.links), "")

    @property
    def name(self) -> str:
        """`name`, or its first address in its place."""
        return self.block.text("name") or self.written

    @property
    def names(self) -> Iterator[str]:
        """The texts that may name the local node."""
        texts = (self.block.text("name"), *map(self.written_on, self.links))
        return (text for text in texts if text)

    @property
    def is_resolved(self) -> bool:
        """Whether every address that the file gives it became a number."""
        return all(link in self.addresses for link in self.links)

    def written_on(self, link: int) -> str:
        """`ringN_addr` of a link as the file has it, empty when it has none."""
        return self.block.text(f"ring{link}_addr")


def ip_version_of(keys: KeyMap, kind: str) -> str:
    """`totem.ip_version` in force: udp prefers IPv4, everything else IPv6."""
    return keys.section("totem").text("ip_version") or ("ipv4" if kind == UDP else "ipv6-4")


def node_id_of(keys: KeyMap, candidate: Candidate) -> int:
    """`nodeid`, else the IPv4 address as a number; 0 when there is neither."""
    if candidate.block.has("nodeid"):
        return candidate.block.number("nodeid")
    address = numeric(candidate.address) if candidate.address else None
    if address is None or address.version != 4:
        return 0
    clear = keys.section("totem").switch("clear_node_high_bit")
    return int(address) & (_HIGH_BIT_CLEARED if clear else U32_MAX)


def find_local(
    keys: KeyMap,
    kind: str,
    candidates: list[Candidate],
    resolver: Resolver,
    local: LocalHost,
) -> Candidate | None:
    """The local node: as told, else by Corosync's search; its address must be local."""
    if local.node_id is not None:
        own = _by_node_id(keys, candidates, local.node_id)
    else:
        own = _by_name(candidates, local) or _by_address(candidates, resolver, local)
        _warn_if_ambiguous(own, candidates, local)
    for candidate in candidates:
        if 0 not in candidate.links and not (kind in LINKED and candidate.links):
            if candidate is own and kind == UDP:
                if address := _bound_address(keys, resolver, local):
                    candidate.addresses[0] = address
            else:
                candidate.block.error("ring0_addr", "not set; allowed: an address or a name")
    if own is None and local.node_id is None and all(node.is_resolved for node in candidates):
        _report_no_local(candidates, local)
    elif own is not None:
        _check_local(own, candidates, local)
    return own


def _check_local(own: Candidate, candidates: list[Candidate], local: LocalHost) -> None:
    for link, address in own.addresses.items():
        key = f"ring{link}_addr"
        others = [node.addresses.get(link, address) for node in candidates]
        if not is_local(address, local):
            own.block.error(
                key,
                f"node {shown(own.name)} is this host, but its address {address} is not local; "
                f"this host has {_listed(local.addresses)}",
                is_temporary=True,
            )
        elif is_loopback(address) and not all(map(is_loopback, others)):
            written = own.written_on(link)
            where = "" if is_loopback(written) else f"{shown(written)} resolves to "
            remedy = "" if is_loopback(written) else "correct /etc/hosts, or "
            own.block.error(
                key,
                f"{where}{address}, a loopback address that the other nodes cannot reach; "
                f"{remedy}give the address on which they can",
            )


def add_zones(own: Candidate, candidates: list[Candidate], local: LocalHost) -> None:
    """IPv6 link-local addresses get the interface that has ours (`%eth0`): sockets need it."""
    for link, address in own.addresses.items():
        zones = zones_of(address, local)
        if needs_zone(address) and len(zones) > 1:
            allowed = " or ".join(f"{address}%{zone}" for zone in sorted(zones))
            reason = f"{address} is on several interfaces; allowed: {allowed}"
            own.block.error(f"ring{link}_addr", reason)
            continue
        zone = address.partition("%")[2] or "".join(zones)
        for candidate in candidates if zone else ():
            other = candidate.addresses.get(link, "")
            if needs_zone(other):
                candidate.addresses[link] = f"{other}%{zone}"


def _by_node_id(keys: KeyMap, candidates: list[Candidate], node_id: int) -> Candidate | None:
    ids = [node_id_of(keys, candidate) for candidate in candidates]
    for candidate, found in zip(candidates, ids, strict=True):
        if found == node_id:
            return candidate
    reason = f"this node was told to be {node_id}; the list has {', '.join(map(str, ids))}"
    keys.report.error(None, "nodelist.node.nodeid", reason)
    return None


def _by_name(candidates: list[Candidate], local: LocalHost) -> Candidate | None:
    """Host name, then shorter and shorter, then against shortened names; then the other names."""
    for position, name in enumerate(filter(None, local.names)):
        labels = name.split(".")
        shorter = [".".join(labels[:count]) for count in range(len(labels), 0, -1)]
        tries = shorter if position == 0 else [name, labels[0]]
        for text in tries:
            for candidate in candidates:
                if text in candidate.names:
                    return candidate
        for candidate in candidates if position == 0 else ():
            if labels[0] in [text.partition(".")[0] for text in candidate.names]:
                return candidate
    return None


def _by_address(
    candidates: list[Candidate], resolver: Resolver, local: LocalHost
) -> Candidate | None:
    """First local address that the list spells out; then the first node that resolves to one."""
    for own in local.addresses:
        for candidate in candidates:
            if any(same_address(own, text) for text in candidate.names):
                return candidate
    for candidate in candidates:
        for text in candidate.names:
            address = resolve_address(text, "ipv6-4", resolver)
            if address is not None and is_local(address, local):
                return candidate
    return None


def _bound_address(keys: KeyMap, resolver: Resolver, local: LocalHost) -> str:
    """Address from `bindnetaddr`, for a local node without an address in the list (udp)."""
    link = keys.link(0)
    if not link.has("bindnetaddr"):
        reason = "not set, nor has the local node a ring0_addr; allowed: one of them"
        link.error("bindnetaddr", reason)
        return ""
    text = link.text("bindnetaddr")
    network = resolve_address(text, ip_version_of(keys, UDP), resolver)
    address = match_network(network, local) if network else None
    if address is None:
        link.error(
            "bindnetaddr",
            f"found {shown(text)}; allowed: an own address or its network; "
            f"this host has {_listed(local.addresses)}",
            is_temporary=network is not None or is_host_name(text),
        )
    return address or ""


def _warn_if_ambiguous(
    own: Candidate | None, candidates: list[Candidate], local: LocalHost
) -> None:
    if own is None or _by_name(candidates, local) is own:
        return
    here = {
        address: node
        for node in candidates
        for address in node.addresses.values()
        if is_local(address, local)
    }
    if len(set(map(id, here.values()))) > 1:
        own.block.warning(
            "",
            f"the addresses {_listed(list(here))} are all local; "
            f"this is taken to be node {shown(own.name)}",
        )


def _report_no_local(candidates: list[Candidate], local: LocalHost) -> None:
    sought = [
        text
        for candidate in candidates
        for text in list(candidate.addresses.values()) or [candidate.name]
    ]
    candidates[0].block.error(
        "",
        f"none of the nodes is this host: sought {_listed(sought)}; this host has "
        f"{_listed(local.addresses)} and the name {', '.join(map(shown, local.names)) or 'none'}",
        is_temporary=True,
    )


def _listed(addresses: Sequence[str]) -> str:
    texts = [shown(text.partition("/")[0]) for text in addresses if text]
    return listed(texts, _SHOWN_ADDRESSES_MAX) or "none"
