"""Operations that host daemons multicast in total order, and their JSON encoding.

An operation does not name its sender. The process group supplies that, so no daemon can impersonate
another. Decoding raises only WireError, even for messages from other versions.
"""

import json
from enum import Enum
from operator import attrgetter
from typing import Any, Final, NamedTuple, TypeAlias, get_type_hints

from unisono._base.errors import WireError
from unisono._fencing.core.backend import Machine, Outcome
from unisono._fencing.core.decision import PowerState


class HostInventory(NamedTuple):
    """Announces the sender's daemon and its VMs."""

    incarnation: int
    """A number that is unique to this run of the daemon."""
    ring: int
    """Sequence number of the sender's current ring."""
    name: str
    """The host's name in its cluster manager."""
    machines: list[Machine]
    is_complete: bool = True
    """Whether all of the host's hypervisors responded."""


class Heartbeat(NamedTuple):
    """Shows that the sender's daemon is alive and its inventory is unchanged."""


class HostLeaving(NamedTuple):
    """Announces that the sender's daemon is shutting down."""

    incarnation: int
    is_empty: bool
    """True if all hypervisors responded and no VM is running."""


class HostLost(NamedTuple):
    """Reports that a daemon left without notice, or that its node rejoined without a daemon."""

    node: int
    incarnation: int
    ring: int
    """The ring in which the loss was observed, which makes repeated reports idempotent."""


class HostFenced(NamedTuple):
    """Confirms that a lost host was fenced after its last heartbeat."""

    node: int
    incarnation: int
    lost_at: int
    """Index of the loss, so that a delayed confirmation cannot apply to a later one."""
    source: str
    """The origin of the confirmation, such as Pacemaker or an administrator."""


class StatusQuery(NamedTuple):
    """Asks all hosts for a VM's state, and claims the request `key` for the sender."""

    query_id: int
    """An ID that no other query of any daemon has."""
    key: str
    """Identifies the agent's request on all hosts that received it."""
    target: str


class ReleaseRequest(NamedTuple):
    """Gives up a request whose agent is unreachable, so that another host can claim it."""

    key: str


class StatusReply(NamedTuple):
    """A host's reply to a `StatusQuery`."""

    node: int
    """Node ID of the querying host."""
    query_id: int
    power_state: PowerState
    name: str = ""
    uuid: str = ""
    is_ambiguous: bool = False
    """Whether the target matches several VMs on the replying host."""


class PowerCommand(NamedTuple):
    """Tells one host to change a VM's power state, based on the query `query_id`."""

    query_id: int
    node: int
    action: int
    target: str


class CommandResult(NamedTuple):
    """Reports the result of a `PowerCommand`."""

    node: int
    """Node ID of the host that issued the command."""
    query_id: int
    outcome: Outcome
    reason: str
    was_stopped: bool = False
    """True if the command stopped a VM that was running on the host and had not migrated."""


Operation: TypeAlias = (
    HostInventory
    | Heartbeat
    | HostLeaving
    | HostLost
    | HostFenced
    | StatusQuery
    | ReleaseRequest
    | StatusReply
    | PowerCommand
    | CommandResult
)
_CLASSES: Final[dict[str, type[Operation]]] = {
    "Here": HostInventory,
    "Alive": Heartbeat,
    "Leaving": HostLeaving,
    "Gone": HostLost,
    "Fenced": HostFenced,
    "Ask": StatusQuery,
    "Pass": ReleaseRequest,
    "Say": StatusReply,
    "Act": PowerCommand,
    "Done": CommandResult,
}
"""Operation classes by wire tag. The tags are part of the protocol and must not change."""
_TAGS: Final = {cls: tag for tag, cls in _CLASSES.items()}
_TYPES: Final = {cls: tuple(get_type_hints(cls).values()) for cls in _CLASSES.values()}


def encode_operation(operation: Operation) -> bytes:
    """Encode an operation as a JSON array that starts with its wire tag."""
    values = [_TAGS[type(operation)], *operation]
    return json.dumps(values, separators=(",", ":"), default=attrgetter("name")).encode()


def decode_operation(data: bytes) -> Operation:
    """Decode an operation; raise WireError if it is malformed or unknown."""
    try:
        found = json.loads(data)
        cls, values = _CLASSES[found[0]], found[1:]
    except (ValueError, TypeError, LookupError, RecursionError) as reason:
        raise WireError(f"malformed or unknown cluster operation: {reason!r}") from reason
    if len(values) != len(_TYPES[cls]):
        raise WireError(
            f"{cls.__name__} operation has {len(values)} fields, expected {len(_TYPES[cls])}"
        )
    return cls(*map(_decode_value, _TYPES[cls], values))


def _decode_value(cls: Any, value: Any) -> Any:
    """Convert a JSON value to a field's type; raise WireError if it does not match."""
    if cls == list[Machine] and isinstance(value, list):
        return [_decode_machine(item) for item in value]
    if isinstance(cls, type) and issubclass(cls, Enum) and isinstance(value, str):
        value = cls.__members__.get(value, value)
    if type(value) is not cls:
        raise WireError(f"invalid operation field {value!r}: expected {cls}")
    return value


def _decode_machine(value: Any) -> Machine:
    match value:
        case [str(name), str(uuid), bool(is_on)]:
            return Machine(name, uuid, is_on)
    raise WireError(f"invalid VM entry {value!r}: expected [name, UUID, is_on]")
