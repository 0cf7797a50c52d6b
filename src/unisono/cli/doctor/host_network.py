"""Collecting what this host's kernel knows about the paths to the other nodes."""

from __future__ import annotations

import ipaddress
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from unisono._os.linux.interfaces import is_port_taken
from unisono.cli.doctor import probes
from unisono.cli.doctor.firewall import Firewall
from unisono.cli.doctor.tools import ToolError, attempt, query
from unisono.engine.node_setup import network_namespace
from unisono.engine.status import Kind

if TYPE_CHECKING:
    from unisono.engine.status import Status, TransportStatus

SAMPLE_SECONDS: Final = 0.5
FAULT_SAMPLE_SECONDS: Final = 3.0
"""How long traffic is observed if something is amiss, so that it includes a few heartbeats."""
_IP_KERNEL_ERROR: Final = 2
"""The exit status of ip(8) if the kernel has refused the request."""


@dataclass
class LocalLink:
    """This host's end of a link. The dictionaries are as `ip -j` and `tc -j` print them."""

    number: int
    address: str
    port: int
    peers: dict[int, str]
    """The address of each other node."""
    interface: dict[str, Any] = field(default_factory=dict)
    """The interface that has the address, or nothing."""
    routes: dict[int, dict[str, Any]] = field(default_factory=dict)
    """The route to each peer, which is empty if there is none."""
    neighbours: list[dict[str, Any]] = field(default_factory=list)
    queues: list[dict[str, Any]] = field(default_factory=list)
    new_errors: int = 0
    """The number of errors that the interface had while it was observed."""
    owners: dict[str, set[str]] = field(default_factory=dict)
    """The hardware addresses of other hosts that answered for each probed address."""
    flows: Counter[probes.Flow] = field(default_factory=Counter)
    """The packets that arrived for the link's port, or for one on which nothing listens."""

    @property
    def device(self) -> str:
        """The name of the interface."""
        return str(self.interface["ifname"])

    @property
    def has_carrier(self) -> bool:
        """Whether the interface exists, is up and is connected."""
        return "LOWER_UP" in self.interface.get("flags", ())

    def is_on_subnet(self, address: str) -> bool:
        """Return True if `address` is on one of the interface's own networks."""
        return any(
            ipaddress.ip_address(address)
            in ipaddress.ip_network((entry["local"], entry["prefixlen"]), strict=False)
            for entry in self.interface["addr_info"]
        )


@dataclass
class HostNetwork:
    """The observations of this host's network. Whatever could not be observed has a note."""

    links: list[LocalLink] = field(default_factory=list)
    interfaces: list[dict[str, Any]] = field(default_factory=list)
    firewall: Firewall = field(default_factory=Firewall)
    closed_ports: set[int] = field(default_factory=set)
    """The nodes that seem to have exited, and whose port has just refused another packet."""
    earlier: TransportStatus | None = None
    """The daemon's counters before the observation."""
    notes: list[str] = field(default_factory=list)


def inspect_network(status: Status) -> HostNetwork:
    """Observe the links of the node that `status` describes. This takes up to a few seconds."""
    network = HostNetwork(earlier=status.get("daemon", {}).get("transport"))
    setup, ours = status.get("setup"), network_namespace()
    if setup is None or setup.get("network_namespace", ours) != ours:
        reason = "runs in another network namespace" if setup else "did not report its addresses"
        network.notes.append(f"this host's network could not be checked (the daemon {reason})")
        return network
    links = _configured_links(status)
    with attempt("the ports of the absent nodes", network.notes):
        network.closed_ports = _confirm_exits(status, links)
    if links := [link for link in links if not ipaddress.ip_address(link.address).is_loopback]:
        with attempt("this host's network", network.notes):
            network.interfaces = query("ip", "-s", "-d", "address")
            network.links = links
        with attempt("the firewall", network.notes):
            network.firewall = Firewall(query("nft", "list", "ruleset")["nftables"])
        seconds = FAULT_SAMPLE_SECONDS if _is_amiss(status) else SAMPLE_SECONDS
        with ThreadPoolExecutor(len(links)) as pool:
            list(pool.map(lambda link: _inspect_link(link, network, seconds), network.links))
    return network


