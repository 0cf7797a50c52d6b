"""Adds a second, IPv6 link to a lab, and provides a packet filter that cuts the first.

Call `add_second_link` before starting the daemons. `host.filter(CUT)` cuts link 0, and
`host.filter()` restores it.
"""

from typing import Final

from tests.rigs.namespaces.conf import CONF_PATH
from tests.rigs.namespaces.network import Network
from tests.rigs.namespaces.ring import MakeLab, RingLab
from tests.rigs.namespaces.secure import OURS, install_key

CUT: Final = """table inet cut {
  chain input { type filter hook input priority 0; meta nfproto ipv4 udp dport 5405 drop; }
  chain output { type filter hook output priority 0; meta nfproto ipv4 udp dport 5405 drop; }
}
"""


def with_second_link(lab: RingLab, text: str) -> str:
    """Return the configuration with each node's IPv6 address added as link 1."""
    for other in lab.nodes:
        ipv4, ipv6 = Network.addresses(other)
        text = text.replace(
            f"ring0_addr: {ipv4}\n", f"ring0_addr: {ipv4}\n    ring1_addr: {ipv6}\n"
        )
    return text


def add_second_link(lab: RingLab, mode: str) -> None:
    """Add an IPv6 link 1 to every host's configuration."""
    for n in lab.nodes:
        file = lab.network.host(n).path(CONF_PATH)
        text = file.read_text().replace("ip_version: ipv4", f"link_mode: {mode}")
        file.write_text(with_second_link(lab, text))


def form_with_all_links(make_lab: MakeLab, kinds: str, transport: str) -> RingLab:
    """Form a ring over two links, or over one if the transport supports no more."""
    has_heartbeats = transport in ("ust", "knet")
    # A busy machine must not take a link down.
    timeouts = {"token": 3000, "interface": {"knet_ping_interval": 200, "knet_ping_timeout": 2000}}
    lab = make_lab(kinds, transport, totem={**OURS, **timeouts} if has_heartbeats else {})
    if has_heartbeats:
        add_second_link(lab, "passive")
        for n in lab.nodes:
            install_key(lab, n)
    lab.form()

    def is_connected() -> bool:
        return "disconnected" not in lab.run(1, "corosync-cfgtool", "-s").stdout

    lab.wait("all links to be up", is_connected)
    return lab
