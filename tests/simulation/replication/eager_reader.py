"""A client that makes a leased read at every moment at which the result could be stale."""

from tests.simulation.replication.cluster import ModelCluster
from tests.simulation.replication.history import History, Request
from tests.simulation.replication.member import Member
from tests.simulation.replication.plan import Action
from unisono._base.errors import CommitUnknown


class EagerReader:
    """Reads from each member that lacks a write which another has executed.

    That includes a member that hangs, since it may wake at any time and read before it handles its
    input. Without a lease it asks for no round, so it never renews one.
    """

    def __init__(self, cluster: ModelCluster, history: History) -> None:
        self._cluster = cluster
        self._history = history
        self._waiting: set[Member] = set()

    def read(self) -> None:
        """Start the reads. Raises Violation, now or later, if one of them is stale."""
        for host in self._cluster.hosts.values():
            member = host.member
            if member and member not in self._waiting:
                if len(member.ledger.writes) < len(self._history.committed):
                    self._read_from(member)

    def _read_from(self, member: Member) -> None:
        history = self._history
        host = member.process[0]
        request = Request(history.requests, host, Action.READ, len(history.committed), 0)

        def respond(_unknown: CommitUnknown | None) -> None:
            self._waiting.discard(member)
            history.check_freshness(request, member.ledger.writes)

        if member.core.read_leased(respond):
            self._cluster.counters["eager_reads"] += 1
            self._waiting.add(member)
