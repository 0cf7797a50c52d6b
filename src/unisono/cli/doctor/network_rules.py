"""Rules for faults that this host's own kernel reveals. They precede all conclusions about peers.

A set-up that is merely unusual, such as a rate limit or an asymmetric route, is a finding only if
the links that it affects show symptoms.
"""

import math
from collections.abc import Collection, Iterator
from typing import Final

from unisono._base.text import format_command
from unisono.cli.doctor.evidence import Evidence, Period
from unisono.cli.doctor.host_network import Extent, HostNetwork, LocalLink, Packet, Verdict
from unisono.cli.doctor.report import Cause, Finding, attempt
from unisono.engine.incidents import Kind

STRAY_PACKETS_MIN: Final = 2
LISTED_SOURCES_MAX: Final = 4
VLAN_TAG_BYTES: Final = 4
"""Many interfaces accept packets that exceed their MTU by this much."""
_SHAPERS: Final = ("netem", "tbf", "htb", "hfsc", "cake", "pfifo", "bfifo", "ingress", "clsact")
"""The queueing disciplines that an interface has only if an administrator has added them."""
_SHARES: Final = {
    Extent.ALL: "the",
    Extent.RANDOM: "a random share of the",
    Extent.SOME: "some, depending on their size or rate, of the",
}


def check_network(evidence: Evidence, network: HostNetwork) -> list[Finding]:
    """Return the faults of this host's links, and claim their symptoms."""
    evidence.notes += network.notes
    evidence.closed_ports = network.closed_ports
    findings: list[Finding] = []
    for link in network.links:
        with attempt(f"link {link.number}", evidence.notes):
            findings += _LinkRules(evidence, network, link).check()
    return findings or [*_check_sending(evidence, network), *_check_strays(evidence, network)]


