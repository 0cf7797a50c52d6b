"""The daemon's attention to configured nodes that it cannot reach.

`NodelistCheck` finds out whether a node outside the ring lacks a member in its nodelist.
`AbsentNodes` warns about those that have never joined, and `retry_unresolved_names` looks up the
addresses that did not resolve when the configuration was read.
"""

import asyncio
import socket
from collections.abc import Callable, Collection
from contextlib import suppress
from struct import Struct
from typing import Final

from unisono._base.ids import NodeId
from unisono._base.limits import NODES_MAX
from unisono._base.log_events import Log, LogEvent
from unisono._os.blocking_calls import BlockingCalls
from unisono.engine.config.settings import NodeSettings, Settings
from unisono.engine.driver.peer_resolver import Resolve, look_up
from unisono.engine.net.links.events import CONTROL_BYTES_MAX, ControlReceived, SendControl, Topic

ABSENCE_TIMEOUT_SECONDS: Final = 30
POLL_INTERVAL_SECONDS: Final = 5
LOOKUP_INTERVAL_SECONDS: Final = 3.0
_MEMBERS: Final = b"\x01"
_UNLISTED: Final = b"\x02"
_NODE: Final = Struct("<I")
_NODES_PER_MESSAGE: Final = (CONTROL_BYTES_MAX - 1) // _NODE.size


class NodelistCheck:
    """Both sides of a check of whether the nodes outside the ring list all of its members.

    The health monitor keeps out a node that ignores a member, but sees only a broken pair. This
    check names the cause on both sides. A request lists the ring's members, and a node that lacks
    one of them replies with that ID. Both are control messages: one byte for the kind, then 32-bit
    node IDs. Nothing is sent while all configured nodes are members.
    """

    __slots__ = ("_logged", "_members", "_on_log", "_send", "_settings", "malformed")

    def __init__(
        self,
        settings: Callable[[], Settings],
        members: Callable[[], Collection[NodeId]],
        *,
        send: Callable[[SendControl], None],
        on_log: Callable[[Log], None],
    ) -> None:
        self._settings = settings
        self._members = members
        self._send = send
        self._on_log = on_log
        self._logged: set[tuple[LogEvent, NodeId]] = set()
        """What has been logged about each peer since it was last a member."""
        self.malformed = 0

    def poll(self) -> None:
        """Send the list of members to each configured node that is not one of them."""
        members = sorted(self._members())
        self._logged = {entry for entry in self._logged if entry[1] not in members}
        if len(members) < 2:  # a node that does not list this one would not receive the request
            return
        packed = [_NODE.pack(node) for node in members]
        for node in self._listed().difference(members):
            for start in range(0, len(packed), _NODES_PER_MESSAGE):
                payload = _MEMBERS + b"".join(packed[start : start + _NODES_PER_MESSAGE])
                self._send(SendControl(node, Topic.CONFIGURATION, payload))

    def on_control(self, message: ControlReceived) -> None:
        """Process a control message of any topic."""
        if message.topic is not Topic.CONFIGURATION:
            return
        peer, kind, body = message.node, message.payload[:1], message.payload[1:]
        if kind not in (_MEMBERS, _UNLISTED) or not body or len(body) % _NODE.size:
            self.malformed += 1
            return
        nodes = {node for (node,) in _NODE.iter_unpack(body)}
        if kind == _UNLISTED:
            text = f"its nodelist does not contain node {min(nodes)}; compare the nodelists"
            self._log_once(peer, Log(LogEvent.NODE_MISCONFIGURED, peer, min(nodes), text))
        elif unlisted := nodes - self._listed():
            self._log_once(peer, Log(LogEvent.NODELIST_DIFFERS, min(unlisted), peer))
            self._send(
                SendControl(peer, Topic.CONFIGURATION, _UNLISTED + _NODE.pack(min(unlisted)))
            )

    def _listed(self) -> set[NodeId]:
        return {node.node_id for node in self._settings().nodes}

    def _log_once(self, peer: NodeId, entry: Log) -> None:
        if (entry.event, peer) not in self._logged:
            self._logged.add((entry.event, peer))
            self._on_log(entry)


class AbsentNodes:
    """A periodic check for configured nodes that have never been members.

    Each node is reported at most once, and nodes that time out together share one log line. Former
    members are not reported, because their departure has already been logged.
    """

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


async def retry_unresolved_names(
    settings: Callable[[], Settings],
    on_resolvable: Callable[[], None],
    *,
    resolve: Resolve = look_up,
    interval_seconds: float = LOOKUP_INTERVAL_SECONDS,
) -> None:
    """Call `on_resolvable` whenever an unresolved name resolves, and return once none is left.

    A node runs without such a link until a lookup succeeds. The settings are then derived again
    from the running configuration, so that the new address passes the usual validation.
    """
    calls = BlockingCalls("look-up", 1)
    try:
        while names := _unresolved_names(settings()):
            await asyncio.sleep(interval_seconds)
            for name in names:
                with suppress(OSError, UnicodeError):
                    await calls.run(resolve, name, socket.AF_UNSPEC)
                    on_resolvable()
    finally:
        calls.close()


def _unresolved_names(settings: Settings) -> list[str]:
    return [node.names[link] for node in settings.nodes for link in node.unresolved_links]
