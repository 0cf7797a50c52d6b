"""A partitioner whose ring also follows changes of weight."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tooz import coordination, hashring, partitioner


class Partitioner(partitioner.Partitioner):
    """A partitioner that copies the group's members and weights into its ring after each change.

    tooz's own class reads a weight only when a member joins, and lists the members before it starts
    to watch them, so two processes can end up with different rings.
    """

    def __init__(
        self,
        coordinator: coordination.CoordinationDriver,
        group_id: bytes,
        partitions: int,
        read_members: Callable[[], dict[bytes, Any]],
        update_hooks: list[Callable[[], None]],
    ) -> None:
        self.partitions = partitions
        self.group_id = group_id
        self.ring = hashring.HashRing([], partitions=partitions)
        self._coord = coordinator
        self._read_members = read_members
        self._update_hooks = update_hooks
        coordinator.watch_join_group(group_id, self._refresh)
        coordinator.watch_leave_group(group_id, self._refresh)
        update_hooks.append(self._refresh)
        self._set_members(coordinator.get_members_with_capabilities(group_id).get())

    def stop(self) -> None:
        """Stop following the group."""
        self._coord.unwatch_join_group(self.group_id, self._refresh)
        self._coord.unwatch_leave_group(self.group_id, self._refresh)
        self._update_hooks.remove(self._refresh)

    def _refresh(self, event: object = None) -> None:
        self._set_members(self._read_members())

    def _set_members(self, members: dict[bytes, Any]) -> None:
        weights = {
            member: capabilities.get("weight", 1) if isinstance(capabilities, dict) else 1
            for member, capabilities in members.items()
        }
        for member, weight in [*self.ring.nodes.items()]:
            if weights.get(member) != weight:  # adding it again would keep its old points
                self.ring.remove_node(member)
        for member in sorted(weights.keys() - self.ring.nodes.keys()):
            self.ring.add_node(member, weights[member])
