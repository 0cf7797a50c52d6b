"""What a correct protocol owes its users, given the faults so far.

Faults are not limited to what a cluster can survive. Instead, this model tracks which members have
lost data, and derives from that when the cluster must serve and when it may lose writes.
"""

from collections.abc import Collection

from tests.simulation.replication.plan import HOSTS, Plan


class FailureModel:
    """The members that have lost data, and the sets of voters that may be in force."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self.peers = {*HOSTS[: plan.members]}
        self.impaired = {*HOSTS} - self.peers
        """The hosts that have lost data, or never had any, and have not served a request since."""
        self.stale: set[int] = set()
        """The impaired hosts that run on an old copy of their own store."""
        self.wiped: set[int] = set()
        """The hosts whose latest loss has left them with an empty store."""
        self.foreign: set[int] = set()
        self.proven: set[int] = set()
        """The hosts whose disks certainly hold committed entries."""
        self.sizes = dict.fromkeys(HOSTS, 0)
        """The number of voters in the settings with which each member was last started."""
        self.is_bootstrapped = False
        self._is_restored = False
        self._serving: dict[int, int] = {}
        self._voters: list[tuple[int, frozenset[int]]] = []

    @property
    def size(self) -> int:
        """The number of voters in the settings of a member that starts now."""
        return max(len(self.peers) - self._plan.spares, 1)

    @property
    def voter_sets(self) -> set[frozenset[int]]:
        """The voters of the last view that served a request, and of all views proposed since."""
        return {voters for _, voters in self._voters} or {frozenset(self.peers)}

    def on_view(self, number: int, voters: Collection[int]) -> None:
        """Record the voters of a view, which may never be committed."""
        self._voters.append((number, frozenset(voters)))

    def on_served(self, host: int, view: int, *, is_read: bool) -> None:
        """Record that a member has served a request that was submitted after its last data loss.

        A read proves which voters are in force. With disks, only the next write shows that a member
        has recovered, since a read needs nothing from its disk.
        """
        self._serving[host] = view
        self.is_bootstrapped = True
        self._voters = [each for each in self._voters if each[0] >= view]
        if is_read and self._plan.is_durable and not self._plan.is_mergeable:
            return
        recovered = {each for each, number in self._serving.items() if number <= view}
        self.impaired -= recovered
        self.stale -= recovered

    def on_data_lost(self, host: int) -> None:
        """Record that a member has lost some or all of its data."""
        self.impaired.add(host)
        self._serving.pop(host, None)
        for hosts in (self.stale, self.wiped, self.foreign, self.proven):
            hosts.discard(host)

    def start_over(self) -> None:
        """Record that the operator has prepared all members for a new cluster."""
        self.impaired = {*HOSTS} - self.peers
        self.stale, self.foreign, self.proven = set(), set(), set()
        self.is_bootstrapped, self._is_restored = False, True
        self._voters.clear()
        self._serving.clear()

    @property
    def has_lost_majority(self) -> bool:
        """Whether all members that stored some committed write may have lost it."""
        gone = self.impaired | {*HOSTS} - self.peers
        return any(2 * len(voters & gone) > len(voters) for voters in self.voter_sets)

    @property
    def may_lose_writes(self) -> bool:
        """Whether the cluster may continue without some acknowledged writes.

        With a majority of its disks lost, a durable cluster must refuse to serve, unless what is
        left looks exactly like a new cluster or like one whose files were moved.
        """
        if self._plan.is_mergeable:
            return bool(self.impaired & self.peers) or not self._plan.is_durable
        if not self._plan.is_durable:
            return self.has_lost_majority
        if not self.is_bootstrapped:  # restored data is on one disk, which spares do not wait for
            return bool(self.impaired & self.peers or (self._is_restored and self._plan.spares))
        looks_new = len(self.peers - self.proven) >= self.size
        return self.has_lost_majority and (looks_new or bool(self.stale))

    def must_serve(self, healthy: set[int]) -> bool:
        """Return True if the given members, which can reach each other, must accept writes."""
        healthy = healthy - self.foreign
        intact = healthy - self.impaired
        expected = max((self.sizes[host] for host in healthy), default=0)
        is_complete = healthy == self.peers and len(healthy) >= expected
        if is_complete and not self._plan.is_durable:
            return all(
                voters <= healthy or _is_majority(intact, voters) for voters in self.voter_sets
            )
        can_refill = is_complete and all(
            voters <= healthy and 2 * len(voters & intact) >= len(voters)
            for voters in self.voter_sets
        )
        if not self.is_bootstrapped:
            return (is_complete and intact == self.peers) or (
                can_refill and healthy - intact <= self.wiped
            )
        if self._plan.is_mergeable:
            return bool(intact & self.proven)
        return can_refill or all(_is_majority(intact, voters) for voters in self.voter_sets)


def _is_majority(members: set[int], voters: frozenset[int]) -> bool:
    return 2 * len(voters & members) > len(voters)
