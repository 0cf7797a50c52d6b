"""The cluster membership service (CLM).

Each node derives its own view from the ring, so the service also works without quorum. A node
reports only its own start time, and clients cannot change anything. Each view is published once,
when all members have reported their start times or after one second.
"""

from collections.abc import Iterable
from typing import Final

from unisono._base.errors import CsError
from unisono.ais.limits import AIS_BOOT_TIME_WAIT_NS
from unisono.ais.services.arguments import check_timeout
from unisono.ais.services.context import RequestError
from unisono.ais.wire.clm import (
    ANY_NUMBER,
    LOCAL_NODE,
    UNKNOWN_TIME,
    Change,
    ClusterNode,
    ClusterView,
    GetNode,
    StopTracking,
    Track,
    TrackCluster,
    ViewNode,
)
from unisono.ais.wire.messages import DONE
from unisono.ais.wire.objects import END, ConnectionId, Done, Notification, add_duration

_CHANGES: Final = Track.CHANGES | Track.CHANGES_ONLY


class Membership:
    """One node's view of the cluster membership."""

    def __init__(self, me: int) -> None:
        self._node_id = me
        self._number = 0
        self._nodes: dict[int, ClusterNode] = {}
        """The members of the newest view."""
        self._published: dict[int, ClusterNode] = {}
        """The members of the last view that was published to clients."""
        self._booted: dict[int, int] = {}
        """The start time that each member has reported."""
        self._trackers: dict[ConnectionId, int] = {}
        """The tracking flags of each connection."""
        self._notifications: list[Notification] = []
        self._deadline = END

    # -- Input from the ring -----------------------------------------------------------------------

    def change_view(self, number: int, members: Iterable[ClusterNode], now: int) -> None:
        """Install a new view, given the members as the configuration describes them."""
        self._number = max(number, self._number + 1)
        previous = self._nodes
        self._nodes = {}
        for node in sorted(members, key=lambda item: item.node):
            known = previous.get(node.node)
            view = known.initial_view if known else self._number
            self._nodes[node.node] = node._replace(is_member=True, initial_view=view)
        stayed = previous.keys() & self._nodes.keys()
        self._booted = {node: time for node, time in self._booted.items() if node in stayed}
        self._deadline = add_duration(now, AIS_BOOT_TIME_WAIT_NS)
        self._publish_if_known()

    def record_boot_time(self, sender: int, booted: int) -> None:
        """Record a node's start time, which it reports in every view."""
        if sender in self._nodes:
            self._booted[sender] = booted
            if self._deadline < END:
                self._publish_if_known()
            else:
                self._publish()

    def deadline(self) -> int:
        """Return the time at which to call `expire`, or `END` if nothing is pending."""
        return self._deadline

    def expire(self, now: int) -> None:
        """Publish an overdue view without waiting for nodes whose daemons may not be running."""
        if now >= self._deadline:
            self._publish()

    def _publish_if_known(self) -> None:
        if self._nodes.keys() <= self._booted.keys():
            self._publish()

    def _publish(self) -> None:
        self._deadline = END
        previous, self._published = (
            self._published,
            {
                ident: node._replace(booted=self._booted.get(ident, UNKNOWN_TIME))
                for ident, node in self._nodes.items()
            },
        )
        changed = []
        for ident, node in self._published.items():
            known = previous.get(ident)
            change = Change.JOINED if known is None else Change.RECONFIGURED
            changed.append(ViewNode(node, Change.NO_CHANGE if known == node else change))
        for ident in sorted(previous.keys() - self._published.keys()):
            changed.append(ViewNode(previous[ident]._replace(is_member=False), Change.LEFT))
        for connection, flags in self._trackers.items():
            nodes = tuple(view_node for view_node in changed if self._is_tracked(view_node, flags))
            if any(node.change != Change.NO_CHANGE for node in nodes):
                view = ClusterView(self._number, nodes, len(self._published))
                self._notifications.append(Notification(connection, view))

    def _is_tracked(self, node: ViewNode, flags: int) -> bool:
        if flags & Track.LOCAL and node.node.node != self._node_id:
            return False
        return bool(flags & Track.CHANGES) or node.change != Change.NO_CHANGE

    # -- Local clients -----------------------------------------------------------------------------

    def ask(
        self, connection: ConnectionId, request: TrackCluster | StopTracking | GetNode
    ) -> ClusterView | ClusterNode | Done:
        """Return the result of a membership request, or raise `RequestError`."""
        match request:
            case TrackCluster():
                return self._track(connection, request)
            case StopTracking():
                if self._trackers.pop(connection, None) is None:
                    raise RequestError(
                        CsError.NOT_EXIST, "membership tracking has not been started"
                    )
                return DONE
            case GetNode(node, timeout):
                check_timeout(timeout)
                self._check_known()
                member = self._published.get(self._node_id if node == LOCAL_NODE else node)
                if member is None:
                    raise RequestError(
                        CsError.INVALID_PARAM, f"node {node} is not a cluster member"
                    )
                return member

    def _check_known(self) -> None:
        if not self._published:
            raise RequestError(CsError.TRY_AGAIN, "the cluster membership is not known yet")

    def _track(self, connection: ConnectionId, request: TrackCluster) -> ClusterView:
        flags, has_callback, nodes_max = request
        changes = flags & _CHANGES
        if not flags & ~Track.LOCAL or flags & ~15 or changes == _CHANGES:
            raise RequestError(
                CsError.BAD_FLAGS,
                f"invalid tracking flags {flags:#x}: expected CURRENT, one of CHANGES and "
                "CHANGES_ONLY, or both",
            )
        if nodes_max == 0 or nodes_max < ANY_NUMBER:
            raise RequestError(
                CsError.INVALID_PARAM,
                f"nodes_max must be positive or {ANY_NUMBER}, got {nodes_max}",
            )
        if changes and not has_callback:
            raise RequestError(CsError.INIT, "tracking changes requires a callback")
        nodes: tuple[ViewNode, ...] = ()
        if flags & Track.CURRENT:
            self._check_known()
            all_flags = flags | Track.CHANGES
            current = (ViewNode(node, Change.NO_CHANGE) for node in self._published.values())
            nodes = tuple(
                view_node for view_node in current if self._is_tracked(view_node, all_flags)
            )
        if ANY_NUMBER < nodes_max < len(nodes):
            raise RequestError(
                CsError.NO_SPACE,
                f"result buffer too small: {len(nodes)} nodes, but room for {nodes_max}",
                len(nodes),
            )
        if changes:
            self._trackers[connection] = flags
        return ClusterView(self._number, nodes, len(self._published))

    def leave(self, connection: ConnectionId) -> None:
        """Stop tracking for a client that has disconnected."""
        self._trackers.pop(connection, None)

    def drain(self) -> list[Notification]:
        """Return and clear the pending notifications."""
        notifications, self._notifications = self._notifications, []
        return notifications
