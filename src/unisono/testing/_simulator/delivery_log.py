"""Each node's delivery order and current view, collected from the trace for scenarios.

This module only records; verification is left to the checkers.
"""

from dataclasses import dataclass

from unisono._base.ids import NodeId
from unisono.testing._simulator import trace
from unisono.testing._simulator.cluster import TWIN_LIVES
from unisono.testing._simulator.trace_text import TraceText


@dataclass(slots=True)
class Standing:
    """A running daemon's last regular view, and whether it has completed the sync."""

    ring: trace.Ring | None = None
    members: tuple[NodeId, ...] = ()
    synced: bool = False


class DeliveryLog:
    """The data behind the `order` and `together` commands."""

    def __init__(self, lines: TraceText) -> None:
        self.counted: set[int] = set()
        """The keys of ring messages that are counted but not printed."""
        self.orders: dict[str, list[int]] = {}
        """The keys of application messages in delivery order, by node or client name."""
        self.standings: dict[NodeId, Standing] = {}
        """The view state of each running daemon."""
        self._lines = lines

    def take(self, record: trace.Record) -> None:
        """Update the log from a trace record. Records of twins are ignored."""
        who = getattr(record, "who", None)
        if who is not None and who.life > TWIN_LIVES:
            return
        match record:
            case trace.Delivered():
                if record.key in self.counted or record.key in self._lines.texts:
                    self.orders.setdefault(str(record.who.node), []).append(record.key)
            case trace.GroupDelivered():
                name = self._lines.name(record.member)
                self.orders.setdefault(name, []).append(record.key)
            case trace.Booted():
                self.standings[record.who.node] = Standing()
            case trace.Crashed():
                self.standings.pop(record.who.node, None)
            case trace.Installed():
                standing = self.standings[record.who.node]
                standing.synced = False
                if record.regular:
                    standing.ring, standing.members = record.ring, record.members
            case trace.Synced():
                self.standings[record.who.node].synced = True
            case _:
                pass
