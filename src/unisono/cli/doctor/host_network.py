"""Collecting what this host's kernel knows about the paths to the other nodes.

`inspect_network` reads the interfaces, routes, queues and firewall, and adds brief probes, none of
which changes the state of another host. `network_rules` draws the conclusions from the resulting
`HostNetwork`.
"""

from __future__ import annotations

import ipaddress
import operator
import select
import socket
import struct
import time
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from enum import IntEnum
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from unisono._os.linux.interfaces import is_port_taken
from unisono.cli.doctor.report import ToolError, attempt, query
from unisono.engine.incidents import Kind
from unisono.engine.node_setup import network_namespace

if TYPE_CHECKING:
    from unisono.engine.status import Status, TransportStatus

SAMPLE_SECONDS: Final = 0.5
FAULT_SAMPLE_SECONDS: Final = 3.0
"""How long traffic is observed if something is amiss, so that it includes a few heartbeats."""
REPLY_SECONDS: Final = 0.3
PORT_PROBE_SECONDS: Final = 0.01
PORT_PROBES_MAX: Final = 200
PACKETS_MAX: Final = 20_000
"""The number of packets after which an observation ends early."""
_IP_KERNEL_ERROR: Final = 2
"""The exit status of ip(8) if the kernel has refused the request."""
_ETH_P_ARP: Final = 0x0806
_ARP: Final = struct.Struct("!HHBBH6s4s6s4s")
_ARP_IPV4_OVER_ETHERNET: Final = (1, 0x0800, 6, 4)
_ARP_REQUEST, _ARP_REPLY = 1, 2
_PORTS: Final = struct.Struct("!HH")
_HEADER_BYTES_MAX: Final = 64
_INBOUND_HOOKS: Final = ("ingress", "prerouting", "input")
_OUTBOUND_HOOKS: Final = ("output", "postrouting", "egress")
_VERDICTS: Final = ("accept", "drop", "reject", "jump", "goto", "return")
_ORDERINGS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}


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
    peers = status.get("daemon", {}).get("transport", {}).get("peers", ())
    exited -= {peer["node"] for peer in peers if any(link["up"] for link in peer["links"])}
    with ThreadPoolExecutor() as pool:
        results = [
            (node, pool.submit(is_port_closed, address, link.port))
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
        link.owners = _probe_owners(link, network)
    with attempt("the sources of incoming packets", notes):
        link.flows = _sample_flows(link, deadline - time.monotonic())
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


def _probe_owners(link: LocalLink, network: HostNetwork) -> dict[str, set[str]]:
    if ":" in link.address or link.interface["link_type"] != "ether":
        return {}  # for IPv6, the kernel detects duplicates itself
    addresses = [link.address, *filter(link.is_on_subnet, link.peers.values())]
    ours = {interface.get("address") for interface in network.interfaces}
    owners = find_owners(link.device, addresses)
    claims = Counter(owner for found in owners.values() for owner in found)
    # A proxy, such as a cloud's virtual switch, answers for every address.
    if len(addresses) < 2 or len(addresses) in claims.values():
        return {}
    return {address: found - ours for address, found in owners.items()}


def _sample_flows(link: LocalLink, seconds: float) -> Counter[Flow]:
    address = ipaddress.ip_address(link.address)
    zone = f"%{link.device}" if address.version == 6 and address.is_link_local else ""
    flows = count_flows(link.address + zone, seconds)
    ports = {flow.port for flow in flows if flow.port == flow.source_port}
    unused = {
        port
        for port in ports
        if not (is_port_taken(link.address, port) or is_port_taken("::", port))
    }
    return Counter({flow: flows[flow] for flow in flows if flow.port in {link.port, *unused}})


def _errors(interface: dict[str, Any]) -> int:
    return sum(interface["stats64"][direction]["errors"] for direction in ("rx", "tx"))


# -- raw sockets -----------------------------------------------------------------------------------


class Flow(NamedTuple):
    """The origin of UDP packets, and the local port that they were sent to."""

    source: str
    source_port: int
    port: int


def find_owners(interface: str, addresses: Collection[str]) -> dict[str, set[str]]:
    """Return the hardware addresses that claim each IPv4 address. This needs CAP_NET_RAW.

    The requests are the ARP probes of RFC 5227, which leave all neighbour caches unchanged.
    """
    owners: dict[str, set[str]] = {address: set() for address in addresses}
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as probe:
        probe.bind((interface, _ETH_P_ARP))
        header = *_ARP_IPV4_OVER_ETHERNET, _ARP_REQUEST, probe.getsockname()[4]
        for address in addresses:
            request = _ARP.pack(*header, bytes(4), bytes(6), socket.inet_aton(address))
            probe.sendto(request, (interface, _ETH_P_ARP, 0, 0, b"\xff" * 6))
        for packet, _ in _receive(probe, REPLY_SECONDS):
            with suppress(struct.error, KeyError):
                operation, hardware, sender = _ARP.unpack_from(packet)[4:7]
                if operation == _ARP_REPLY:
                    owners[socket.inet_ntoa(sender)].add(hardware.hex(":"))
    return owners


def count_flows(address: str, seconds: float) -> Counter[Flow]:
    """Count the UDP packets that arrive for a local address. This needs CAP_NET_RAW."""
    family, _, _, _, local = socket.getaddrinfo(address, 0, flags=socket.AI_NUMERICHOST)[0]
    flows: Counter[Flow] = Counter()
    with socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_UDP) as listener:
        listener.bind(local)
        for packet, source in _receive(listener, seconds):
            offset = 4 * (packet[0] & 0xF) if family == socket.AF_INET else 0
            with suppress(struct.error):
                flows[Flow(source, *_PORTS.unpack_from(packet, offset))] += 1
    return flows


