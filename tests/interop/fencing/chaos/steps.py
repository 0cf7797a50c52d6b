"""The steps of a run. They contain every random choice, so a log of them can be replayed."""

from typing import Any, Final, NamedTuple, TypeAlias
from uuid import UUID

GUESTS: Final = tuple(str(UUID(int=n * int("1" * 32, 16))) for n in range(1, 7))
"""The UUIDs of the guests: 11111111-1111-... to 66666666-6666-...."""
REBUILDS: Final = {uuid: tuple(f"{uuid[:-4]}000{n}" for n in range(4)) for uuid in GUESTS}
"""The UUIDs that each guest gets, in turn, when it is rebuilt under its name."""
UUIDS: Final = (*GUESTS, *(uuid for each in REBUILDS.values() for uuid in each))
SHARED_NAME: Final = "spare"
"""A name that any guest may get, so that it can be ambiguous or pass from one guest to another."""


class HostAction(NamedTuple):
    """Something that happens to a host or its daemons. `verb` is a method of `Site`."""

    verb: str
    host: int = 0
    argument: str = ""


class GuestAction(NamedTuple):
    """Something that an administrator does to a guest. `verb` is a method of the manager."""

    verb: str
    uuid: str
    host: int
    name: str = ""
    destination: int = 0
    options: tuple[str, ...] = ()


class Request(NamedTuple):
    """A fencing request for the guest `uuid`, which `target` denotes by name or UUID."""

    operation: str
    uuid: str
    target: str
    agent: str = "multicast"
    """Our agent over `multicast` or `tcp`, or Debian's `fence_xvm`."""
    host: int = 0
    """The host to connect to with TCP."""
    migration: GuestAction | None = None
    """A migration that races with the request."""
    delay_seconds: float = 0.0
    """Time from the appearance of the destination's QEMU to the request; negative if the request
    comes first, by that long before the migration starts.
    """
    timeout_seconds: int = 3
    """The agent's timeout, unless the request must succeed."""


class Batch(NamedTuple):
    """Concurrent requests for different guests."""

    requests: tuple[Request, ...]


Step: TypeAlias = HostAction | GuestAction | Batch


def own_names(uuid: str) -> tuple[str, str]:
    """Return the names that no other guest ever has, unless it is rebuilt from this one."""
    return f"vm{uuid[0]}", f"vm{uuid[0]}-new"


def encode_step(step: Step) -> list[Any]:
    return [type(step).__name__, *step]


def decode_step(values: list[Any]) -> Step:
    kind, *fields = values
    if kind == "Batch":
        requests = (Request(*request) for request in fields[0])
        return Batch(
            tuple(
                r._replace(migration=r.migration and _guest_action(r.migration)) for r in requests
            )
        )
    return HostAction(*fields) if kind == "HostAction" else _guest_action(fields)


def _guest_action(fields: Any) -> GuestAction:
    action = GuestAction(*fields)
    return action._replace(options=tuple(action.options))
