"""Operations that host daemons multicast in total order, and their JSON encoding.

An operation does not name its sender. The process group supplies that, so no daemon can impersonate
another. Every message starts with its format level; see `versions`.

Names may contain surrogate escapes, which `json` can represent and msgspec's encoders cannot.
"""

import json
from operator import attrgetter
from typing import Final, NamedTuple, TypeAlias, get_args

from msgspec import convert

from unisono._base.errors import WireError
from unisono._base.levels import Levels
from unisono._fencing.core.backend import Outcome
from unisono._fencing.core.decision import PowerState
from unisono._fencing.core.versions import GROUP_LEVELS, UnsupportedLevel


class Listing(NamedTuple):
    """A VM in a host's inventory."""

    name: str
    uuid: str
    power_state: PowerState

    @property
    def identity(self) -> str:
        """The VM's UUID, or else its name."""
        return self.uuid or self.name


class HostInventory(NamedTuple):
    """Announces the sender's daemon and its VMs."""

    incarnation: int
    """A number that is unique to this run of the daemon."""
    ring: int
    """Sequence number of the sender's current ring."""
    name: str
    """The host's name in its cluster manager."""
    machines: list[Listing]
    is_complete: bool = True
    """Whether all of the host's hypervisors responded."""
    is_guarded: bool = False
    """Whether the libvirt hook is active, so that no other VM starts without an announcement."""


class VirtdInventory(NamedTuple):
    """Relays the VMs that a host with fence_virtd has just announced."""

    node: int
    machines: list[Listing]


class PlacementClaims(NamedTuple):
    """Lists the VMs that last ran on the sender's host, according to its state directory."""

    claims: dict[str, int]
    """The value of `MachineRecord.moves` for each VM."""


class Heartbeat(NamedTuple):
    """Shows that the sender's daemon is alive and its inventory is unchanged."""

    ring: int
    witnessed: list[int]
    """The hosts whose records the sender knows to be complete; see `Witness`."""


class HostLeaving(NamedTuple):
    """Announces that the sender's daemon is shutting down."""

    incarnation: int


class HostLost(NamedTuple):
    """Reports that a daemon left without notice, or that a node has no daemon in the group."""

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
    milliseconds: int
    """How much longer the confirmation is valid."""
    was_reachable: bool = False
    """Whether the host's address responded nevertheless."""


class ConfirmationEnded(NamedTuple):
    """Reports that a fencing confirmation has expired, or that the host is up again."""

    node: int
    fenced: int
    """Index of the confirmation."""
    is_up: bool = False


class HostRetired(NamedTuple):
    """Declares that a lost host will run no VMs unless it rejoins the ring."""

    node: int
    incarnation: int
    lost_at: int


class StatusQuery(NamedTuple):
    """Asks all hosts for a VM's state, and claims the request `key` for the sender."""

    query_id: int
    """An ID that no other query of any daemon has."""
    key: str
    """Identifies the agent's request on all hosts that received it."""
    identity: str
    """The VM's UUID, its name if it has none, or "" to refresh the inventories only."""


class ReleaseRequest(NamedTuple):
    """Gives up a request whose agent is unreachable, so that another host can claim it."""

    key: str


class StatusReply(NamedTuple):
    """A host's reply to a `StatusQuery`."""

    node: int
    """Node ID of the querying host."""
    query_id: int
    power_state: PowerState
    changes_before: int = 0
    """The number of hypervisor events that the daemon had seen before it took the inventory."""
    changes_after: int = 0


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
    identity: str = ""


Operation: TypeAlias = (
    HostInventory
    | VirtdInventory
    | PlacementClaims
    | Heartbeat
    | HostLeaving
    | HostLost
    | HostFenced
    | ConfirmationEnded
    | HostRetired
    | StatusQuery
    | ReleaseRequest
    | StatusReply
    | PowerCommand
    | CommandResult
)
_CLASSES: Final[dict[str, type[Operation]]] = {cls.__name__: cls for cls in get_args(Operation)}
"""Operation classes by wire tag. Renaming a class changes the protocol."""


def encode_operation(operation: Operation, level: int = GROUP_LEVELS.low) -> bytes:
    """Encode an operation as a JSON array that starts with the level and its wire tag."""
    values = [level, type(operation).__name__, *operation]
    return json.dumps(values, separators=(",", ":"), default=attrgetter("value")).encode()


def decode_operation(data: bytes, levels: Levels = GROUP_LEVELS) -> tuple[int, Operation]:
    """Return a message's level and operation.

    Raises:
        UnsupportedLevel: If the level is not in `levels`.
        WireError: If the message is malformed.
    """
    try:
        found = json.loads(data)
        level = convert(found[0], int)
        if levels.supports(level):
            return level, convert(found[2:], _CLASSES[found[1]])
    except (ValueError, TypeError, LookupError, OverflowError, RecursionError) as reason:
        raise WireError(f"malformed or unknown cluster operation: {reason!r}") from reason
    raise UnsupportedLevel(level)
