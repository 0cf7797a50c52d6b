"""Rendering of a run as a self-contained HTML page.

A `Recorder` watches the trace and, optionally, the datagrams; it never inspects a state machine.
Its `FaultTimeline` turns the faults into the bands behind the plot. `render` makes the recording a
page that works offline, and `recording` does all of this for a block of code. The page's size is
bounded: older events are dropped, and the page reports how many.
"""

from __future__ import annotations

import json
import re
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from html import escape
from importlib.resources import files
from pathlib import Path
from typing import Any, Final, Generic, NamedTuple, Protocol, TypeVar

from unisono._base.ids import NodeId
from unisono.testing.simulator import trace
from unisono.testing.simulator.cluster import Cluster
from unisono.testing.simulator.network import DatagramKind, Inlet, kind_of

RARE_CHARS_MAX: Final = 900_000
"""The page's size budget for views, faults, starts and crashes."""
FREQUENT_CHARS_MAX: Final = 1_100_000
"""The size budget for frequent records, such as sends and deliveries."""
TOKENS_CHARS_MAX: Final = 400_000
"""The size budget for token passes."""
DATAGRAMS_CHARS_MAX: Final = 250_000
"""The size budget for other datagrams."""
ROW_CHARS: Final = 40
"""The approximate size of a record, excluding its text."""
ARRIVAL_CHARS: Final = 25
"""The approximate size of a datagram entry. A token pass has one more number."""
TEXT_CHARS_MAX: Final = 300
"""The length at which a record's text is truncated."""
LABEL_CHARS_MAX: Final = 120
"""The maximum length of a band's label."""
FAILURE_CHARS_MAX: Final = 10_000
"""The length at which an exception's message is truncated."""
OUTAGES_KEPT_MAX: Final = 1_000
"""The maximum number of bands, and of node intervals, that are kept. The oldest are dropped."""
CONCURRENT_OUTAGES_MAX: Final = 8
"""The maximum number of simultaneous outages that are tracked."""
_CATEGORIES: Final = {
    "Installed": "views",
    "Synced": "synced",
    "Sent": "sends",
    "Delivered": "deliveries",
    "Booted": "life",
    "Crashed": "life",
    "Faulted": "faults",
    "FaultsCleared": "faults",
    "ClientStarted": "clients",
    "ClientEnded": "clients",
    "GroupViewed": "clients",
    "GroupSent": "clients",
    "GroupDelivered": "clients",
    "GroupCommitted": "clients",
}
"""The page's filter category for each record type. Unlisted types fall under "other"."""
_FREQUENT: Final = frozenset({"sends", "deliveries", "other"})
_FREQUENT_KINDS: Final = frozenset({"GroupSent", "GroupDelivered", "GroupCommitted"})
_SIDES: Final = r"\d+(?:,\d+)*(?: \| \d+(?:,\d+)*)*"
_OUTAGE_BEGIN: Final = re.compile(rf"(cut|flap|clog) ({_SIDES}|.*?)(?: every .*)?")
_OUTAGE_END: Final = re.compile(r"(rejoin|unflap|unclog) (.*)")
_BEGUN_BY: Final = {"rejoin": "cut", "unflap": "flap", "unclog": "clog"}
_NODE_FAULT: Final = re.compile(r"(pause|freeze|resume|slow) (\d+)(?: x(\d+))?")
_T = TypeVar("_T")


@contextmanager
def recording(cluster: Cluster, seed: int, path: Path) -> Iterator[None]:
    """Record `cluster` during the block, then write the page, with the block's exception if any."""
    recorder = Recorder()
    recorder.tap(cluster)
    cluster.trace.watch(recorder)
    name = text = ""
    # Open the file first, so that a bad path cannot hide the failure of the run.
    with path.open("w", encoding="utf-8", errors="replace") as file:
        try:
            yield
        except BaseException as error:
            name = type(error).__name__
            lines = [str(error) or name, *getattr(error, "__notes__", ())]
            text = "\n".join(lines)[:FAILURE_CHARS_MAX]
            raise
        finally:
            digest, datagrams = cluster.trace.hexdigest(), cluster.network.delivered
            file.write(render(recorder, _Summary(seed, name, text, digest, cluster.now, datagrams)))


def render(recorder: Recorder, outcome: RunSummary) -> str:
    """Return the complete HTML page, with styles, scripts and data inlined."""
    folder = files("unisono.testing.simulator") / "page"
    styles = (files("unisono") / "_base" / "style.css", folder / "page.css")
    data = json.dumps(recorder.document(outcome), separators=(",", ":"), ensure_ascii=False)
    parts = {
        "TITLE": escape(f"Seed {outcome.seed}: {outcome.name or 'ok'}"),
        "STYLE": "".join(style.read_text(encoding="utf-8") for style in styles),
        "PLOT": (folder / "plot.js").read_text(encoding="utf-8"),
        "TEXT": (folder / "text.js").read_text(encoding="utf-8"),
        # Escape "<", the only character that could end the script element.
        "DATA": data.replace("<", "\\u003c"),
    }
    page = (folder / "page.html").read_text(encoding="utf-8")
    pieces = page.split("@@")
    return "".join(parts[piece] if number % 2 else piece for number, piece in enumerate(pieces))