def _configured_links(status: Status) -> list[LocalLink]:
    addresses: dict[tuple[int, int], dict[int, str]] = {}
    for end in status["setup"]["endpoints"]:
        addresses.setdefault((end["link"], end["port"]), {})[end["node"]] = end["address"]
    me = status["node_id"]
    return [
        LocalLink(
            number,
            nodes[me].partition("%")[0],
            port,
            {node: address.partition("%")[0] for node, address in nodes.items() if node != me},
        )
        for (number, port), nodes in sorted(addresses.items())
        if me in nodes
    ]


def _is_amiss(status: Status) -> bool:
    transport = status.get("daemon", {}).get("transport", {})
    links = [link for peer in transport.get("peers", ()) for link in peer["links"]]
    return bool(transport.get("unlisted")) or not all(link["up"] for link in links)


def _confirm_exits(status: Status, links: list[LocalLink]) -> set[int]:
    """Probe only the nodes that the daemon has probed itself, which never run Corosync."""
    incidents = status["diagnosis"]["incidents"] if "diagnosis" in status else []
    exited = {item["node"] for item in incidents if item["kind"] == Kind.EXITED}
    with ThreadPoolExecutor() as pool:
        results = [
            (node, pool.submit(probes.is_port_closed, address, link.port))
            for link in links
            for node, address in link.peers.items()
            if node in exited
        ]
    return {node for node, is_closed in results if is_closed.result()}


def _inspect_link(link: LocalLink, network: HostNetwork, seconds: float) -> None:
    for interface in network.interfaces:
        addresses = [entry.get("local") for entry in interface.get("addr_info", ())]
        if link.address in addresses and not link.has_carrier:
            link.interface = interface
    if not link.has_carrier:
        return
    deadline, notes = time.monotonic() + seconds, network.notes
    with attempt("the routes", notes):
        link.routes = {node: _route(link, address) for node, address in link.peers.items()}
        link.neighbours = query("ip", "neighbour", "show", "dev", link.device)
    with attempt("duplicate addresses", notes):
        link.owners = _find_owners(link, network)
    with attempt("the sources of incoming packets", notes):
        link.flows = _count_flows(link, deadline - time.monotonic())
    time.sleep(max(0, deadline - time.monotonic()))
    with attempt("traffic shaping", notes):
        link.queues = query("tc", "-s", "qdisc", "show", "dev", link.device)
    with attempt("the error counters of the interfaces", notes):
        (later,) = query("ip", "-s", "link", "show", "dev", link.device)
        link.new_errors = _errors(later) - _errors(link.interface)


def _route(link: LocalLink, address: str) -> dict[str, Any]:
    selectors = ["from", link.address, "ipproto", "17"]
    selectors += ["sport", str(link.port), "dport", str(link.port)]
    if ipaddress.ip_address(address).is_link_local:
        selectors += ["oif", link.device]
    try:
        return dict(query("ip", "route", "get", address, *selectors)[0])
    except ToolError as error:
        if error.status != _IP_KERNEL_ERROR or "not supported" in str(error):
            raise
        return {}


def _find_owners(link: LocalLink, network: HostNetwork) -> dict[str, set[str]]:
    if ":" in link.address or link.interface["link_type"] != "ether":
        return {}  # for IPv6, the kernel detects duplicates itself
    addresses = [link.address, *filter(link.is_on_subnet, link.peers.values())]
    ours = {interface.get("address") for interface in network.interfaces}
    owners = probes.find_owners(link.device, addresses)
    claims = Counter(owner for found in owners.values() for owner in found)
    # A proxy, such as a cloud's virtual switch, answers for every address.
    if len(addresses) < 2 or len(addresses) in claims.values():
        return {}
    return {address: found - ours for address, found in owners.items()}


def _count_flows(link: LocalLink, seconds: float) -> Counter[probes.Flow]:
    address = ipaddress.ip_address(link.address)
    zone = f"%{link.device}" if address.version == 6 and address.is_link_local else ""
    flows = probes.count_flows(link.address + zone, seconds)
    ports = {flow.port for flow in flows if flow.port == flow.source_port}
    unused = {
        port
        for port in ports
        if not (is_port_taken(link.address, port) or is_port_taken("::", port))
    }
    return Counter({flow: flows[flow] for flow in flows if flow.port in {link.port, *unused}})


def _errors(interface: dict[str, Any]) -> int:
    return sum(interface["stats64"][direction]["errors"] for direction in ("rx", "tx"))
