"""Compares the requests that the hosts accept from their guests.

Any host answers for all VMs, so a key or an address that only one host has works until it dies.
"""

import asyncio
import hmac
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from unisono._base.ids import default_host_name
from unisono.fencing.core.auth import Key
from unisono.fencing.core.settings import (
    ListenerSettings,
    MulticastSettings,
    SignedSettings,
    TcpSettings,
)
from unisono.fencing.wire.protocol import HASH_NAMES

PURPOSE: Final = b"unisono-fenced guest key "
FINGERPRINT_BYTES: Final = 8


class GuestKeys:
    """This host's listeners and keys, and the fingerprints that each host has announced."""

    def __init__(self) -> None:
        self.is_stale = asyncio.Event()
        """Set while the other hosts need a new announcement."""
        self._own: list[tuple[str, bytes]] = []
        self._host_keys: Sequence[bytes] = ()
        self._announced: dict[int, list[tuple[str, set[bytes]]] | None] = {}

    def configure(
        self, listeners: Sequence[ListenerSettings], keys: Mapping[str, Sequence[Key]]
    ) -> None:
        """Set this host's listeners, and their keys by name."""
        signed = [each for each in listeners if isinstance(each, SignedSettings)]
        self._own = [(_describe(each), key.secret) for each in signed for key in keys[each.name]]
        self.is_stale.set()

    def on_view(self, nodes: Collection[int], host_keys: Sequence[bytes]) -> None:
        """Start a new comparison among `nodes`, which have authenticated with `host_keys`."""
        self._announced, self._host_keys = dict.fromkeys(nodes), host_keys
        self.is_stale.set()

    def encode(self) -> bytes:
        """Return the announcement.

        It has a fingerprint under each of the hosts' keys, because during a rotation two hosts may
        have only one of those in common.
        """
        rows = [
            (listener, [_fingerprint(each, listener, secret) for each in self._host_keys])
            for listener, secret in self._own
        ]
        return msgspec.json.encode(rows)

    def on_announcement(self, node: int, data: bytes) -> None:
        """Record another host's result of `encode`, or this one's."""
        with suppress(msgspec.DecodeError):  # that of a later release
            self._announced[node] = msgspec.json.decode(data, type=list[tuple[str, set[bytes]]])

    def describe_difference(self, names: Mapping[int, str]) -> str:
        """Return a warning if only one of the hosts accepts some request, or else ""."""
        if len(self._announced) < 2 or None in self._announced.values():
            return ""
        hosts = {node: rows or [] for node, rows in sorted(self._announced.items())}
        found = []
        for node, rows in hosts.items():
            others = {x for other in hosts.keys() - {node} for _, row in hosts[other] for x in row}
            name = names.get(node) or default_host_name(node)
            found += [f"{name} ({listener})" for listener, row in rows if others.isdisjoint(row)]
        if not found:
            return ""
        return (
            "the hosts' guest keys or listeners differ: give all hosts the same key files and "
            "listener settings, and reload unisono-fenced. Until then, some requests depend on a "
            f"single host and will fail if it dies: {', '.join(dict.fromkeys(found))}"
        )


def _describe(listener: SignedSettings) -> str:
    """Return what a request must match, apart from the key. Each host has its own TCP endpoint."""
    transport = "tcp" if isinstance(listener, TcpSettings) else f"vsock port {listener.port}"
    if isinstance(listener, MulticastSettings):
        transport = f"multicast {listener.address} port {listener.port}"
    hashes = HASH_NAMES[listener.hash_type_min], HASH_NAMES[listener.auth_type]
    return "{}, hash {}, auth {}".format(transport, *hashes)


def _fingerprint(host_key: bytes, listener: str, secret: bytes) -> bytes:
    """Return a value against which no guess of `secret` can be tested without the hosts' key."""
    message = PURPOSE + listener.encode() + b"\0" + secret
    return hmac.digest(host_key, message, "sha256")[:FINGERPRINT_BYTES]
