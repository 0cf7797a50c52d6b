"""The intervals of network outages and node pauses, extracted from a trace for plotting.

Overlapping cuts combine as they do in the network. Memory use is bounded, and faults that this
module does not recognise are ignored.
"""

import re
from collections import deque
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from unisono._base.ids import NodeId
from unisono.testing.simulator import trace

OUTAGES_KEPT_MAX: Final = 1_000
"""The maximum number of bands, and of node intervals, that are kept. The oldest are dropped."""
CONCURRENT_OUTAGES_MAX: Final = 8
"""The maximum number of simultaneous outages that are tracked."""
TEXT_CHARS_MAX: Final = 120
"""The maximum length of a band's label."""

_SIDES: Final = r"\d+(?:,\d+)*(?: \| \d+(?:,\d+)*)*"
_BEGIN: Final = re.compile(rf"(cut|flap|clog) ({_SIDES}|.*?)(?: every .*)?")
_END: Final = re.compile(r"(rejoin|unflap|unclog) (.*)")
_BEGUN_BY: Final = {"rejoin": "cut", "unflap": "flap", "unclog": "clog"}
_NODE_FAULT: Final = re.compile(r"(pause|freeze|resume|slow) (\d+)(?: x(\d+))?")


class _Outage(NamedTuple):
    """An ongoing network fault. `sides` is empty unless it is a partition."""

    text: str
    sides: tuple[tuple[int, ...], ...]


@dataclass(slots=True)
class _Band:
    """An interval during which the same set of outages is in effect."""

    begin: int
    end: int
    outages: tuple[_Outage, ...]


class FaultTimeline:
    """The fault intervals of one run."""

    def __init__(self) -> None:
        self._bands: deque[_Band] = deque(maxlen=OUTAGES_KEPT_MAX)
        self._node_intervals: deque[tuple[NodeId, int, int, str]] = deque(maxlen=OUTAGES_KEPT_MAX)
        self._active: list[_Outage] = []
        self._since = 0
        self._affected_since: dict[tuple[NodeId, str], int] = {}
        self._running: set[NodeId] = set()

    def add_record(self, record: trace.Record) -> None:
        """Process the next trace record."""
        match record:
            case trace.FaultsCleared():
                self.end(record.time)
            case trace.Booted():
                self._running.add(record.process.node)
            case trace.Crashed():
                self._running.discard(record.process.node)
                self._recover(record.process.node, "asleep", record.time)
            case trace.Faulted():
                self._fault(record.time, record.description)
            case _:
                pass

    def end(self, time: int) -> None:
        """Close all open intervals at `time`."""
        self._change(time, [])
        for node, kind in list(self._affected_since):
            self._recover(node, kind, time)

    def _fault(self, time: int, description: str) -> None:
        if description == "heal":
            self._change(
                time, [outage for outage in self._active if not outage.text.startswith("cut")]
            )
        elif node_fault := _NODE_FAULT.fullmatch(description):
            self._on_node_fault(time, NodeId(int(node_fault[2])), node_fault[1], node_fault[3])
        elif begin := _BEGIN.fullmatch(description):
            sides = () if begin[1] == "clog" else _parse_sides(begin[2])
            new = _Outage(f"{begin[1]} {begin[2]}", sides)
            self._change(time, [*self._active, new])
        elif end := _END.fullmatch(description):
            text = f"{_BEGUN_BY[end[1]]} {end[2]}"
            left = list(self._active)
            ended = next((outage for outage in left if outage.text == text), None)
            if ended is not None:
                left.remove(ended)
            self._change(time, left)

    def _change(self, time: int, active: list[_Outage]) -> None:
        if self._active and time > self._since:
            self._bands.append(_Band(self._since, time, tuple(self._active)))
        self._active, self._since = active[-CONCURRENT_OUTAGES_MAX:], time

    def _on_node_fault(self, time: int, node: NodeId, verb: str, factor: str | None) -> None:
        kind = "slow" if verb == "slow" else "asleep"
        if verb == "resume" or factor == "1":
            self._recover(node, kind, time)
        elif node in self._running:
            self._affected_since.setdefault((node, kind), time)

    def _recover(self, node: NodeId, kind: str, time: int) -> None:
        begin = self._affected_since.pop((node, kind), None)
        if begin is not None:
            self._node_intervals.append((node, begin, time, kind))

    def bands(self, nodes: list[NodeId]) -> list[list[Any]]:
        """Return `[begin, end, label, partition per lane]` rows; -1 means not partitioned."""
        return [
            [band.begin, band.end, _text(band.outages), _partition_numbers(band.outages, nodes)]
            for band in self._bands
        ]

    def node_intervals(self, lanes: dict[NodeId, int]) -> list[list[Any]]:
        """Return `[lane, begin, end, "asleep" or "slow"]` rows."""
        return [[lanes[node], *rest] for node, *rest in self._node_intervals if node in lanes]


def _parse_sides(text: str) -> tuple[tuple[int, ...], ...]:
    """Parse sides such as `1,2 | 3`. Return an empty tuple if the text describes links."""
    if not re.fullmatch(_SIDES, text):
        return ()
    return tuple(tuple(map(int, side.split(","))) for side in text.split(" | "))


def _text(outages: tuple[_Outage, ...]) -> str:
    text = "; ".join(outage.text for outage in outages)
    return text if len(text) <= TEXT_CHARS_MAX else text[: TEXT_CHARS_MAX - 1] + "…"


def _partition_numbers(outages: tuple[_Outage, ...], nodes: list[NodeId]) -> list[int]:
    """Return a partition number for each node, equal for nodes on the same sides of every cut."""
    cuts = [outage.sides for outage in outages if outage.sides]
    if not cuts:
        return [-1] * len(nodes)
    signatures = [
        tuple(
            tuple(number for number, side in enumerate(sides) if node in side) or (-node,)
            for sides in cuts
        )
        for node in nodes
    ]
    first = list(dict.fromkeys(signatures))
    return [first.index(signature) for signature in signatures]
