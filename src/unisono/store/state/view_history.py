"""The store's recent views, from which every member derives the same history. It needs level 7.

Times are on the store's clock, which also counts the time in which no member ran. A view enters the
history once `downtime` has settled that clock. Its members then add a `ViewReport`, because the log
says neither who the primary is nor when the previous view has stopped serving.
"""

from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from unisono.replication.protocol.log import ViewRecord
from unisono.store.state.operations import ViewEnding, ViewReport
from unisono.store.state.tables import UNSET

VIEWS_MAX: Final = 64
"""A member that fails and returns takes two. All are part of the summary that members compare."""


class PastView(Struct, array_like=True):
    """A view. Members have their stored names, and times are those of the store's clock."""

    index: int
    number: int
    absent: tuple[str, ...]
    """The voters that take no part."""
    joined: tuple[str, ...]
    """The members that took no part in the previous view."""
    restarted: tuple[str, ...]
    """The members that were another process in the previous view."""
    has_survivor: bool
    """Whether any process has also been in the previous view."""
    served_ms: int = 0
    """The latest time at which the log shows that the previous view served."""
    began_ms: int = 0
    primary: str = ""
    """Empty until a member has reported it."""
    ending: ViewEnding | None = None
    """That of the previous view, from the member that noticed it first, with the first wait."""


class ViewHistory(Struct, array_like=True):
    """The replicated state. It is part of the `DowntimeRecord`."""

    cluster: bytes = b""
    views: list[PastView] = []
    clients: dict[bytes, bytes] = {}
    """The client IDs of the participants of the last of `views`, by their member IDs."""
    served_ms: int = 0
    """The latest time at which the log shows that this view served."""
    pending: PastView | None = None
    """The current view, while its time is not settled."""

    def start_view(self, index: int, view: ViewRecord, clock_ms: int) -> None:
        """Execute a view record. `clock_ms` is the time of the last tick."""
        if view.configuration.cluster != self.cluster:
            # The time since a backup was taken would otherwise count as an outage.
            self.cluster = view.configuration.cluster
            self.views = []
            self.clients = {}
        present = {each.member for each in view.participants}
        returning = [each for each in view.participants if each.member in self.clients]
        restarted = [each.name for each in returning if each.client != self.clients[each.member]]
        joined = [each.name for each in view.participants if each.member not in self.clients]
        absent = [each.name for each in view.configuration.voters if each.id not in present]
        self.pending = PastView(
            index,
            view.number,
            absent=tuple(sorted(absent)),
            joined=tuple(sorted(joined)),
            restarted=tuple(sorted(restarted)),
            has_survivor=len(restarted) < len(returning),
            served_ms=max(self.served_ms, clock_ms),
        )

    def on_settled(self, members: dict[bytes, bytes], clock_ms: int) -> None:
        """Add the current view, which begins to serve. `members` has their IDs by client ID."""
        view = self.pending
        assert view is not None
        view.began_ms = clock_ms
        view.served_ms = min(view.served_ms, clock_ms)
        self.views = [*self.views, view][-VIEWS_MAX:]
        self.clients = {member: client for client, member in members.items()}
        self.served_ms = clock_ms
        self.pending = None

    def on_served(self, at_ms: int) -> None:
        """Note that an entry from that time has been committed."""
        # Before a view is settled, it may commit entries that were composed during the outage.
        if self.served_ms < at_ms < UNSET and self.pending is None:
            self.served_ms = at_ms

    def add_report(self, report: ViewReport) -> None:
        """Execute a member's report, which may arrive in a later view."""
        for view in self.views:
            if view.index == report.view_index:
                view.primary = report.primary or view.primary  # a late report may not know it
                endings = [*filter(None, [view.ending, report.ending])]
                view.ending = _combine(endings) if endings else None


def _combine(endings: list[ViewEnding]) -> ViewEnding:
    """Return what several members' accounts of one ending amount to."""
    # A member that was frozen, or has restarted since, notices the end too late.
    first = min(endings, key=lambda each: each.noticed_ms)
    # That one may have been idle, and would hide for how long the clients of another have waited.
    return replace(first, stalled_ms=min(each.stalled_ms for each in endings))
