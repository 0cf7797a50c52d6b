"""A node's authkeys and their roles during key rotation, modelled on Serf's keyring.

Each key has exactly one role, and a removed key never gets one again. `Authkeys` is immutable, so
the stored state can be compared with the desired one. `Keyring` is what handshakes use.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Self

from unisono._base.crypto import ClusterKeys, derive
from unisono._base.limits import KEYS_RETIRED_MAX
from unisono.engine.wire.service.keyring import KeyState


@dataclass(frozen=True, slots=True)
class Authkey:
    """A cluster authkey. Only its fingerprint, `kid`, may be logged or displayed."""

    raw: bytes = field(repr=False)
    """The contents of the key file."""
    keys: ClusterKeys

    @classmethod
    def from_bytes(cls, raw: bytes, cluster: str) -> Self:
        """Derive an authkey from a key file's contents, or raise `UsageError` for a bad size."""
        return cls(raw, derive(raw, cluster))

    @property
    def kid(self) -> bytes:
        """The key's fingerprint."""
        return self.keys.kid


@dataclass(slots=True)
class Keyring:
    """The keys for handshakes, which are initiated with `active` and accepted with any of them."""

    active: ClusterKeys
    next: ClusterKeys | None = None
    """The key being installed; all nodes accept it before any node initiates with it."""
    previous: ClusterKeys | None = None
    """The former active key, accepted until it is removed because absent nodes still use it."""
    retired: tuple[bytes, ...] = ()
    """The fingerprints of removed keys."""

    def find(self, kid: bytes) -> ClusterKeys | None:
        """Return the key with fingerprint `kid`, or None."""
        for keys in (self.active, *self.others):
            if keys.kid == kid:
                return keys
        return None

    @property
    def others(self) -> list[ClusterKeys]:
        """The keys that are accepted in addition to the active one."""
        return [keys for keys in (self.next, self.previous) if keys is not None]


@dataclass(frozen=True, slots=True)
class Authkeys:
    """A node's authkeys. Handshakes are initiated with `active` and accepted with any of them."""

    active: Authkey
    next: Authkey | None = None
    previous: Authkey | None = None
    retired: tuple[bytes, ...] = ()
    """The fingerprints of removed keys, oldest first."""

    def normalized(self) -> Self:
        """Return a copy in which each key has one role, repairing an interrupted update."""
        active = self.active.kid
        retired = tuple(kid for kid in self.retired if kid != active)
        next_key, previous = self.next, self.previous
        if next_key is not None and next_key.kid in (active, *retired):
            next_key = None
        if previous is not None and previous.kid in (active, *retired):
            previous = None
        if next_key is not None and previous is not None and next_key.kid == previous.kid:
            next_key = None
        return replace(self, next=next_key, previous=previous, retired=retired)

    def find(self, kid: bytes) -> Authkey | None:
        """Return the key with fingerprint `kid`, or None."""
        for key in (self.active, self.next, self.previous):
            if key is not None and key.kid == kid:
                return key
        return None

    def with_next(self, key: Authkey) -> Self:
        """Return a copy with `key` as the next key, unless it is already present."""
        return self if self.find(key.kid) else replace(self, next=key)

    def with_active(self, key: Authkey) -> Self:
        """Return a copy with `key` active and the currently active key as the previous one."""
        if key.kid == self.active.kid:
            return self
        return replace(self, active=key, previous=self.active).normalized()

    def with_retired(self, kids: Iterable[bytes]) -> Self:
        """Return a copy with `kids` retired. The active key is never retired."""
        new = [kid for kid in kids if kid != self.active.kid and kid not in self.retired]
        retired = (*self.retired, *new)[-KEYS_RETIRED_MAX:]
        return replace(self, retired=retired).normalized()

    def with_peers_retired(self, kids: Iterable[bytes]) -> Self:
        """Return a copy that also retires the keys that other nodes have retired.

        Keys that we hold are always retired, and others only while the list has space. Otherwise
        nodes with full lists would keep evicting each other's entries.
        """
        unknown = [kid for kid in dict.fromkeys(kids) if kid not in self.retired]
        held = [kid for kid in unknown if self.find(kid) is not None]
        rest = [kid for kid in unknown if self.find(kid) is None]
        space = max(KEYS_RETIRED_MAX - len(self.retired) - len(held), 0)
        return self.with_retired([*held, *rest[:space]])

    def held(self, serial: int) -> KeyState:
        """Return the fingerprints to report to the other members."""
        return KeyState(
            serial,
            self.active.kid,
            self.next.kid if self.next else None,
            self.previous.kid if self.previous else None,
            self.retired,
        )

    def install_into(self, ring: Keyring) -> None:
        """Install these keys in the keyring that handshakes use."""
        ring.active = self.active.keys
        ring.next = self.next.keys if self.next else None
        ring.previous = self.previous.keys if self.previous else None
        ring.retired = self.retired
