"""Commit tracking during normal operation.

An entry is committed when two conditions hold:

1. *Every* participant has received it. In Viewstamped Replication the primary makes the logs of a
   view prefixes of each other. A process group does not: while a ring breaks up, its members can
   deliver different messages. This condition confines such differences to uncommitted entries, so
   the longest log of the latest view still contains all committed ones.
2. A majority of the voters has stored it. A slow disk in the minority therefore delays nothing.

Safe delivery proves the first condition without acknowledgements, because the daemon of every
participant then holds the message and all its predecessors.
"""

from unisono.replicated._log.protocol.configuration import Configuration, ProcessId, is_quorum
from unisono.replicated._log.protocol.log import Position
from unisono.replicated._log.protocol.messages import PrepareOk, StartView


class ActiveView:
    """A view in which this replica takes part, and the acknowledgements received in it."""

    def __init__(self, start: StartView, configurations: tuple[Configuration, ...]) -> None:
        self.id = start.view_id
        self.record = start.record
        self.uses_safe_delivery = start.uses_safe_delivery
        self.warning = start.warning
        self.first_index = start.position.index + 1
        """The index of the view record."""
        self.participants = {each.process: each for each in start.record.participants}
        self.is_established = False
        """Whether the view record has been executed here, after which requests may be sent."""
        self._configurations = configurations
        self._is_durable = start.record.configuration.is_durable
        self._received = dict.fromkeys(self.participants, 0)
        self._received_by_all = 0
        self._stored: dict[bytes, int] = {}
        self._stored_by_majority = 0
        self._reported_received = self._reported_stored = 0

    @property
    def commit_index(self) -> int:
        """The highest index that this view has committed, or 0."""
        if self._is_durable:
            return min(self._received_by_all, self._stored_by_majority)
        return self._received_by_all  # the participants include a majority of the voters

    def on_safe_delivery(self, index: int) -> None:
        """Record that the entry at `index` was delivered safely in a regular configuration."""
        if self.uses_safe_delivery:
            self._received_by_all = index

    def on_received(self, process: ProcessId, index: int) -> None:
        """Record that a participant's log matches ours up to `index`."""
        if index >= self.first_index:
            self._received[process] = index
            self._received_by_all = max(self._received_by_all, min(self._received.values()))
            self._retire_configurations()

    def on_stored(self, process: ProcessId, index: int) -> None:
        """Record that a participant has stored this view's log up to `index`.

        Entries from earlier views commit only together with the view record. Until a majority has
        stored that, a later view could still prefer a log without them.
        """
        member = self.participants[process].member
        if index >= self.first_index and index > self._stored.get(member, 0):
            self._stored[member] = index
            self._stored_by_majority = min(
                configuration.majority_index(self._stored) for configuration in self._configurations
            )
            self._retire_configurations()

    def _retire_configurations(self) -> None:
        """Stop counting the earlier voters once the view record has committed."""
        if self.commit_index:
            self._configurations = self._configurations[-1:]

    def has_stored(self, member: bytes, index: int) -> bool:
        """Return True if a member has reported in this view that it has stored up to `index`."""
        return self._stored.get(member, 0) >= index

    def owes_acknowledgement(self, head: Position, stored: int) -> bool:
        """Return True if the others need to hear of this replica's progress."""
        is_implied = self.uses_safe_delivery and self._reported_received > 0
        has_received = head.index > self._reported_received and not is_implied
        has_stored = self._is_durable and stored > self._reported_stored
        return has_received or has_stored

    def take_acknowledgement(self, head: Position, stored: int) -> PrepareOk | None:
        """Return an acknowledgement if one is owed."""
        if not self.owes_acknowledgement(head, stored):
            return None
        self._reported_received, self._reported_stored = head.index, stored
        return PrepareOk(self.id, head, stored)

    def find_evictable(self, head: int, *, needs_quorum: bool) -> set[ProcessId]:
        """Return the participants that hold up the next entry, if the view can spare them."""
        awaited = max(self._received_by_all + 1, self.first_index)
        if awaited > head or (self.uses_safe_delivery and self._received_by_all):
            return set()
        late = {process for process, index in self._received.items() if index < awaited}
        others = {each.member for each in self.record.participants if each.process not in late}
        can_continue = is_quorum(self._configurations, others) if needs_quorum else bool(others)
        return late if can_continue else set()
