"""The datagram with which host daemons discover that they share a multicast group.

An agent takes the first response, so a host that shares its group stays silent where it would
otherwise report a failure. An announcement can only make a host more cautious, which is why a
replay of one is harmless. fence_virtd ignores it.

Every release must send and accept this datagram as it is, because a host reports false states
without it. Anything new belongs in another datagram, with another number in its magic.
"""

import hmac
from collections.abc import Iterable
from typing import Final

MAGIC: Final = b"unisono-fenced/1"
HOST_ID_BYTES: Final = 16
ANNOUNCEMENT_BYTES: Final = len(MAGIC) + HOST_ID_BYTES + 32
REPORT_MAGIC: Final = b"unisono-fenced/2"
"""Starts the other datagram between hosts; see `run_reports`."""
REPORT_BYTES_MAX: Final = 1_232


def encode_announcement(host_id: bytes, secret: bytes) -> bytes:
    """Return a host's announcement, authenticated with a listener's key."""
    body = MAGIC + host_id
    return body + hmac.digest(secret, body, "sha256")


def is_announcement(data: bytes) -> bool:
    """Return True if the datagram has the form of an announcement."""
    return len(data) == ANNOUNCEMENT_BYTES and data.startswith(MAGIC)


def verify_announcement(data: bytes, secrets: Iterable[bytes]) -> bytes | None:
    """Return the sender's host ID, or None if it has none of our keys."""
    host_id = data[len(MAGIC) :][:HOST_ID_BYTES]
    is_valid = any(
        hmac.compare_digest(data, encode_announcement(host_id, secret)) for secret in secrets
    )
    return host_id if is_valid else None
