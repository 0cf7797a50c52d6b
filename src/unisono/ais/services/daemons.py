"""The daemons that share the state, and what they have announced in the current view."""

from typing import Final, NamedTuple

from unisono.ais.wire.messages import Announcement
from unisono.ais.wire.objects import ConnectionId
from unisono.ais.wire.records import Record
from unisono.ais.wire.versions import NO_LEVEL

INCARNATIONS_MAX: Final = 4
"""The number of daemons per node whose last connection is remembered."""


class DaemonProcess(NamedTuple):
    """A daemon's identity in the process group."""

    node: int
    pid: int


class Daemons(Record):
    """The membership according to the last view record."""

    processes: tuple[DaemonProcess, ...]
    """The daemons in the group, even if they are lagging."""
    voters: tuple[int, ...]
    """The nodes of the voters, even if they are absent.

    One of two voters that has taken over is listed twice, which makes it a majority.
    """
    announcements: dict[int, Announcement]
    """The announcements made in this view, by node."""

    @property
    def nodes(self) -> set[int]:
        """The nodes whose daemons are in the group."""
        return {each.node for each in self.processes}

    @property
    def has_majority_announced(self) -> bool:
        """Whether a majority of the voters has made its announcement in this view."""
        count = sum(node in self.announcements for node in self.voters)
        return 2 * count > len(self.voters) or not self.voters

    def find_restarted(self, previous: "Daemons") -> set[int]:
        """Return the nodes whose daemon has been replaced since the previous view."""
        unchanged = {each.node for each in self.processes if each in previous.processes}
        return (self.nodes & previous.nodes) - unchanged

    def choose_level(self, current: int) -> int:
        """Return the highest format level that all daemons accept.

        An absent voter may still run an older release, so the level rises only once every voter has
        announced its range. One announcement is enough to lower it, which prepares a rollback.
        """
        ranges = [each.levels for each in self.announcements.values()]
        highest = min(each.high for each in ranges)
        is_complete = self.announcements.keys() >= {*self.nodes, *self.voters}
        lowest = max(each.low for each in ranges)
        if highest < lowest or (highest > current and not is_complete):
            return lowest if current == NO_LEVEL else current
        return highest

    def agree_on_settings(self, digest: bytes) -> bool:
        """Return True if every daemon in the group has announced the settings with this digest."""
        return all(
            node in self.announcements and self.announcements[node].settings == digest
            for node in self.nodes
        )


class ConnectionHistory(Record):
    """The last connection that each of the recent daemons has announced.

    A daemon can stop after it has accepted a client's request but before the CONNECT is committed.
    This record tells such a connection from one that has merely been forgotten.
    """

    last_numbers: dict[int, dict[int, int]]
    """The highest connection number, by node and incarnation."""

    def add(self, connection: ConnectionId) -> None:
        """Record a connection, or a daemon that has none yet."""
        numbers = self.last_numbers.setdefault(connection.node, {})
        number = max(connection.number, numbers.get(connection.incarnation, 0))
        numbers[connection.incarnation] = number
        if len(numbers) > INCARNATIONS_MAX:
            del numbers[min(numbers)]

    def was_never_announced(self, connection: ConnectionId, successor: ConnectionId) -> bool:
        """Return True if a predecessor of `successor`'s daemon never announced `connection`."""
        if connection.node != successor.node or connection.incarnation >= successor.incarnation:
            return False
        last = self.last_numbers.get(connection.node, {}).get(connection.incarnation)
        return last is not None and connection.number > last
