"""Each node's delivery order and current view, collected from the trace for scenarios.

This module only records; verification is left to the checkers.
"""

from dataclasses import dataclass

from tests.simulation.campaign_cluster import TWIN_INCARNATION_OFFSET
from tests.simulation.trace_text import TraceText
from unisono._base.ids import NodeId
from unisono.testing.simulator import trace


@dataclass(slots=True)
class ViewState:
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
        self.view_states: dict[NodeId, ViewState] = {}
        """The view state of each running daemon."""
        self._lines = lines

    def add_record(self, record: trace.Record) -> None:
        """Update the log from a trace record. Records of twins are ignored."""
        process = getattr(record, "process", None)
        if process is not None and process.incarnation > TWIN_INCARNATION_OFFSET:
            return
        match record:
            case trace.Delivered():
                if record.key in self.counted or record.key in self._lines.texts:
                    self.orders.setdefault(str(record.process.node), []).append(record.key)
            case trace.GroupDelivered():
                name = self._lines.name(record.member)
                self.orders.setdefault(name, []).append(record.key)
            case trace.Booted():
                self.view_states[record.process.node] = ViewState()
            case trace.Crashed():
                self.view_states.pop(record.process.node, None)
            case trace.Installed():
                view_state = self.view_states[record.process.node]
                view_state.synced = False
                if record.regular:
                    view_state.ring, view_state.members = record.ring, record.members
            case trace.Synced():
                self.view_states[record.process.node].synced = True
            case _:
                pass
