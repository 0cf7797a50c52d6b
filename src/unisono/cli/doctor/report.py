"""The results of `unisono doctor`."""

from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple


class State(StrEnum):
    """The condition of one daemon."""

    HEALTHY = "healthy"
    RECOVERED = "recovered"
    """It is healthy now, but there has been a fault recently."""
    DEGRADED = "degraded"
    """It serves requests, but something needs attention."""
    NOT_SERVING = "not serving"
    FROZEN = "frozen"
    NOT_RUNNING = "not running"
    NOT_CONFIGURED = "not configured"
    UNKNOWN = "unknown"
    """It could not be checked, for example for lack of permission."""


class Cause(StrEnum):
    """The root cause of a finding. docs/how-to/diagnose-problems.md describes each."""

    STOPPED = "stopped"
    CRASHED = "crashed"
    SILENT = "silent"
    PAUSED = "paused"
    SLOW_DISK = "slow_disk"
    DISK_ERROR = "disk_error"
    LATENCY = "latency"
    LOSS = "loss"
    MTU = "mtu"
    ONE_WAY = "one_way"
    PARTITION = "partition"
    LINK_DOWN = "link_down"
    LINK_FLAPPING = "link_flapping"
    INTERFACE_MISSING = "interface_missing"
    INTERFACE_DOWN = "interface_down"
    ADDRESS_CONFLICT = "address_conflict"
    ROUTE = "route"
    FIREWALL = "firewall"
    CONGESTION = "congestion"
    FOREIGN_TRAFFIC = "foreign_traffic"
    STORAGE = "storage"
    RESOURCE_LIMIT = "resource_limit"
    CANNOT_START = "cannot_start"
    CONFIG_WARNING = "config_warning"
    CONFIG_MISMATCH = "config_mismatch"
    KEY_MISMATCH = "key_mismatch"
    VERSION_MISMATCH = "version_mismatch"
    CLIENT_BACKLOG = "client_backlog"
    CLIENT_REFUSED = "client_refused"
    CLOCK_OFFSET = "clock_offset"
    JOINING = "joining"
    NO_QUORUM = "no_quorum"
    QUORUM_DEVICE = "quorum_device"
    QUORUM_CONFIG = "quorum_config"
    UNSAFE_FENCING = "unsafe_fencing"
    UNSAFE_UNIT = "unsafe_unit"
    VOTER_ABSENT = "voter_absent"
    VOTER_LAGGING = "voter_lagging"
    MEMBER_REFUSED = "member_refused"
    WAITING = "waiting"
    QUOTA = "quota"
    CREDENTIALS = "credentials"
    UNKNOWN = "unknown"
    OTHER = "other"
    """The cause is known, and only the text describes it."""


class Commands(NamedTuple):
    """How remedies refer to a daemon, which systemd manages unless it is an `instance`."""

    name: str
    unit: str
    instance: Path | None = None

    @property
    def start(self) -> str:
        """The command that starts the daemon."""
        if self.instance:
            return f"`{self.name} --instance {self.instance} ...`"
        return f"`systemctl start {self.unit}`"

    @property
    def restart(self) -> str:
        """The instruction to restart the daemon."""
        return f"restart {self.name}" if self.instance else f"run `systemctl restart {self.unit}`"

    @property
    def log(self) -> str:
        """Where to read the daemon's log."""
        return f"the log of {self.name}" if self.instance else f"`journalctl -u {self.unit}`"


class Finding(NamedTuple):
    """A problem and its remedy."""

    text: str
    remedy: str
    """The suggested fix, including a command where possible."""
    cause: Cause = Cause.OTHER
    nodes: tuple[int, ...] = ()
    """The IDs of the nodes at fault."""
    start: float | None = None
    """The Unix time at which the fault began, if that is known."""
    end: float | None = None
    """The Unix time at which the fault ended, or None if it persists."""


class Report(NamedTuple):
    """The condition of one daemon or member. Only its findings count as problems."""

    state: State
    findings: Sequence[Finding] = ()
    notes: Sequence[str] = ()
    """Limitations of a set-up that works as configured, and checks that were not possible."""


def report_running(
    blockers: Sequence[Finding], others: Sequence[Finding], notes: Sequence[str] = ()
) -> Report:
    """Return the report of a responsive daemon, which cannot serve if there are `blockers`."""
    state = State.NOT_SERVING if blockers else State.DEGRADED if others else State.HEALTHY
    return Report(state, [*blockers, *others], notes)
