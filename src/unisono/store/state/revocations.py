"""The credentials that a cluster refuses, and the keys that may have signed them."""

from msgspec import Struct

from unisono.store import limits


class Revocations(Struct, array_like=True):
    """A part of the catalog. It is outside the budget, so that a full store can revoke."""

    entries: dict[str, None] = {}
    """Client names, and single certificates as `NAME:SERIAL`."""
    keys: list[str] = []
    """The `digest_key` of each key that a member has accepted, oldest first.

    A backup misses later revocations, so its restore must not trust these keys.
    """

    def covers(self, certificate: str) -> bool:
        """Return True if a `NAME:SERIAL` is revoked. That of a local client is empty."""
        return certificate in self.entries or certificate.rpartition(":")[0] in self.entries

    def change(self, entry: str, *, is_revoked: bool) -> None:
        """Add an entry if there is room for it, or remove it."""
        if not is_revoked:
            self.entries.pop(entry, None)
        elif entry and len(self.entries) < limits.REVOCATIONS_MAX:
            self.entries[entry] = None

    def add_key(self, digest: str) -> None:
        """Remember a key."""
        if digest not in self.keys:
            self.keys = [*self.keys, digest][-limits.KNOWN_KEYS_MAX :]