class _LinkRules:
    def __init__(self, evidence: Evidence, network: HostNetwork, link: LocalLink) -> None:
        self._evidence = evidence
        self._network = network
        self._link = link
        self._host = f"this host, {evidence.name(evidence.me)},"
        self._troubled = {node for node in link.peers if evidence.has_symptoms(node, link.number)}
        self._suspect = {node for node in self._troubled if not evidence.is_lost_to_all(node)}
        """The peers whose symptoms may have their cause on this host."""
        self._down = {node for node in link.peers if not evidence.is_up(node, link.number)}

    def check(self) -> Iterator[Finding]:
        yield from self._check_interface()
        if self._link.has_carrier:
            yield from self._check_duplicates()
            yield from self._check_routes()
            yield from self._check_neighbours()
            yield from self._check_ports()
            yield from self._check_addresses()
            yield from self._check_mtu()
            yield from self._check_queues()
            yield from self._check_hardware()
            yield from self._check_firewall()

    def _finding(
        self, cause: Cause, peers: Collection[int], text: str, remedy: str, *nodes: int
    ) -> Finding:
        """Return a finding that explains the link to `peers`. It blames `nodes`, or this node."""
        return _explain(
            self._evidence, self._link.number, peers, Finding(text, remedy, cause, nodes)
        )

    def _check_interface(self) -> Iterator[Finding]:
        link = self._link
        subject = f"the address {link.address} of link {link.number}"
        if not link.interface:
            text = f"No interface of {self._host} has {subject}"
            remedy = "Restore the address (see `ip address`), or correct the nodelist"
            yield self._finding(Cause.INTERFACE_MISSING, link.peers, text, remedy)
        elif not link.has_carrier:
            command = format_command("ip link set", link.device, "up")
            state, remedy = "is set down", f"Run `{command}`"
            if "UP" in link.interface["flags"]:
                state, remedy = "has no carrier", "Check its cable and its switch port"
            text = f"Interface {link.device} of {self._host} with {subject}, {state}"
            yield self._finding(Cause.INTERFACE_DOWN, link.peers, text, remedy)

    def _check_duplicates(self) -> Iterator[Finding]:
        link, evidence = self._link, self._evidence
        remedy = "Remove the address from the host that should not have it"
        entries = [item for item in link.interface["addr_info"] if item["local"] == link.address]
        if (rivals := link.owners.get(link.address, set())) or entries[0].get("dadfailed"):
            text = f"The address {link.address} of {self._host} is also used by another host"
            text += f" ({', '.join(sorted(rivals))})" if rivals else ""
            yield self._finding(Cause.ADDRESS_CONFLICT, self._suspect, text, remedy)
        for node, address in link.peers.items():
            subject = f"the address {address} of {evidence.name(node)}"
            owners = sorted(link.owners.get(address, ()))
            if owners:
                evidence.live_hosts.add(node)
            if link.routes.get(node, {}).get("type") == "local":
                if owners or (node in self._suspect and len(evidence.rows) > 1):
                    text = f"An interface of {self._host} also has {subject}"
                    yield self._finding(Cause.ADDRESS_CONFLICT, [node], text, remedy)
            elif len(owners) > 1 and node in self._troubled:
                text = f"Several hosts answer for {subject}: {', '.join(owners)}"
                yield self._finding(Cause.ADDRESS_CONFLICT, [node], text, remedy, node)
            elif len(owners) > 1:
                evidence.notes.append(
                    f"{', '.join(owners)} all answer for {subject}, which is a duplicate unless "
                    "they are interfaces of that node"
                )

    def _check_routes(self) -> Iterator[Finding]:
        link = self._link
        problems: dict[str, list[int]] = {}
        for node, route in link.routes.items():
            if problem := self._describe_detour(node) if route else "has no usable route":
                problems.setdefault(problem, []).append(node)
        for problem, nodes in problems.items():
            text = f"On link {link.number}, {self._host} {problem} to {self._evidence.names(nodes)}"
            command = format_command("ip route get", link.peers[nodes[0]], "from", link.address)
            remedy = f"Check `{command}`, `ip rule` and the prefix length of {link.device}"
            yield self._finding(Cause.ROUTE, nodes, text, remedy)

    def _describe_detour(self, node: int) -> str:
        link, route = self._link, self._link.routes[node]
        if node not in self._suspect & self._down or route.get("type") == "local":
            return ""
        gateway = route.get("gateway")
        if link.is_on_subnet(link.peers[node]) and (gateway or route["dev"] != link.device):
            return (
                f"bypasses the network of {link.device} with a route via {gateway or route['dev']}"
            )
        for entry in link.neighbours:
            if entry["dst"] == gateway and "lladdr" not in entry:
                return f"gets no answer from the gateway {gateway} on its route"
        return ""

    def _check_neighbours(self) -> Iterator[Finding]:
        link = self._link
        if "NOARP" in link.interface["flags"] and self._suspect and any(link.owners.values()):
            text = f"ARP is switched off on interface {link.device} of {self._host[:-1]}"
            remedy = f"Run `{format_command('ip link set', link.device, 'arp', 'on')}`"
            yield self._finding(Cause.ROUTE, self._suspect, text, remedy)
        entries = {entry["dst"]: entry for entry in link.neighbours if "lladdr" in entry}
        for node in sorted(self._down):
            address = link.peers[node]
            if (entry := entries.get(address)) is None:
                continue
            owners, is_static = link.owners.get(address), "PERMANENT" in entry["state"]
            text = (
                f"{self._host} has a {'static' if is_static else 'cached'} neighbour (ARP) entry "
                f"that sends the packets for {self._evidence.name(node)} to {entry['lladdr']}"
            )
            if owners and entry["lladdr"] not in owners:
                text = f"On link {link.number}, {text}, but that node is at {min(owners)}"
                remedy = f"Run `{format_command('ip neighbour del', address, 'dev', link.device)}`"
                yield self._finding(Cause.ROUTE, [node], text, remedy)
            elif is_static and not owners and node in self._suspect:
                self._evidence.notes.append(f"{text}, which could not be verified")

    def _check_ports(self) -> Iterator[Finding]:
        """Report unreachable peers that send to a port on which nothing listens."""
        link, evidence = self._link, self._evidence
        ports = {
            node: flow.port
            for flow in link.flows
            for node in self._down
            if flow.source == link.peers[node] and flow.source_port == flow.port != link.port
        }
        if not ports:
            return
        text = (
            f"The port of link {link.number} differs: {self._host} uses {link.port}, but packets "
            f"from {evidence.names(ports)} arrive for port {min(ports.values())}"
        )
        blamed = list(ports)
        if self._down == link.peers.keys():
            blamed = [evidence.me] if len(ports) > 1 else [evidence.me, *ports]
        remedy = (
            "Set the same totem.interface.mcastport on all nodes, and restart those that change"
        )
        yield self._finding(Cause.CONFIG_MISMATCH, ports, text, remedy, *blamed)

    def _check_addresses(self) -> Iterator[Finding]:
        """Report a daemon at an unlisted address while exactly one listed address is unused."""
        link, evidence = self._link, self._evidence
        sources = {flow.source for flow in link.flows if flow.source_port == flow.port == link.port}
        sources -= {link.address, *link.peers.values()}
        vacant = [node for node in self._down if link.owners.get(link.peers[node]) == set()]
        if len(sources) == len(vacant) == 1:
            (node,), (source,) = vacant, sources
            text = (
                f"The nodelists seem to differ: {self._host} expects {evidence.name(node)} at "
                f"{link.peers[node]}, which no host has, and receives packets from {source} instead"
            )
            remedy = f"Compare ring{link.number}_addr, and what it resolves to, on both nodes"
            blamed = [node] if evidence.is_lost_to_all(node) else [evidence.me]
            if len(evidence.rows) < 2:  # there is no witness
                blamed = [node, evidence.me]
            yield self._finding(Cause.CONFIG_MISMATCH, [node], text, remedy, *blamed)

    def _check_mtu(self) -> Iterator[Finding]:
        """Report a small MTU before the first large message is lost to it."""
        link, mtu = self._link, self._link.interface["mtu"]
        cells = [cell for row in self._evidence.rows.values() for cell in row["links"]]
        sizes = [c["mtu"] for c in cells if c["link"] == link.number and c["state"] == "up"]
        is_used = all(route.get("dev") == link.device for route in link.routes.values())
        if is_used and max(sizes, default=0) > mtu + VLAN_TAG_BYTES:
            text = (
                f"Interface {link.device} of {self._host} has an MTU of {mtu}, but the nodes send "
                f"packets of up to {max(sizes)} bytes on link {link.number}"
            )
            remedy = "Set the same MTU on all interfaces of that network: `ip link`"
            yield self._finding(Cause.MTU, self._suspect, text, remedy)

    def _check_queues(self) -> Iterator[Finding]:
        link, evidence = self._link, self._evidence
        is_slow = evidence.recent(Kind.MISSED_MESSAGES, Kind.CLIENT_FLOOD)
        for queue in link.queues:
            kind, rate = queue["kind"], queue.get("options", {}).get("rate")
            if kind not in _SHAPERS:
                continue
            limit = f" at {rate * 8 / 1e6:g} Mbit/s" if isinstance(rate, int) else ""
            text = (
                f"of {self._host} is subject to traffic shaping ({kind}{limit}), which has "
                f"dropped {queue['drops']:,} packets and is holding {queue['qlen']}"
            )
            is_active = kind == "netem" or queue["drops"] or queue["qlen"]
            if is_active and (self._suspect or is_slow):
                command = format_command("tc -s qdisc show dev", link.device)
                remedy = f"Raise or remove the limit: `{command}`"
                text = f"Interface {link.device} {text}"
                yield self._finding(Cause.CONGESTION, self._suspect, text, remedy)
            elif is_active or limit:
                evidence.notes.append(f"interface {link.device} {text}")

    def _check_hardware(self) -> Iterator[Finding]:
        link, remedy = self._link, "Check its cable, its network card and its switch port"
        if link.new_errors and self._suspect:
            text = f"Interface {link.device} of {self._host} has just had {link.new_errors} errors"
            yield self._finding(Cause.LOSS, self._suspect, text, remedy)
        for port in self._network.interfaces:
            is_bonded = port.get("linkinfo", {}).get("info_slave_kind") == "bond"
            is_ours = is_bonded and port["master"] in (link.device, link.interface.get("link"))
            if is_ours and "LOWER_UP" not in port["flags"]:
                text = f"Interface {port['ifname']} of {self._host} in {port['master']}, is down"
                yield self._finding(Cause.INTERFACE_DOWN, (), text, remedy)

    def _check_firewall(self) -> Iterator[Finding]:
        for (drop, direction), nodes in self._find_drops().items():
            if drop.extent is Extent.UNKNOWN:
                if self._suspect & nodes:
                    self._evidence.notes.append(f"firewall {drop.rule} could not be checked")
                continue
            text = (
                f"firewall of {self._host} {drop.action}s {_SHARES[drop.extent]} packets "
                f"{direction} {self._evidence.names(nodes)} on link {self._link.number} "
                f"({drop.rule})"
            )
            affected = nodes & self._suspect
            if drop.extent is Extent.ALL:
                affected = nodes & (self._troubled | self._down)
            if (
                affected
                or drop.extent is Extent.RANDOM
                or self._evidence.recent(Kind.MISSED_MESSAGES)
            ):
                remedy = f"Allow UDP port {self._link.port}; `nft -a list ruleset` shows the rules"
                yield self._finding(Cause.FIREWALL, affected, f"The {text}", remedy)
            else:
                self._evidence.notes.append(f"the {text}, but the link still works")

    def _find_drops(self) -> dict[tuple[Verdict, str], set[int]]:
        link = self._link
        drops: dict[tuple[Verdict, str], set[int]] = {}
        for node, address in link.peers.items():
            device = link.routes.get(node, {}).get("dev", link.device)
            for direction, packet in (
                ("from", Packet(address, link.address, link.port, device, is_inbound=True)),
                ("to", Packet(link.address, address, link.port, device, is_inbound=False)),
            ):
                if drop := self._network.firewall.find_drop(packet):
                    drops.setdefault((drop, direction), set()).add(node)
        return drops


