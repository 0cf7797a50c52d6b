"""Static implementations of the `Resolver` and `LocalHost` protocols."""

from collections.abc import Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class StaticResolver:
    """A resolver that looks names up in fixed dictionaries."""

    hosts: dict[str, tuple[str, ...]] = field(default_factory=dict)
    users: dict[str, int] = field(default_factory=dict)
    groups: dict[str, int] = field(default_factory=dict)

    def resolve(self, name: str, ip_version: str) -> Sequence[str]:
        del ip_version
        return self.hosts.get(name, ())

    def user(self, name: str) -> int | None:
        return self.users.get(name)

    def group(self, name: str) -> int | None:
        return self.groups.get(name)


@dataclass(frozen=True, slots=True)
class StaticHost:
    """A local host with fixed names and addresses."""

    names: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    node_id: int | None = None