class RunSummary(Protocol):
    """The result of a run, as the page displays it."""

    @property
    def seed(self) -> int:
        """The seed of the run."""

    @property
    def name(self) -> str:
        """The name of the violated property or the exception, or "" if the run passed."""

    @property
    def text(self) -> str:
        """The failure message."""

    @property
    def digest(self) -> str:
        """The hash of the trace."""

    @property
    def simulated_ns(self) -> int:
        """The virtual time at which the run ended."""

    @property
    def datagrams(self) -> int:
        """The number of datagrams delivered."""


class _Summary(NamedTuple):
    seed: int
    name: str
    text: str
    digest: str
    simulated_ns: int
    datagrams: int


class Recorder:
    """A trace watcher that collects the data for a page."""

    def __init__(self) -> None:
        self._rare = _BoundedBuffer[_Row](RARE_CHARS_MAX)
        self._frequent = _BoundedBuffer[_Row](FREQUENT_CHARS_MAX)
        self._tokens = _BoundedBuffer[_Arrival](TOKENS_CHARS_MAX)
        self._datagrams = _BoundedBuffer[_Arrival](DATAGRAMS_CHARS_MAX)
        self._nodes: set[NodeId] = set()
        self._ordinal = 0
        self._sent: dict[int, int] = {}
        self._token_arrival: dict[NodeId, int] = {}
        self._outages = FaultTimeline()

    def __call__(self, record: trace.Record) -> None:
        """Process the next trace record."""
        kind = type(record).__name__
        process = getattr(record, "process", None)
        node = process.node if process is not None else None
        if node is not None:
            self._nodes.add(node)
        if isinstance(record, trace.Installed):
            self._nodes.update(record.members)
        if node is not None and isinstance(record, trace.Installed | trace.Booted):
            # Any token that the node received earlier belonged to another ring.
            self._token_arrival[node] = record.time
        self._outages.add_record(record)
        category = _CATEGORIES.get(kind, "other")
        is_frequent = category in _FREQUENT or kind in _FREQUENT_KINDS
        row = _Row(self._ordinal, record.time, kind, node, _truncated(record), self._extra(record))
        chars = ROW_CHARS + len(row.text) + len(str(row.extra))
        (self._frequent if is_frequent else self._rare).add(row, chars)
        self._ordinal += 1

    def tap(self, cluster: Cluster) -> None:
        """Start recording every datagram that arrives in `cluster` as well."""
        for node, host in cluster.nodes.items():
            self._nodes.add(node)
            host.intercept(partial(self._listen, cluster, node))

    def _listen(self, cluster: Cluster, node: NodeId, arrive: Inlet) -> Inlet:
        def inlet(datagram: bytes, source: NodeId) -> None:
            self._arrived(cluster.now, datagram, source, node)
            arrive(datagram, source)

        return inlet

    def _extra(self, record: trace.Record) -> list[Any]:
        """Return the record's additional columns, as expected by `page/plot.js`."""
        match record:
            case trace.Installed():
                change = [list(record.members), list(record.left), list(record.joined)]
                return [int(record.regular), str(record.ring), *change]
            case trace.Sent():
                self._sent[record.key] = self._ordinal
                return []
            case trace.Delivered():
                return [self._sent.get(record.key, -1)]
            case _:
                return []

    def _arrived(self, now: int, datagram: bytes, source: NodeId, target: NodeId) -> None:
        kind = kind_of(datagram)
        if kind is DatagramKind.TOKEN:
            since = self._token_arrival.get(source, now)
            self._token_arrival[target] = now
            self._tokens.add(_Arrival(now, "TOKEN", source, target, since), ARRIVAL_CHARS + 10)
        else:
            name = kind.name if kind is not None else "?"
            self._datagrams.add(_Arrival(now, name, source, target, now), ARRIVAL_CHARS)

    def document(self, outcome: RunSummary) -> dict[str, Any]:
        """Return the page's data in JSON-serialisable form, with times in virtual nanoseconds."""
        rows = sorted([*self._rare, *self._frequent])
        kinds = sorted({row.kind for row in rows})
        lanes = {node: lane for lane, node in enumerate(sorted(self._nodes))}
        index = {row.ordinal: number for number, row in enumerate(rows)}
        names = sorted({move.kind for move in self._datagrams})
        self._outages.end(outcome.simulated_ns)
        return {
            "seed": outcome.seed,
            "nodes": list(lanes),
            "end": outcome.simulated_ns,
            "verdict": {"name": outcome.name, "text": outcome.text},
            "digest": outcome.digest,
            "datagrams_arrived": outcome.datagrams,
            "kinds": [[kind, _CATEGORIES.get(kind, "other")] for kind in kinds],
            "records": [_packed(row, kinds, lanes, index) for row in rows],
            "bands": self._outages.bands(list(lanes)),
            "spells": self._outages.node_intervals(lanes),
            "tokens": [[m.time, lanes[m.source], lanes[m.target], m.since] for m in self._tokens],
            "datagram_kinds": names,
            "datagrams": [
                [m.time, lanes[m.source], lanes[m.target], names.index(m.kind)]
                for m in self._datagrams
            ],
            "notes": self._notes(),
        }

    def _notes(self) -> list[str]:
        """Return notes that describe what the page omits."""
        omitted = {
            "views, faults and starts": self._rare.lost,
            "sends and deliveries": self._frequent.lost,
            "token moves": self._tokens.lost,
            "other datagrams": self._datagrams.lost,
        }
        notes = [f"the first {n:,} {label} are not shown" for label, n in omitted.items() if n]
        if not self._tokens.seen:
            notes.append("token moves were not recorded")
        return notes


