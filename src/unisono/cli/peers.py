"""Formatting of the transport section of `unisono status`: links, keys and rejected packets.

Keys appear only as fingerprints.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from unisono.cli.health import Names
    from unisono.engine.status import LinkStatus, PeerStatus, RejectionStatus, TransportStatus

SECURE: Final = "ust"
KNET: Final = "knet"
_EXPLICIT_REASON: Final = "totem.transport"
_UNAUTHENTICATED: Final = {
    "udp": "udp multicast, unauthenticated (Corosync-compatible)",
    "udpu": "udp unicast, unauthenticated (Corosync-compatible)",
}


def describe_transport(transport: TransportStatus) -> str:
    """Describe the transport and its keys, and why it was chosen if it is not set explicitly."""
    reason = transport.get("reason", _EXPLICIT_REASON)
    return _describe_kind(transport) + (f" ({reason})" if reason != _EXPLICIT_REASON else "")


def _describe_kind(transport: TransportStatus) -> str:
    kind = str(transport.get("kind"))
    if kind == KNET:
        return f"{kind}, crypto {transport.get('crypto')} (Corosync-compatible)"
    if kind != SECURE:
        return _UNAUTHENTICATED.get(kind, kind)
    text = f"{kind}, key {transport.get('key')}"
    if next_key := transport.get("key_next"):
        text += f", next {next_key}"
    if previous_key := transport.get("key_previous"):
        text += f", previous {previous_key}"
    return text


def describe_peers(transport: TransportStatus, names: Names) -> Iterator[str]:
    """Yield lines that describe each peer's links and the packets rejected in the last minute."""
    if "peers" not in transport:
        return
    yield "peers"
    width = max((len(names.full(peer["node"])) for peer in transport["peers"]), default=0)
    for peer in transport["peers"]:
        name = names.full(peer["node"])
        for line in _describe_peer(transport, peer):
            yield f"  {name:<{width}}  {line}"
            name = ""
    if rejections := transport.get("complaints"):
        yield "complaints"
        yield from (f"  {format_rejection(rejection)}" for rejection in rejections)


def _describe_peer(transport: TransportStatus, peer: PeerStatus) -> Iterator[str]:
    if not peer.get("session", True) or peer.get("gone"):  # knet reports neither key
        yield "gone" if peer.get("gone") else "no session"
        return
    yield from map(_describe_link, peer["links"])
    if _uses_unknown_key(transport, peer):
        yield f"session uses key {peer['key']}, which this node does not have"


def count_key_faults(transport: TransportStatus) -> int:
    """Count the sources of rejected packets and the connected peers that use an unknown key."""
    peers = [peer for peer in transport.get("peers", ()) if _uses_unknown_key(transport, peer)]
    return len(peers) + len(transport.get("complaints", ()))


def format_rejection(rejection: RejectionStatus) -> str:
    """Format a source of rejected packets in the same way as the daemon's log."""
    if rejection["reason"] == "protocol-version":
        return f"Refused {rejection['source']}: {rejection['help']}"
    node = rejection.get("node")
    text = (
        f"Invalid digest from {rejection['source']} link={rejection['link']} "
        f"claims-node={node if node is not None else 'unknown'} reason={rejection['reason']}"
    )
    if rejection.get("theirs"):
        text += f" theirs={rejection['theirs']} ours={rejection['ours']}"
    return f"{text} packets={rejection['packets']} {rejection['seconds_ago']} s ago"


def _describe_link(link: LinkStatus) -> str:
    state = "up" if link["up"] else "DOWN, one way" if link["one_way"] else "DOWN"
    latency = f"{link['latency_us'] / 1000:.2f} ms" if link["latency_us"] else "-"
    text = f"link {link['link']}  {state:<5} {latency:>9}  MTU {link['mtu']}"
    notes = (
        link["up"] and link.get("is_active") and "in use",
        link["up"] and link.get("degraded") and "degraded",
        link["up"] and link.get("loss_percent") and f"{link['loss_percent']}% loss",
        link["losses"] and f"{link['losses']} pings lost",
    )
    return f"{text}  {', '.join(str(note) for note in notes if note)}".rstrip()


def _uses_unknown_key(transport: TransportStatus, peer: PeerStatus) -> bool:
    """Return True if a connected ust peer has a session with a key that this node does not have."""
    local_keys = {transport.get("key"), transport.get("key_next"), transport.get("key_previous")}
    is_up = any(link["up"] for link in peer["links"])
    key = peer.get("key")
    return bool(is_up and key and key not in local_keys)
