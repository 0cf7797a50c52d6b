"""Validation of the transport, its addresses and its port.

An unauthenticated transport always produces a warning, and crypto options that a transport does not
support are errors. Compare get_interface_params, get_cluster_mcast_addr and totem_config_validate
in Corosync's exec/totemconfig.c.
"""

import ipaddress
from typing import Final

from unisono._base.config.grammar import printable
from unisono.engine.config.hosts import Resolver, parse_address, resolve_address
from unisono.engine.config.key_map import Block, KeyMap
from unisono.engine.config.links import (
    TransportChoice,
    check_interfaces,
    check_priorities,
    link_settings,
)
from unisono.engine.config.nodes import NodeList, effective_ip_version
from unisono.engine.config.security import (
    check_cluster_name,
    check_knet_crypto,
    check_ust_crypto,
    inline_key,
    knet_crypto,
    reject_crypto,
    ust_cipher,
    warn_about_knet,
)
from unisono.engine.config.settings import (
    KNET,
    UDP,
    UST,
    KnetSettings,
    SecureSettings,
    TransportSettings,
)
from unisono.engine.config.timers import token_ms
from unisono.engine.wire.compression import MODELS, check_installed

_BROADCAST: Final = "255.255.255.255"
_CLUSTER_ID_MASK: Final = 0xFFFF
_UDP_PORT_MIN: Final = 2
"""The lowest port for udp, which sends from `mcastport` - 1."""
_MTU_MIN: Final = 560
_MTU_MAX: Final = 65_535
"""The bounds of `knet_mtu`: a 512-byte UDP payload over IPv6, and the largest IPv4 packet."""


def check_transport(keys: KeyMap, kind: str) -> None:
    """Reject options that the transport does not support, and warn if it is insecure."""
    totem = keys.section("totem")
    if "transport" in totem.invalid:
        return
    if kind == UST:
        check_ust_crypto(totem)
        check_cluster_name(totem)
        if totem.has("netmtu"):
            reason = f"ignored by transport {UST}, which discovers the MTU of each link"
            totem.warning("netmtu", reason)
        return
    if totem.explicit_text("knet_compression_model") == "none":
        reason = "Corosync does not start with the value none; remove the line, to the same effect"
        totem.warning("knet_compression_model", reason)
    port = keys.link(0).number("mcastport")
    if kind == KNET:
        check_knet_crypto(totem)
        _check_compression(keys)
        warn_about_knet(totem, knet_crypto(totem), port)
        return
    totem.warning(
        "transport",
        f"{kind} has no authentication: any host that can reach port {port} can inject messages",
    )
    reject_crypto(totem, kind)


def _check_compression(keys: KeyMap) -> None:
    """Check that the compression model is available, since it is also needed for receiving."""
    totem = keys.section("totem")
    model, level = totem.text("knet_compression_model"), totem.number("knet_compression_level")
    if model == "none":
        return
    levels = MODELS.get(model)
    if levels is None:
        allowed = ", ".join(("none", *MODELS))
        reason = f"{model} is not supported; use one of these on all nodes: {allowed}"
        totem.error("knet_compression_model", reason)
    elif remedy := check_installed(model):
        totem.error("knet_compression_model", f"for {model}, {remedy}")
    elif level not in levels:
        allowed = f"allowed with {model}: {levels[0]}..{levels[-1]}"
        keys.tolerate(totem, "knet_compression_level", f"found {level}; {allowed}")