class _Row(NamedTuple):
    """A record as shown on the page. `ordinal` is its index in the full trace."""

    ordinal: int
    time: int
    kind: str
    node: NodeId | None
    text: str
    extra: list[Any]


class _Arrival(NamedTuple):
    """A datagram that arrived at `time`. For a token, `since` is when its sender received it."""

    time: int
    kind: str
    source: NodeId
    target: NodeId
    since: int


class _BoundedBuffer(Generic[_T]):
    """A size-bounded buffer of the most recent items. `seen` counts all items ever added."""

    def __init__(self, chars_max: int) -> None:
        self.kept: deque[tuple[_T, int]] = deque()
        self.seen = 0
        self._free_chars = chars_max

    def add(self, item: _T, chars: int) -> None:
        """Add an item, evicting the oldest ones if the buffer is full."""
        self.seen += 1
        self._free_chars -= chars
        self.kept.append((item, chars))
        while self._free_chars < 0:
            self._free_chars += self.kept.popleft()[1]

    @property
    def lost(self) -> int:
        """The number of evicted items."""
        return self.seen - len(self.kept)

    def __iter__(self) -> Iterator[_T]:
        return (item for item, _ in self.kept)


def _truncated(record: trace.Record) -> str:
    text = str(record)
    return text if len(text) <= TEXT_CHARS_MAX else text[: TEXT_CHARS_MAX - 1] + "…"


def _packed(
    row: _Row, kinds: list[str], lanes: dict[NodeId, int], index: dict[int, int]
) -> list[Any]:
    """Return `[time, kind, lane or -1, text, ...]`. A delivery ends with the row of its send."""
    lane = -1 if row.node is None else lanes[row.node]
    extra = [index.get(row.extra[0], -1)] if row.kind == "Delivered" else row.extra
    return [row.time, kinds.index(row.kind), lane, row.text, *extra]


class FaultTimeline:
    """The intervals of network outages and node pauses, extracted from a trace for plotting.

    Overlapping cuts combine as they do in the network. Memory use is bounded, and faults that are
    not recognised are ignored.
    """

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
        elif begin := _OUTAGE_BEGIN.fullmatch(description):
            sides = () if begin[1] == "clog" else _parse_sides(begin[2])
            new = _Outage(f"{begin[1]} {begin[2]}", sides)
            self._change(time, [*self._active, new])
        elif end := _OUTAGE_END.fullmatch(description):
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
            [
                band.begin,
                band.end,
                _band_label(band.outages),
                _partition_numbers(band.outages, nodes),
            ]
            for band in self._bands
        ]

    def node_intervals(self, lanes: dict[NodeId, int]) -> list[list[Any]]:
        """Return `[lane, begin, end, "asleep" or "slow"]` rows."""
        return [[lanes[node], *rest] for node, *rest in self._node_intervals if node in lanes]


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


def _parse_sides(text: str) -> tuple[tuple[int, ...], ...]:
    """Parse sides such as `1,2 | 3`. Return an empty tuple if the text describes links."""
    if not re.fullmatch(_SIDES, text):
        return ()
    return tuple(tuple(map(int, side.split(","))) for side in text.split(" | "))


def _band_label(outages: tuple[_Outage, ...]) -> str:
    text = "; ".join(outage.text for outage in outages)
    return text if len(text) <= LABEL_CHARS_MAX else text[: LABEL_CHARS_MAX - 1] + "…"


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
