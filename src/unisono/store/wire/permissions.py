"""What a client of the store may do, by prefixes of the names of objects and locks.

Each level includes the lower ones: commands return what they replace, so a writer can read anyway.
"""

from collections.abc import Iterable
from hashlib import blake2b
from typing import Final, NamedTuple, Self
from urllib.parse import quote, unquote, unquote_to_bytes

from unisono._base.errors import UsageError
from unisono._base.limits import KIB
from unisono._base.text import show_value
from unisono.store.limits import REVOCATION_BYTES_MAX

LEVELS: Final = ("read", "write", "admin")
URI_SCHEME: Final = "unisono:"
SINGLE_USE_URI: Final = "urn:unisono:single-use"
"""Marks credentials that nobody renews. Under `URI_SCHEME`, it would count as a grant."""
URI_BYTES_MAX: Final = 8 * KIB
"""The space for the grants in one certificate, which is sent with every handshake."""
WRITES_ALL: Final = b""
WRITES_NOTHING: Final = b"\0"
_SCOPE_BYTES: Final = 16


def _reduce(prefixes: Iterable[bytes]) -> tuple[bytes, ...]:
    kept: list[bytes] = []
    for prefix in sorted(prefixes):
        if not (kept and prefix.startswith(kept[-1])):
            kept.append(prefix)
    return tuple(kept)


class Permissions(NamedTuple):
    """The prefixes of each level, for `bytes.startswith`. They are sorted, and do not overlap."""

    read: tuple[bytes, ...] = ()
    write: tuple[bytes, ...] = ()
    admin: tuple[bytes, ...] = ()

    @classmethod
    def from_grants(cls, grants: Iterable[tuple[str, bytes]]) -> Self:
        """Combine pairs of a level and a prefix. An unknown level grants nothing."""
        pairs = [*grants]
        ranks = range(len(LEVELS))
        return cls(*[_reduce(p for level, p in pairs if level in LEVELS[n:]) for n in ranks])

    @property
    def grants(self) -> list[tuple[str, bytes]]:
        """The shortest argument for `from_grants`."""
        rows = zip(LEVELS, self, (self.write, self.admin, ()), strict=True)
        return [(level, each) for level, own, higher in rows for each in own if each not in higher]

    @property
    def write_scope(self) -> bytes:
        """A short value that is equal for clients that may write the same names."""
        if not self.write:
            return WRITES_NOTHING
        if self.write == (b"",):
            return WRITES_ALL
        return blake2b(repr(self.write).encode(), digest_size=_SCOPE_BYTES).digest()

    def describe(self) -> str:
        """Return a phrase that can follow "may", such as "read 'a/*'; read and write 'b/*'"."""
        verbs = {"read": "read", "write": "read and write", "admin": "read, write and administer"}
        phrases = [
            f"{verbs[level]} {show_name(prefix + b'*') if prefix else 'everything'}"
            for level, prefix in self.grants
        ]
        return "; ".join(phrases) or "only monitor the cluster"

    def to_uris(self) -> list[str]:
        """Return the subject alternative names for a certificate. Raises UsageError."""
        uris = [f"{URI_SCHEME}{level}:{quote(prefix)}" for level, prefix in self.grants]
        if (size := sum(map(len, uris))) > URI_BYTES_MAX:
            raise UsageError(f"too many prefixes: {size} bytes (maximum {URI_BYTES_MAX})")
        return uris or [f"{URI_SCHEME}monitor"]


READ_WRITE: Final = Permissions.from_grants([("write", b"")])
"""The permissions of a client for which none have been named."""
UNRESTRICTED: Final = Permissions.from_grants([("admin", b"")])


def parse_uris(uris: Iterable[str]) -> Permissions:
    """Return what the URIs in a certificate grant. A malformed one grants nothing."""
    own = [each.split(":", 2)[1:] for each in uris if each.lower().startswith(URI_SCHEME)]
    grants = [(level, unquote_to_bytes(rest[0])) for level, *rest in own if rest]
    return Permissions.from_grants(grants) if own else READ_WRITE


def parse_account(text: str) -> tuple[str, Permissions | None]:
    """Split `NAME`, `NAME:LEVEL` or `NAME:LEVEL=PREFIX`. Raises UsageError."""
    name, has_grant, grant = text.partition(":")
    if not has_grant:
        return name, None
    level, _, prefix = grant.partition("=")
    if level not in LEVELS or any(f"{mark}{each}=" in prefix for each in LEVELS for mark in ":,"):
        raise UsageError(
            f"invalid permission {text!r}: expected NAME:read=PREFIX, NAME:write=PREFIX or "
            "NAME:admin=PREFIX; repeat the name for each prefix"
        )
    return name, Permissions.from_grants([(level, prefix.encode(errors="surrogateescape"))])


def show_name(name: bytes) -> str:
    """Return the name of an object or lock in quotes, with unprintable characters escaped."""
    return repr(name.decode(errors="backslashreplace"))


def read_revocation(entry: object) -> list[str]:
    """Return what an entry may mean: a name as in the certificate, or as members show it."""
    size_max = REVOCATION_BYTES_MAX
    if not (isinstance(entry, str) and entry.isprintable() and 0 < len(entry.encode()) <= size_max):
        raise UsageError(
            f"expected a client's name of 1 to {size_max} bytes, got {show_value(entry)}"
        )
    if entry.startswith("unix:"):
        raise UsageError(f"{entry} has no credentials: change --allow-user or --allow-group")
    return sorted({entry, unquote(entry)})
