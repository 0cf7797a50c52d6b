"""Blocking queries about the nodes and security of the ring.

They work with both unisonod and Corosync, and raise `ClusterError` if the daemon is unavailable.
The `nodelist.node.N` and `totem` keys are described in cmap_keys(7) and corosync.conf(5).
"""

import time
from typing import Any, Final

from unisono._base.ids import default_host_name
from unisono.ais.wire.clm import UNKNOWN_TIME, ClusterNode
from unisono.engine.client.cmap_client import CmapClient

NODELIST: Final = "nodelist.node."


def boot_time() -> int:
    """Return the host's boot time, in nanoseconds since the epoch."""
    return time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME)


def read_nodes(instance: str | None) -> dict[int, ClusterNode]:
    """Return the configured nodes, by node ID."""
    by_position: dict[str, dict[str, Any]] = {}
    with CmapClient(instance) as keys:
        for key, value in keys.items(NODELIST):
            position, _, name = key.removeprefix(NODELIST).partition(".")
            by_position.setdefault(position, {})[name] = value.content
    nodes = {}
    for attributes in by_position.values():
        ident = int(attributes.get("nodeid", 0))
        addresses = [attributes[name] for name in sorted(attributes) if name.startswith("ring")]
        name = str(attributes.get("name") or default_host_name(ident))
        texts = tuple(str(address).encode(errors="surrogateescape") for address in addresses)
        nodes[ident] = ClusterNode(
            ident, name.encode(errors="surrogateescape"), texts, False, UNKNOWN_TIME, 0
        )
    return nodes


def is_unisonod(instance: str | None) -> bool:
    """Return True if the ring daemon reports the transport that only unisonod has."""
    with CmapClient(instance) as keys:
        return keys.text("totem.transport") == "ust"


def has_quorum_provider(instance: str | None) -> bool:
    """Return True if the ring is configured with a quorum provider."""
    with CmapClient(instance) as keys:
        return bool(keys.text("quorum.provider"))


def find_insecurity(instance: str | None, status: dict[str, Any] | None) -> str:
    """Return the reason why a node could be impersonated, or an empty string.

    `status` is the status of unisonod, or None if the connection uses libqb. That does not imply
    Corosync, so the transport is then read from CMAP.
    """
    if status is not None:
        transport = status.get("daemon", {}).get("transport", {})
        kind, crypto = transport.get("kind"), transport.get("crypto", "none")
        if kind == "knet":
            return "" if crypto != "none" else "knet is used without crypto_hash"
        return "" if kind == "ust" else f"transport {kind} is unauthenticated"
    with CmapClient(instance) as keys:
        if (kind := keys.text("totem.transport")) == "ust":
            return ""
        if kind in ("udp", "udpu"):
            return f"transport {kind} is unauthenticated"
        if crypto_hash := keys.text("totem.crypto_hash"):  # it overrides secauth
            return "totem.crypto_hash is none" if crypto_hash == "none" else ""
        if keys.text("totem.secauth") in ("on", "yes"):
            return ""
    return "neither totem.crypto_hash nor totem.secauth is set"
