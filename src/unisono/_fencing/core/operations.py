"""Operations that host daemons multicast in total order, and their JSON encoding.

An operation does not name its sender. The process group supplies that, so no daemon can impersonate
another. Decoding raises only WireError, even for messages from other versions.

Names may contain surrogate escapes, which `json` can represent and msgspec's encoders cannot.
"""

import json
from operator import attrgetter
from typing import Final, NamedTuple, TypeAlias, get_args

from msgspec import convert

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
    replica: str = ""
    """The client ID of the sender's replica, in hex, which identifies it in view records."""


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
_CLASSES: Final[dict[str, type[Operation]]] = {cls.__name__: cls for cls in get_args(Operation)}
"""Operation classes by wire tag. Renaming a class changes the protocol."""


def encode_operation(operation: Operation) -> bytes:
    """Encode an operation as a JSON array that starts with its wire tag."""
    values = [type(operation).__name__, *operation]
    return json.dumps(values, separators=(",", ":"), default=attrgetter("value")).encode()


def decode_operation(data: bytes) -> Operation:
    """Decode an operation; raise WireError if it is malformed or unknown."""
    try:
        found = json.loads(data)
        operation: Operation = convert(found[1:], _CLASSES[found[0]])
    except (ValueError, TypeError, LookupError, RecursionError) as reason:
        raise WireError(f"malformed or unknown cluster operation: {reason!r}") from reason
    return operation