def is_port_closed(address: str, port: int) -> bool:
    """Return True if an empty datagram, which unisonod ignores, is refused.

    Linux sends each host one ICMP error a second (icmp_ratelimit in ip-sysctl.rst), and the
    daemon's pings compete for it, so a single probe would usually get no answer.
    """
    family, _, _, _, target = socket.getaddrinfo(address, port, flags=socket.AI_NUMERICHOST)[0]
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.settimeout(PORT_PROBE_SECONDS)
        try:
            probe.connect(target)
            for _ in range(PORT_PROBES_MAX):
                probe.send(b"")
                with suppress(TimeoutError):
                    probe.recv(1)
        except OSError as error:
            return isinstance(error, ConnectionRefusedError)
    return False


def _receive(source: socket.socket, seconds: float) -> Iterator[tuple[bytes, str]]:
    deadline = time.monotonic() + seconds
    for _ in range(PACKETS_MAX):
        if not select.select([source], [], [], max(0, deadline - time.monotonic()))[0]:
            return
        packet, sender = source.recvfrom(_HEADER_BYTES_MAX)
        yield packet, sender[0]


# -- nftables --------------------------------------------------------------------------------------


class Extent(IntEnum):
    """Which packets of a flow a condition holds for. That of several is their minimum."""

    NONE = 0
    UNKNOWN = 1
    SOME = 2
    """It depends on their size or rate."""
    RANDOM = 3
    ALL = 4


class Packet(NamedTuple):
    """A UDP packet between two daemons, which use the same port."""

    source: str
    destination: str
    port: int
    interface: str
    is_inbound: bool

    @property
    def family(self) -> str:
        """The name of its network protocol in nftables."""
        return "ip6" if ":" in self.source else "ip"

    def fields(self) -> dict[str, Any]:
        """Return the values of the expressions that are known."""
        side = "i" if self.is_inbound else "o"
        return {
            f"{self.family} saddr": ipaddress.ip_address(self.source),
            f"{self.family} daddr": ipaddress.ip_address(self.destination),
            **dict.fromkeys(("ip protocol", "ip6 nexthdr", "meta l4proto"), "udp"),
            **dict.fromkeys(("udp sport", "udp dport", "th sport", "th dport"), self.port),
            **dict.fromkeys((f"meta {side}if", f"meta {side}ifname"), self.interface),
            "meta nfproto": "ipv6" if self.family == "ip6" else "ipv4",
            "meta protocol": self.family,
            "ct state": "established",  # both ends send, so each packet answers another
        }


class Verdict(NamedTuple):
    """What happens to how many of the packets, and which rule says so."""

    action: str
    extent: Extent
    rule: str


