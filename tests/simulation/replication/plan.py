"""A plan: the cluster's settings and the steps of a run, independent of the system under test."""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from unisono.replication.protocol.settings import Tuning

HOSTS: Final = (1, 2, 3, 4, 5, 6, 7)
"""The hosts that a plan may use: the largest cluster and one replacement."""
MEMBERS_MAX: Final = 6


class Action(Enum):
    """What a step does to each of its hosts. A step that does not apply is skipped."""

    WRITE = auto()
    """Submit `value` writes at the same time."""
    STREAM = auto()
    """Submit `value` writes, each after the previous one is acknowledged."""
    READ = auto()
    LOCK = auto()

    START = auto()
    STOP = auto()
    KILL = auto()
    """Kill the process, but not its daemon."""
    POWER_OFF = auto()
    RESTART_DAEMON = auto()
    """Kill the daemon, and start it again after `value` seconds."""
    PARTITION = auto()
    """Move the hosts to side `value` of the network. All start on side 0."""
    DELAY_LINKS = auto()
    """Delay some direct messages by up to `value` seconds, until the next liveness check."""
    GARBLE_LINKS = auto()
    """Lose, duplicate or reorder the share `value` of them, until the next liveness check."""
    DELAY_PROCESS = auto()
    """Make the process take `value` seconds to react. It hangs if that is infinite."""
    DELAY_DISK = auto()
    """Make each write take `value` seconds. The disk hangs if that is infinite."""
    FILL_DISK = auto()
    REPAIR = auto()
    """End the delays and free the disk."""
    DISCARD_STATE = auto()
    """Tell a running member that its state has diverged."""
    SET_CLOCK = auto()
    """Set the wall clock to `value` seconds ahead of the true time."""

    WIPE = auto()
    FLIP_BIT = auto()
    TEAR = auto()
    """Truncate the store, so that it loses writes that were durable."""
    COPY_DISK = auto()
    USE_STALE_COPY = auto()
    """Replace the store with the files saved by the last `COPY_DISK`."""
    REVERT_DISK = auto()
    """Return to the last `COPY_DISK` without a trace, as a virtual machine's snapshot does."""
    USE_FOREIGN_DISK = auto()

    OPEN_ALONE = auto()
    """Open a stopped member's store with a peer list of one, and read from it."""
    CHANGE_PEERS = auto()
    """Stop all members, and toggle whether each of the hosts is in the peer list."""
    RECONFIGURE = auto()
    """Add or remove each of the hosts while the cluster is running."""
    BACK_UP = auto()
    RESTORE = auto()
    FORCE_NEW_CLUSTER = auto()

    EXPECT_SERVICE = auto()
    """Wait for every partition that ought to serve, for at most `value` seconds unless it is 0."""
    RECOVER = auto()
    """End all faults, and wait until every member accepts writes."""


class Step(NamedTuple):
    """An action, and the pause that follows it."""

    action: Action
    hosts: tuple[int, ...] = ()
    value: float = 0
    pause: float = 0
    """In seconds."""

    def __str__(self) -> str:
        words = [self.action.name.lower().replace("_", " "), *map(str, self.hosts)]
        return " ".join(words) + (f" ({self.value:g})" if self.value else "")


class Leases(NamedTuple):
    """The circumstances of a run in which every read asks for the primary's lease."""

    level: int
    clock_rates: Mapping[int, float]
    """How fast each host's clock runs."""


class Plan(NamedTuple):
    """Everything that determines a run."""

    seed: int
    members: int
    """The initial length of the peer list."""
    spares: int
    """The number of members beyond the configured number of voters."""
    is_durable: bool
    is_mergeable: bool
    direct_hosts: frozenset[int]
    """The hosts with a direct channel. The others use only the group, as on Corosync."""
    tuning: Tuning
    steps: tuple[Step, ...]
    report_loss: float = 0
    """The share of the reports that a link delivers only with the next ordinary message."""
    leases: Leases | None = None

    def __str__(self) -> str:
        links = {0: "no", len(HOSTS): "all"}.get(len(self.direct_hosts), "some")
        words = [
            f"{self.members} members" + (f" ({self.spares} spare)" if self.spares else ""),
            "durable" if self.is_durable else "in memory",
            *["mergeable"] * self.is_mergeable,
            *["leased reads"] * bool(self.leases),
            f"{links} direct links",
            f"{len(self.steps)} steps",
        ]
        return ", ".join(words)
