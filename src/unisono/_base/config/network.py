"""Network: which transport the ring uses, and its addresses and port.

Corosync:    corosync exec/totemconfig.c, get_interface_params, get_cluster_mcast_addr,
             totem_config_validate.
Invariants:  nothing is silently unauthenticated: what a transport lacks is warned of, and crypto
             that it cannot do is refused.
"""

import ipaddress
from typing import Final

from unisono._base.config.grammar import shown
from unisono._base.config.hosts import Resolver, numeric, resolve_address
from unisono._base.config.key_map import Block, KeyMap
from unisono._base.config.links import check_interfaces, link_settings
from unisono._base.config.local import ip_version_of
from unisono._base.config.nodes import NodeList
from unisono._base.config.security import (
    check_cluster_name,
    check_crypto,
    check_knet_crypto,
    cipher_of,
    knet_crypto,
    refuse_crypto,
    secret_of,
    warn_about_knet,
)
from unisono._base.config.settings import (
    KNET,
    UDP,
    UST,
    KnetSettings,
    SecureSettings,
    TransportSettings,
)
from unisono._base.config.timers import token_ms
from unisono._base.config.transport_choice import TransportChoice
from unisono._base.wire.compression import MODELS, missing_package

_BROADCAST: Final = "255.255.255.255"
_CLUSTER_ID_MASK: Final = 0xFFFF
_UDP_PORT_MIN: Final = 2
"""udp sends from the port below."""
_MTU_MIN: Final = 1280
_MTU_MAX: Final = 65_535
"""knet_mtu: what every IPv6 path carries (RFC 8200), and the largest IPv4 packet."""


def check_transport(keys: KeyMap, kind: str) -> None:
    """Refuse what the transport cannot do, and say what it does not protect."""
    totem = keys.section("totem")
    if "transport" in totem.refused:
        return
    if kind == UST:
        check_crypto(totem)
        check_cluster_name(totem)
        if totem.has("netmtu"):
            reason = f"is ignored by transport {UST}, which finds out what each link carries"
            totem.warning("netmtu", reason)
        return
    port = keys.link(0).number("mcastport")
    if kind == KNET:
        check_knet_crypto(totem)
        _check_compression(totem)
        warn_about_knet(totem, knet_crypto(totem), port)
        return
    totem.warning(
        "transport",
        f"{kind} has no authentication: any host that can reach port {port} can inject messages",
    )
    refuse_crypto(totem, kind)


def _check_compression(totem: Block) -> None:
    """Who cannot compress like the others cannot read what they send either."""
    model, level = totem.text("knet_compression_model"), totem.number("knet_compression_level")
    if model == "none":
        return
    levels = MODELS.get(model)
    if levels is None:
        allowed = ", ".join(("none", *MODELS))
        reason = f"found {model}, which Unisono cannot read; allowed on all nodes: {allowed}"
        totem.error("knet_compression_model", reason)
    elif package := missing_package(model):
        reason = f"found {model}, which needs the Python package {package}; install it"
        totem.error("knet_compression_model", reason)
    elif level not in levels:
        allowed = f"allowed with {model}: {levels[0]}..{levels[-1]}"
        totem.error("knet_compression_level", f"found {level}; {allowed}")


def linked_settings(
    keys: KeyMap, choice: TransportChoice, found: NodeList | None, key_file: str
) -> TransportSettings:
    """Settings of ust or knet; `key_file` is the cluster key's file when totem.key is not it."""
    totem, kind = keys.section("totem"), choice.kind
    addresses = found.local.addresses if found else ()
    if found:
        used = {link for node in found.nodes for link in _links(node.addresses)}
        check_interfaces(keys, kind, used)
    links = link_settings(keys, _links(addresses), token_ms(keys), kind)
    mtu = totem.number("knet_mtu")
    if mtu and not _MTU_MIN <= mtu <= _MTU_MAX:
        allowed = f"0 or {_MTU_MIN}..{_MTU_MAX} bytes"
        totem.error("knet_mtu", f"found {mtu}; allowed with transport {kind}: {allowed}")
    secure, knet = None, None
    common = {"key_file": key_file, "key": secret_of(totem), "links": links}
    if kind == UST:
        private = found.private_key_file if found else ""
        secure = keys.settings(
            SecureSettings, cipher=cipher_of(totem), private_key_file=private, **common
        )
    else:
        crypto = knet_crypto(totem)._asdict()
        knet = keys.settings(KnetSettings, secret=b"", **crypto, **common)
    return TransportSettings(
        kind=kind,
        bind_address=addresses[links[0].number] if links else "",
        port=links[0].port if links else 0,
        block_unlisted_ips=totem.switch("block_unlisted_ips"),
        secure=secure,
        knet=knet,
        reason=choice.reason,
    )


def _links(addresses: tuple[str, ...]) -> list[int]:
    return [link for link, address in enumerate(addresses) if address]


def transport_settings(
    keys: KeyMap, choice: TransportChoice, bind_address: str, resolver: Resolver
) -> TransportSettings:
    """Settings of link 0; `bind_address` is the local node's, empty while it is unknown."""
    kind = choice.kind
    check_interfaces(keys, kind, {0})
    link = keys.link(0)
    broadcast = link.switch("broadcast") and kind == UDP
    multicast = ""
    if broadcast:
        multicast = _BROADCAST
        if ":" in bind_address:
            reason = f"found yes; allowed: no, because {bind_address} is an IPv6 address"
            link.error("broadcast", reason)
    elif kind == UDP and bind_address:
        multicast = _multicast_address(keys, link, bind_address, resolver)
    port = link.number("mcastport")
    if kind == UDP and port < _UDP_PORT_MIN:
        allowed = f"{_UDP_PORT_MIN}..65535 (it sends from the one below)"
        link.error("mcastport", f"found {port}; allowed with udp: {allowed}")
    return keys.settings(
        TransportSettings,
        link,
        kind=kind,
        bind_address=bind_address,
        multicast_address=multicast,
        broadcast=broadcast,
        reason=choice.reason,
    )


def _multicast_address(keys: KeyMap, link: Block, bind_address: str, resolver: Resolver) -> str:
    """`mcastaddr`, else an address made from `cluster_name`, in the family of `bind_address`."""
    bound = ipaddress.ip_address(bind_address)
    if not link.has("mcastaddr"):
        totem = keys.section("totem")
        if "cluster_name" in totem.given:
            return cluster_address(totem.text("cluster_name"), bound.version)
        reason = "not set, and no totem.cluster_name to make it from; allowed with udp: one of them"
        keys.report.error(None, "totem.interface.mcastaddr", reason)
        return ""
    text, ip_version = link.text("mcastaddr"), ip_version_of(keys, UDP)
    found = resolve_address(text, ip_version, resolver)
    address = numeric(found) if found else None
    if address is None or not address.is_multicast or address.version != bound.version:
        link.error(
            "mcastaddr",
            f"found {shown(text)}; allowed: an IPv{bound.version} multicast address "
            f"(this node is {bind_address}) under ip_version {ip_version}",
        )
        return ""
    return str(address)


def cluster_address(cluster_name: str, version: int) -> str:
    """Multicast address that Corosync makes from a cluster's name, for IP `version` 4 or 6."""
    value = 0
    for byte in cluster_name.encode("utf-8", "surrogateescape"):
        signed = byte - 0x100 if byte >= 0x80 else byte  # a C char on x86
        value = (value * 2 + signed) & _CLUSTER_ID_MASK
    if version == 4:
        return f"239.192.{value >> 8}.{value % 255}"  # 255, not 256: the original's own choice
    return str(ipaddress.IPv6Address(f"ff15::{value:x}"))