class Firewall:
    """The rule set that `nft -j list ruleset` prints, in the format of libnftables-json(5).

    It finds the rule that drops a packet. The kernel has no dry run, and tracing would change the
    rule set. This evaluation knows only common matches, and gives up on a chain if a rule that it
    does not understand might accept the packet.
    """

    def __init__(self, items: Sequence[Mapping[str, Any]] = ()) -> None:
        self._chains = [item["chain"] for item in items if "chain" in item]
        sets = [item["set"] for item in items if "set" in item]
        self._sets = {(_table(item), f"@{item['name']}"): item.get("elem", []) for item in sets}
        self._rules: dict[tuple[str, str], list[Any]] = {}
        for rule in (item["rule"] for item in items if "rule" in item):
            self._rules.setdefault((_table(rule), rule["chain"]), []).append(rule)

    def find_drop(self, packet: Packet) -> Verdict | None:
        """Return the verdict that drops most of such packets, or None if they all pass."""
        drops = [
            drop
            for chain in self._chains
            if chain.get("hook") in (_INBOUND_HOOKS if packet.is_inbound else _OUTBOUND_HOOKS)
            and chain["type"] == "filter"
            and chain["family"] in (packet.family, "inet", "netdev")
            and _contains(chain.get("dev", "*"), packet.interface)
            for drop in self._drops(chain, packet)
        ]
        return max(drops, key=lambda drop: drop.extent, default=None)

    def _drops(self, chain: Mapping[str, Any], packet: Packet) -> Iterator[Verdict]:
        table, name = _table(chain), chain["name"]
        policy = Verdict(chain["policy"], Extent.ALL, f"the policy of chain {table} {name}")
        for verdict in (*self._walk(table, name, packet), policy):
            if verdict.action != "accept":
                yield verdict
            elif verdict.extent is not Extent.ALL:
                yield verdict._replace(extent=Extent.UNKNOWN)
            if verdict.action == "accept" or verdict.extent is Extent.ALL:
                return

    def _walk(self, table: str, chain: str, packet: Packet) -> Iterator[Verdict]:
        """Yield the verdicts that may apply, in order. The kernel refuses loops of chains."""
        for rule in self._rules.get((table, chain), ()):
            extent, action, target = self._evaluate(rule, packet)
            place = f"rule {rule['handle']} of chain {table} {chain}"
            if extent is Extent.NONE or not action:
                continue
            if action in ("jump", "goto"):
                for verdict in self._walk(table, target["target"], packet):
                    yield verdict._replace(extent=min(extent, verdict.extent))
            elif action != "return":
                yield Verdict(action, extent, place)
            if action in ("goto", "return"):
                if extent is not Extent.ALL:
                    yield Verdict("accept", Extent.UNKNOWN, place)
                return

    def _evaluate(self, rule: Mapping[str, Any], packet: Packet) -> tuple[Extent, str, Any]:
        extent = Extent.ALL
        for statement in rule["expr"]:
            ((name, body),) = statement.items()
            if name in _VERDICTS:
                return extent, name, body
            if name == "match":
                extent = min(extent, self._match(_table(rule), body, packet))
            elif name in ("limit", "quota"):
                extent = min(extent, Extent.SOME)
            elif name in ("vmap", "queue"):
                return min(extent, Extent.UNKNOWN), "accept", None
            elif name not in ("counter", "log"):
                extent = min(extent, Extent.UNKNOWN)
        return extent, "", None

    def _match(self, table: str, match: Mapping[str, Any], packet: Packet) -> Extent:
        ((kind, left),) = match["left"].items()
        if kind == "numgen":
            return Extent.RANDOM
        if kind not in ("payload", "meta", "ct"):
            return Extent.UNKNOWN
        layer, field = left.get("protocol", kind), left.get("field", left.get("key"))
        if layer not in (kind, packet.family, "udp", "th", "ether", "vlan"):
            return Extent.NONE
        if field == "length":
            return Extent.SOME
        value, right = packet.fields().get(f"{layer} {field}"), match["right"]
        if isinstance(right, str) and right.startswith("@"):
            right = self._sets.get((table, right))
        if value is None or right is None:
            return Extent.UNKNOWN
        if ordering := _ORDERINGS.get(match["op"]):
            holds = ordering(value, _like(value, right))
        else:
            holds = _contains(right, value) != (match["op"] == "!=")
        return Extent.ALL if holds else Extent.NONE


def _table(item: Mapping[str, Any]) -> str:
    return f"{item['family']} {item['table']}"


def _like(value: Any, literal: object) -> Any:
    return type(value)(literal)


def _contains(pattern: Any, value: Any) -> bool:
    match pattern:
        case {"set": inner} | {"elem": {"val": inner}}:
            return _contains(inner, value)
        case list():
            return any(_contains(item, value) for item in pattern)
        case {"prefix": {"addr": address, "len": length}}:
            return value in ipaddress.ip_network((address, length), strict=False)
        case {"range": [low, high]}:
            return bool(_like(value, low) <= value <= _like(value, high))
        case 17 if value == "udp":  # without /etc/protocols, nft prints numbers
            return True
        case _:
            return fnmatchcase(str(value), str(pattern))


# -- the observations ------------------------------------------------------------------------------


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
    flows: Counter[Flow] = field(default_factory=Counter)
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
