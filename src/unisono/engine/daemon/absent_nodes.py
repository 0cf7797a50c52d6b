"""Warnings about configured nodes that have never joined the ring.

Each node is reported at most once, and nodes that time out together share one log line. Former
members are not reported, because their departure has already been logged.
"""

import asyncio
from collections.abc import Callable, Collection
from typing import Final

from unisono._base.ids import NodeId
from unisono._base.limits import NODES_MAX
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.settings import NodeSettings, Settings

ABSENCE_TIMEOUT_SECONDS: Final = 30
POLL_INTERVAL_SECONDS: Final = 5


class AbsentNodes:
    """A periodic check for configured nodes that have never been members."""

    __slots__ = (
        "_loop",
        "_members",
        "_reported_mismatches",
        "_on_log",
        "_absent_seconds",
        "_settings",
        "_timer",
        "on_poll",
    )

    def __init__(
        self,
        settings: Callable[[], Settings],
        members: Callable[[], Collection[NodeId]],
        *,
        on_log: Callable[[Log], None],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self._settings = settings
        self._members = members
        self._on_log = on_log
        self._loop = loop
        self._absent_seconds: dict[NodeId, int] = {}
        """Seconds that each node has been absent; the maximum once it has joined or been reported.
        """
        self._reported_mismatches: set[tuple[int, int]] = set()
        self._timer: asyncio.TimerHandle | None = None
        self.on_poll: Callable[[], None] = lambda: None
        """Called with every check, so that related checks need no timer of their own."""

    def start(self) -> None:
        """Check now and then every `POLL_INTERVAL_SECONDS`."""
        self.poll()
        self.on_poll()
        self._timer = self._loop.call_later(POLL_INTERVAL_SECONDS, self.start)

    def is_new_mismatch(self, node: int, other: int) -> bool:
        """Return True the first time that `node` is seen at the address configured for `other`."""
        if (node, other) in self._reported_mismatches or len(
            self._reported_mismatches
        ) >= NODES_MAX:
            return False
        self._reported_mismatches.add((node, other))
        return True

    def mark_explained(self, node: NodeId) -> None:
        """Do not report `node`, because the reason for its absence has been logged."""
        self._absent_seconds[node] = ABSENCE_TIMEOUT_SECONDS

    def close(self) -> None:
        """Stop checking."""
        if self._timer is not None:
            self._timer.cancel()

    def poll(self) -> None:
        """Add one interval to each node's absence and report the nodes that have timed out."""
        settings, members = self._settings(), self._members()
        before = self._absent_seconds
        self._absent_seconds = {
            node.node_id: ABSENCE_TIMEOUT_SECONDS
            if node.node_id in members
            else min(
                before.get(node.node_id, -POLL_INTERVAL_SECONDS) + POLL_INTERVAL_SECONDS,
                ABSENCE_TIMEOUT_SECONDS,
            )
            for node in settings.nodes
            if node.node_id != settings.node_id
        }
        missing = [
            node
            for node in settings.nodes
            if self._absent_seconds.get(node.node_id) == ABSENCE_TIMEOUT_SECONDS
            and before.get(node.node_id, 0) < ABSENCE_TIMEOUT_SECONDS
            and node.node_id not in members
        ]
        if missing:
            names = ", ".join(_format_node(node, settings) for node in missing)
            self._on_log(
                Log(LogEvent.NODE_ABSENT, missing[0].node_id, len(missing), _format_warning(names))
            )


def _format_warning(names: str) -> str:
    return (
        f"Not reachable for {ABSENCE_TIMEOUT_SECONDS} s: {names}. If unisonod is running there, "
        "compare transport, ringN_addr, nodeid and mcastport in the configuration files, and check "
        "that firewalls allow UDP"
    )


def _format_node(node: NodeSettings, settings: Settings) -> str:
    """Format a node and its addresses, as in `node 2 (192.0.2.2:5405)`."""
    linked = settings.transport.linked
    ports = {0: settings.transport.port}
    if linked is not None:
        ports = {link.number: link.port for link in linked.links}
    endpoints = [
        f"[{address}]:{ports[link]}" if ":" in address else f"{address}:{ports[link]}"
        for link, address in enumerate(node.addresses)
        if address and link in ports
    ]
    return f"node {node.node_id} ({' '.join(endpoints)})"
