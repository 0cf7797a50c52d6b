"""The datagram with which hosts without cluster mode tell each other which VMs they run.

These hosts share no secret that their guests lack, and often none at all. A report can therefore
only take away a host's right to vouch for a VM. Each host signs with a key of its own, which is
also its ID, so nobody can reply in the place of a host that is silent.

A VM is identified by a tag that is derived from its UUID, or from its name and a listener's key.
A machine that knows neither can neither read nor forge an entry.
"""

import hashlib
import hmac
from collections.abc import Iterable, Sequence
from enum import IntEnum
from struct import Struct
from typing import Final, NamedTuple

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from unisono.fencing.core.announcements import REPORT_BYTES_MAX, REPORT_MAGIC
from unisono.fencing.core.last_runs import Presence

_HEADER: Final = Struct("!16s32sB?Q16s")
_ENTRY: Final = Struct("!8s8sB")
_SIGNATURE_BYTES: Final = 64
NONCE_BYTES: Final = 16
ENTRIES_MAX: Final = (REPORT_BYTES_MAX - _HEADER.size - _SIGNATURE_BYTES) // _ENTRY.size


class Kind(IntEnum):
    """The purpose of a report."""

    NOTIFICATION = 0
    QUERY = 1
    """Every receiver replies with its own state of the same VMs."""
    REPLY = 2


class Entry(NamedTuple):
    """The state of one VM on the sender."""

    tag: bytes
    proof: bytes
    """Shows that the sender knows the VM's secret, and has not merely copied the tag."""
    presence: Presence


class Report(NamedTuple):
    """The contents of one datagram."""

    host: bytes
    kind: Kind
    is_complete: bool
    """Whether the sender could list all its VMs."""
    time_ns: int
    """The sender's wall clock, which is compared only with that of its other reports."""
    nonce: bytes
    """Random bytes or, in a reply, the `digest` of the whole query."""
    entries: Sequence[Entry]


def derive_secrets(name: str, uuid: str, keys: Iterable[bytes]) -> list[bytes]:
    """Return the secrets under which other hosts may know a VM."""
    label = REPORT_MAGIC + name.encode(errors="replace")
    by_name = [hmac.digest(key, label, "sha256") for key in keys]
    return [uuid.encode(), *by_name] if uuid else by_name


def make_tag(secret: bytes, host: bytes = b"") -> bytes:
    """Return the tag of a VM's secret or, given a host, that host's proof of the secret."""
    return hmac.digest(secret, REPORT_MAGIC + host, "sha256")[:8]


def digest(data: bytes) -> bytes:
    """Return the identifier of a datagram."""
    return hashlib.sha256(data).digest()[:NONCE_BYTES]


class Signer:
    """A host's key pair. `host` is the public half."""

    def __init__(self, seed: bytes) -> None:
        self._key = Ed25519PrivateKey.from_private_bytes(hmac.digest(REPORT_MAGIC, seed, "sha256"))
        self.host = self._key.public_key().public_bytes_raw()

    def encode(self, report: Report) -> bytes:
        """Return the signed datagram."""
        body = _HEADER.pack(REPORT_MAGIC, *report[:-1])
        body += b"".join(_ENTRY.pack(*entry) for entry in report.entries)
        return body + self._key.sign(body)


def decode_report(data: bytes) -> Report | None:
    """Return the report, or None if it is malformed or was not signed by the host that it names."""
    body, signature = data[:-_SIGNATURE_BYTES], data[-_SIGNATURE_BYTES:]
    count, rest = divmod(len(body) - _HEADER.size, _ENTRY.size)
    if rest or not 0 <= count <= ENTRIES_MAX or not body.startswith(REPORT_MAGIC):
        return None
    _, host, kind, is_complete, time_ns, nonce = _HEADER.unpack_from(body)
    try:
        Ed25519PublicKey.from_public_bytes(host).verify(signature, body)
        rows = _ENTRY.iter_unpack(body[_HEADER.size :])
        entries = [Entry(tag, proof, Presence(presence)) for tag, proof, presence in rows]
        return Report(host, Kind(kind), is_complete, time_ns, nonce, entries)
    except (InvalidSignature, ValueError):
        return None
