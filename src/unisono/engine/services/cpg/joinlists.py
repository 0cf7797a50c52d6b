"""The join lists that nodes exchange during CPG synchronisation.

Lists are accepted only while the phase is open, and those of an aborted phase are discarded. A node
that was missing from any configuration since the last complete synchronisation counts as down, even
if it has since returned.

See joinlist_messages and my_old_member_list in Corosync's exec/cpg.c.
"""

from unisono._base.ids import NodeId
from unisono.engine.limits import CPG_PROCESSES_MAX
from unisono.engine.wire.service.cpg import Process


class Joinlists:
    """The join lists of the current phase, and the nodes that survived any aborted phases."""

    __slots__ = ("_is_open", "_left", "_lists", "old_members", "survivors")

    def __init__(self) -> None:
        self.old_members: frozenset[NodeId] = frozenset()
        """The members at the last complete synchronisation."""
        self.survivors: frozenset[NodeId] = frozenset()
        """The `old_members` that have been in every configuration since then."""
        self._lists: dict[NodeId, set[Process]] = {}
        self._left: set[tuple[NodeId, Process]] = set()
        """The leaves delivered in this phase. An older join list must not revive these processes.
        """
        self._is_open = False

    @property
    def down(self) -> frozenset[NodeId]:
        """The nodes that have left since the last complete synchronisation."""
        return self.old_members - self.survivors

    def begin(self, survivors: frozenset[NodeId]) -> None:
        """Update the survivors for a new regular configuration."""
        assert not self._is_open, (
            "the previous phase must be finished or aborted before a new configuration"
        )
        self.survivors &= survivors

    def open(self) -> None:
        """Start accepting join lists."""
        self._is_open = True

    def close(self) -> dict[NodeId, set[Process]]:
        """End the phase and return the collected processes, by node."""
        lists = self._lists
        self._lists = {}
        self._left = set()
        self._is_open = False
        return lists

    def install(self, members: frozenset[NodeId]) -> None:
        """Record the membership of a completed synchronisation."""
        self.old_members = members
        self.survivors = members

    def listed(self, origin: NodeId, processes: list[Process]) -> bool:
        """Add a node's join list. Return False if it is stale or exceeds the process limit."""
        count = sum(map(len, self._lists.values())) + len(processes)
        if not self._is_open or count > CPG_PROCESSES_MAX:
            return False
        alive = {process for process in processes if (origin, process) not in self._left}
        self._lists.setdefault(origin, set()).update(alive)
        return True

    def joined(self, origin: NodeId, process: Process) -> None:
        """Add a process to its node's list if the phase is open."""
        if self._is_open:
            self._left.discard((origin, process))
            self._lists.setdefault(origin, set()).add(process)

    def left(self, origin: NodeId, process: Process) -> None:
        """Remove a process from its node's list if the phase is open."""
        if self._is_open:
            self._left.add((origin, process))
            self._lists.get(origin, set()).discard(process)
