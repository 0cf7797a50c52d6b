"""A check of whether the nodes outside the ring list all of its members.

The health monitor keeps out a node that ignores a member, but sees only a broken pair. This check
names the cause on both sides. A request lists the ring's members, and a node that lacks one of them
replies with that ID. Both are control messages: one byte for the kind, then 32-bit node IDs.
"""

from collections.abc import Callable, Collection
from struct import Struct
from typing import Final

from unisono._base.ids import NodeId
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.settings import Settings
from unisono.engine.net.links.events import CONTROL_BYTES_MAX, ControlReceived, SendControl, Topic

_MEMBERS: Final = b"\x01"
_UNLISTED: Final = b"\x02"
_NODE: Final = Struct("<I")
_NODES_PER_MESSAGE: Final = (CONTROL_BYTES_MAX - 1) // _NODE.size


class NodelistCheck:
    """Both sides of the check. It sends nothing while all configured nodes are members."""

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
