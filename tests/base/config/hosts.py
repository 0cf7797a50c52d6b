"""A resolver and a machine that are described by their data."""

from collections.abc import Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class StaticResolver:
    """A resolver that knows what it was given; enough for numeric addresses and for tests."""

    hosts: dict[str, tuple[str, ...]] = field(default_factory=dict)
    users: dict[str, int] = field(default_factory=dict)
    groups: dict[str, int] = field(default_factory=dict)

    def resolve(self, name: str, ip_version: str) -> Sequence[str]:
        """The addresses given for `name`."""
        del ip_version
        return self.hosts.get(name, ())

    def user(self, name: str) -> int | None:
        """The number given for `name`."""
        return self.users.get(name)

    def group(self, name: str) -> int | None:
        """The number given for `name`."""
        return self.groups.get(name)


@dataclass(frozen=True, slots=True)
class StaticHost:
    """A machine described by its data."""

    names: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    node_id: int | None = None
