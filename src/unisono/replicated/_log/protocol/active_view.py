"""A view that has started, and the rule that commits its entries.

An entry is committed once a majority of the voters has stored it. A slow disk in the minority
therefore delays nothing. In a cluster that keeps its data in memory, to receive is to store.

The view record must also have reached every participant, which each announces through the group.
Point-to-point messages are sent only after that, so none can arrive before its view.

If partitions merge, any one replica can start a view. Commits and reads then need an answer from
every participant, so that the quorums still intersect (Howard et al., "Flexible Paxos").
"""

from unisono.replicated._log.protocol.configuration import Configuration, ProcessId, is_quorum
from unisono.replicated._log.protocol.messages import StartView, ViewStarted


class ActiveView:
    """A view in which this replica takes part, and the acknowledgements received in it."""

    def __init__(
        self, start: StartView, configurations: tuple[Configuration, ...], *, needs_all: bool
    ) -> None:
        configuration = start.record.configuration
        self.id = start.view_id
        self.record = start.record
        self.primary = start.primary
        self.warning = start.warning
        self.first_index = start.position.index + 1
        """The index of the view record."""
        self.participants = {each.process: each for each in start.record.participants}
        self.voters = start.record.voting_processes
        self.quorum_size = configuration.quorum_size
        self.needs_all = needs_all
        """Whether every participant must receive each entry and confirm each read."""
        self.confirmers = (*self.participants,) if needs_all else self.voters
        """The participants whose confirmation of a read counts."""
        self.confirmations_needed = len(self.confirmers) if needs_all else self.quorum_size
        self.received = dict.fromkeys(self.participants, 0)
        """With `needs_all`, the last index that each participant is known to have received."""
        self.is_durable = configuration.is_durable
        self.is_established = False
        """Whether the view record has been executed here, after which requests may be sent."""
        self.commit_index = 0
        """The highest index that this view is known to have committed, or 0."""
        self.awaited = {*self.participants}
        """The participants that are not known to have the view record."""
        self.stored = dict.fromkeys(self.voters, 0)
        """The last index of this view that each voter has acknowledged."""
        self.surveyed: dict[ProcessId, int] = {}
        """The same according to `ViewOk`, for operators. Reads rely on it committing nothing."""
        self.announced: ViewStarted | None = None
        self._configurations = configurations
        self._have_stored_record: set[bytes] = set()

    def on_started(self, process: ProcessId, *, is_stored: bool) -> None:
        """Record that a participant has the view record.

        Entries from earlier views commit only together with it. Until a majority has stored it, a
        later view could still prefer a log without them.
        """
        self.awaited.discard(process)
        if is_stored:
            self._have_stored_record.add(self.participants[process].member)
        if not self.awaited and is_quorum(self._configurations, self._have_stored_record):
            self.on_committed(self.first_index)

    def on_committed(self, index: int) -> None:
        """Record that the view has committed up to `index`, which retires the earlier voters."""
        self.commit_index = max(self.commit_index, index)
        self._configurations = self._configurations[-1:]
        self.awaited.clear()

    def on_stored(self, process: ProcessId, index: int) -> None:
        """Record that a participant has stored this view's log up to `index`."""
        stored = self.stored
        if process in stored and index > stored[process]:
            stored[process] = index
            if index > self.commit_index > 0:
                self._count()

    def on_received(self, process: ProcessId, index: int) -> None:
        """Record that a participant has this view's log up to `index`."""
        if self.needs_all and self.commit_index and index > self.received[process]:
            self.received[process] = index
            self._count()

    def _count(self) -> None:
        index = sorted(self.stored.values())[-self.quorum_size]
        if self.needs_all:
            index = min(index, *self.received.values())
        self.commit_index = max(self.commit_index, index)

    def has_stored(self, process: ProcessId, index: int) -> bool:
        """Return True if a participant has reported that it has stored up to `index`."""
        if (
            index <= self.first_index
            and self.participants[process].member in self._have_stored_record
        ):
            return True
        return max(self.stored.get(process, 0), self.surveyed.get(process, 0)) >= index

    def take_announcement(self, stored: int) -> ViewStarted | None:
        """Return what the others have yet to hear about this replica's view record."""
        announcement = ViewStarted(self.id, stored >= self.first_index)
        if announcement == self.announced:
            return None
        self.announced = announcement
        return announcement

    def can_spare(self, late: set[ProcessId]) -> bool:
        """Return True if a view could start without the given participants."""
        others = {each.member for each in self.record.participants if each.process not in late}
        return bool(others) if self.needs_all else is_quorum(self._configurations, others)

    def check_invariants(self, me: ProcessId) -> None:
        """Assert the rules for quorums. Each message names the failure."""
        voters, commit = len(self.record.configuration.current_ids), self.commit_index
        assert 2 * self.quorum_size > voters, "two disjoint quorums could commit different entries"
        assert len(self.stored) <= voters, "a disk counts that the next view need not ask"
        if self.needs_all:
            needed = len(self.participants)
            assert self.confirmations_needed == needed, "a read could miss a lone replica's view"
        if commit:
            assert commit >= self.first_index, "a later view could drop a committed entry"
            assert not self.awaited, "a message could reach a participant before its view"
        if commit > self.first_index and me == self.primary:  # a backup also takes its word
            copies = sum(index >= commit for index in self.stored.values())
            assert 2 * copies > voters, "the loss of a minority would lose a committed entry"
            if self.needs_all:
                received = min(self.received.values())
                assert received >= commit, "a participant could continue without a committed entry"
