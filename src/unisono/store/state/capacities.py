"""What each member has reported that it can hold, and the limit that follows for the cluster."""

from msgspec import Struct

from unisono._base.limits import MIB
from unisono.replication.protocol.log import ViewRecord
from unisono.store.limits import QUOTA_BYTES_MAX
from unisono.store.state.operations import Capacity


class Capacities(Struct, array_like=True):
    """A part of the catalog. A member that has not reported can hold the whole quota."""

    reports: dict[bytes, Capacity] = {}
    voters: list[bytes] = []
    """The IDs of the voters in the current view. An absent one cannot help to store an entry."""
    quorum_size: int = 1
    bytes_max: int = QUOTA_BYTES_MAX
    """The largest size of the objects that a quorum of those voters can hold."""
    refusal: str = ""
    """The error message for a write that would exceed it."""

    def add(self, report: Capacity) -> None:
        """Replace a member's report."""
        self.reports[report.member] = report
        self._decide()

    def start_view(self, view: ViewRecord) -> None:
        """Follow a change of the participants, and forget the members that have left for good."""
        configuration, present = view.configuration, {each.member for each in view.participants}
        known = present | {each.id for each in configuration.voters}
        self.reports = {member: each for member, each in self.reports.items() if member in known}
        self.voters = [member for member in configuration.current_ids if member in present]
        self.quorum_size = configuration.quorum_size
        self._decide()

    def _decide(self) -> None:
        reports = [self.reports[member] for member in self.voters if member in self.reports]
        reports.sort(key=lambda each: each.bytes_max)
        dispensable = max(len(self.voters) - self.quorum_size, 0)
        self.bytes_max, self.refusal = QUOTA_BYTES_MAX, ""
        if dispensable < len(reports):
            self.bytes_max = reports[dispensable].bytes_max
            self.refusal = f"the store is full: {describe_shortage(reports[dispensable])}"


def describe_shortage(report: Capacity) -> str:
    """Return what limits a member, and the remedy."""
    limit = f"of member {report.name} has room for {report.bytes_max / MIB:,.1f} MiB of objects"
    if report.is_memory:
        return f"the memory {limit}; delete data, or give the members more memory"
    return f"the volume {limit}; delete data, or enlarge or clean up the members' volumes"