def _explain(
    evidence: Evidence, link: int | None, peers: Collection[int], finding: Finding
) -> Finding:
    """Claim the current symptoms of the link to `peers`, and date `finding` by them."""
    me = evidence.me
    finding = finding._replace(nodes=tuple(sorted(finding.nodes)) or (me,))
    if not peers:
        return finding
    starts = [episode.period.start for node in peers for episode in evidence.symptoms(node, link)]
    period = Period(min(starts, default=evidence.now), math.inf)
    pairs = {frozenset((me, node)) for node in peers}
    evidence.claim(set(finding.nodes) - {me}, period, link, pairs)
    evidence.account_for(peers, link)
    return finding._replace(start=period.start)


def _check_sending(evidence: Evidence, network: HostNetwork) -> Iterator[Finding]:
    """Report that the kernel refuses packets, which shows even if its rules cannot be read."""
    now, before = evidence.transport, network.earlier or evidence.transport
    peers = [node for node in evidence.nodes if evidence.symptoms(node, None)]
    peers = [node for node in peers if not evidence.is_lost_to_all(node)]
    if peers and (count := now.get("send_errors", 0) - before.get("send_errors", 0)) > 0:
        text = (
            f"The kernel of this host, {evidence.name(evidence.me)}, has just refused to send "
            f"{count} packets, as it does for a firewall rule or a missing route"
        )
        remedy = f"Check `nft list ruleset`, and the reason in {evidence.commands.log}"
        yield _explain(evidence, None, peers, Finding(text, remedy))


def _check_strays(evidence: Evidence, network: HostNetwork) -> Iterator[Finding]:
    """Report packets that keep arriving from addresses which are not in the nodelist."""
    now, before = evidence.transport, network.earlier or evidence.transport
    if (count := now.get("unlisted", 0) - before.get("unlisted", 0)) < STRAY_PACKETS_MIN:
        return
    sources = {
        flow.source
        for link in network.links
        for flow in link.flows
        if flow.port == link.port and flow.source not in (link.address, *link.peers.values())
    } or {item["source"] for item in now.get("complaints", ()) if item["node"] is None}
    origin = ", ".join(sorted(sources)[:LISTED_SOURCES_MAX]) or "a host"
    yield Finding(
        f"The daemon has just received {count:,} packets from {origin}, which this node's "
        "nodelist does not contain",
        "If that is a node of this cluster, compare the nodelists and look for address "
        "translation. Otherwise stop the sender, or block it in the firewall",
        Cause.FOREIGN_TRAFFIC,
    )