def linked_settings(
    keys: KeyMap,
    choice: TransportChoice,
    node_list: NodeList | None,
    key_file: str,
    *,
    as_corosync: bool,
) -> TransportSettings:
    """Return the settings of ust or knet. `key_file` is used unless `totem.key` holds the key."""
    totem, kind = keys.section("totem"), choice.kind
    addresses = node_list.local.addresses if node_list else ()
    numbers = node_list.local.links if node_list else []
    if node_list:
        used = {link for node in node_list.nodes for link in node.links}
        check_interfaces(keys, kind, used)
        check_priorities(keys, used)
    links = link_settings(keys, numbers, token_ms(keys), kind)
    mtu = totem.number("knet_mtu")
    if mtu and not _MTU_MIN <= mtu <= _MTU_MAX:
        clamped = min(max(mtu, _MTU_MIN), _MTU_MAX)
        totem.warning("knet_mtu", f"{mtu} is outside {_MTU_MIN}..{_MTU_MAX} bytes; using {clamped}")
    secure, knet = None, None
    needs_key = kind == UST or knet_crypto(totem).hash != "none"
    key = inline_key(totem, is_used=needs_key)
    common = {"key_file": key_file, "key": key, "allows_readers": as_corosync, "links": links}
    if kind == UST:
        private_key_file = node_list.private_key_file if node_list else ""
        secure = keys.settings(
            SecureSettings, cipher=ust_cipher(totem), private_key_file=private_key_file, **common
        )
    else:
        crypto = knet_crypto(totem)._asdict()
        knet = keys.settings(KnetSettings, secret=b"", **crypto, **common)
    return TransportSettings(
        kind=kind,
        bind_address=next(filter(None, addresses), ""),
        port=links[0].port if links else 0,
        block_unlisted_ips=totem.is_enabled("block_unlisted_ips"),
        dscp=totem.number("ip_dscp"),
        secure=secure,
        knet=knet,
        reason=choice.reason,
    )


def transport_settings(
    keys: KeyMap, choice: TransportChoice, bind_address: str, resolver: Resolver
) -> TransportSettings:
    """Return the settings of udp or udpu. `bind_address` is "" if the local node is unknown."""
    kind = choice.kind
    check_interfaces(keys, kind, {0})
    link = keys.link(0)
    broadcast = link.is_enabled("broadcast") and kind == UDP
    multicast = ""
    if broadcast:
        multicast = _BROADCAST
        if ":" in bind_address:
            reason = f"broadcast requires IPv4, but the local address is {bind_address}"
            link.error("broadcast", reason)
    elif kind == UDP and bind_address:
        multicast = _multicast_address(keys, link, bind_address, resolver)
    port = link.number("mcastport")
    if kind == UDP and port < _UDP_PORT_MIN:
        allowed = f"{_UDP_PORT_MIN}..65535 (packets are sent from mcastport - 1)"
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
    """Return `mcastaddr`, or derive it from `cluster_name`, in the family of `bind_address`."""
    bound = ipaddress.ip_address(bind_address)
    if not link.has("mcastaddr"):
        totem = keys.section("totem")
        if "cluster_name" in totem.explicit:
            return cluster_address(totem.text("cluster_name"), bound.version)
        reason = "required with transport udp unless totem.cluster_name is set"
        keys.report.error(None, "totem.interface.mcastaddr", reason)
        return ""
    text, ip_version = link.text("mcastaddr"), effective_ip_version(keys, UDP)
    resolved = resolve_address(text, ip_version, resolver)
    address = parse_address(resolved) if resolved else None
    if address is None or not address.is_multicast or address.version != bound.version:
        link.error(
            "mcastaddr",
            f"found {printable(text)}; allowed: an IPv{bound.version} multicast address (local "
            f"address {bind_address}, ip_version {ip_version})",
        )
        return ""
    return str(address)


def cluster_address(cluster_name: str, version: int) -> str:
    """Derive an IPv4 or IPv6 multicast address from the cluster name, as Corosync does."""
    value = 0
    for byte in cluster_name.encode("utf-8", "surrogateescape"):
        signed = byte - 0x100 if byte >= 0x80 else byte  # char is signed on x86
        value = (value * 2 + signed) & _CLUSTER_ID_MASK
    if version == 4:
        return f"239.192.{value >> 8}.{value % 255}"  # Corosync uses 255, not 256
    return str(ipaddress.IPv6Address(f"ff15::{value:x}"))
