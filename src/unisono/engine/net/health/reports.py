"""A node's verdicts on its peers, and their wire format.

A report lists only the peers that are worth mentioning, so it is empty in a healthy cluster.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from functools import cached_property
from struct import Struct
from typing import Final, NamedTuple

from unisono._base.errors import WireError
from unisono._base.ids import NodeId
from unisono.engine.net.links.events import CONTROL_BYTES_MAX


class Verdict(IntEnum):
    """What one node has observed about a peer. The values are part of the wire format."""

    HEALTHY = 0
    """The peer answers. This is reported only to contradict another node's complaint."""
    SUSPECT = 1
    """A pong is overdue, or frames have stopped getting through."""
    SILENT = 2
    ONE_WAY = 3
    """The peer's packets arrive, but it does not answer ours."""
    ABSENT = 4
    """The peer's daemon has exited or has never answered."""
    SLOW = 5
    LOSSY = 6
    STUTTERING = 7
    UNCHECKED = 8
    """The peer has not answered since another node complained about it, but is not overdue."""
    NARROW = 9
    """The peer answers pings, but no link to it carries frames."""


BROKEN: Final = frozenset((Verdict.SILENT, Verdict.ONE_WAY, Verdict.ABSENT, Verdict.NARROW))
"""The verdicts on a peer with which a ring cannot work."""
UNRESPONSIVE: Final = BROKEN | {Verdict.SUSPECT}
DEGRADED: Final = frozenset((Verdict.SLOW, Verdict.LOSSY, Verdict.STUTTERING))
"""The verdicts on a peer that is blamed for the ring's missed deadlines."""
RESPONSIVE: Final = DEGRADED | {Verdict.HEALTHY}


class Entry(NamedTuple):
    """A report's statement about one peer."""

    verdict: Verdict
    is_excluded: bool = False


@dataclass(frozen=True)
class Report:
    """Everything that one node says about its peers."""

    entries: Mapping[NodeId, Entry] = field(default_factory=dict)
    quorate_ring: int = 0
    """The sequence number of the author's ring if that has a majority, or else 0."""
    failover_ms: int = 0
    """The author's `totem.failover_timeout`."""
    store_quorum: int = 0
    """The number of voters that the store needs, if the author can vote, or else 0."""
    is_store_guest: bool = False
    """Whether the store runs on a daemon's ring. It is sent only with a `store_quorum`."""

    def nodes(self, verdicts: frozenset[Verdict]) -> set[NodeId]:
        """Return the peers with one of these verdicts."""
        return {node for node, entry in self.entries.items() if entry.verdict in verdicts}

    def verdict_on(self, node: NodeId) -> Verdict:
        """Return the verdict on `node`, which is UNCHECKED if the report does not mention it."""
        entry = self.entries.get(node)
        return Verdict.UNCHECKED if entry is None else entry.verdict

    @cached_property
    def unreachable(self) -> frozenset[NodeId]:
        """The peers with which the author cannot communicate."""
        return frozenset(self.nodes(BROKEN))

    @cached_property
    def excluded(self) -> frozenset[NodeId]:
        """The peers that the author has decided to keep out of its ring."""
        return frozenset(node for node, entry in self.entries.items() if entry.is_excluded)


class Envelope(NamedTuple):
    """A report with its author and version, as it travels between nodes."""

    author: NodeId
    incarnation: int
    """Distinguishes the author's runs, each of which counts `sequence` from 1."""
    sequence: int
    report: Report


_FORMAT: Final = 1
_HEADER: Final = Struct(">BIQQQI")
"""Format, author, incarnation, sequence, quorate_ring and failover_ms."""
_ENTRY: Final = Struct(">IB")
"""Node ID, then the verdict and flags. Unknown flags are ignored."""
_VERDICT_MASK: Final = 0x0F
_EXCLUDED: Final = 0x10
_STORE_QUORUM: Final = 0x40 | Verdict.UNCHECKED
"""Marks an entry that holds `store_quorum`, XORed with the author's ID, in place of a node ID."""
_STORE_GUEST: Final = 0x80
_VERDICTS: Final = {int(verdict): verdict for verdict in Verdict}
ENTRIES_MAX: Final = (CONTROL_BYTES_MAX - _HEADER.size) // _ENTRY.size - 1
"""The most entries that fit in a report. A node with more to say is cut off from the rest."""


def encode_report(envelope: Envelope) -> bytes:
    """Encode a report of at most `ENTRIES_MAX` entries as a control message."""
    author, incarnation, sequence, report = envelope
    header = _HEADER.pack(
        _FORMAT, author, incarnation, sequence, report.quorate_ring, report.failover_ms
    )
    if report.store_quorum:
        bits = _STORE_QUORUM | _STORE_GUEST * report.is_store_guest
        header += _ENTRY.pack(report.store_quorum ^ author, bits)
    return header + b"".join(
        _ENTRY.pack(node, verdict | _EXCLUDED * is_excluded)
        for node, (verdict, is_excluded) in report.entries.items()
    )


def decode_report(payload: bytes) -> Envelope:
    """Decode a control message, or raise `WireError`."""
    if len(payload) < _HEADER.size or (len(payload) - _HEADER.size) % _ENTRY.size:
        raise WireError(
            f"invalid health report size {len(payload)}: expected {_HEADER.size} bytes plus a "
            f"multiple of {_ENTRY.size}"
        )
    version, author, incarnation, sequence, ring, failover_ms = _HEADER.unpack_from(payload)
    if version != _FORMAT:
        raise WireError(f"unknown health report format {version}: expected {_FORMAT}")
    entries: dict[NodeId, Entry] = {}
    store_quorum, is_guest = 0, False
    for node, bits in _ENTRY.iter_unpack(payload[_HEADER.size :]):
        if bits & ~_STORE_GUEST == _STORE_QUORUM:
            store_quorum, is_guest = node ^ author, bool(bits & _STORE_GUEST)
            continue
        verdict = _VERDICTS.get(bits & _VERDICT_MASK)
        if verdict is None or node == author:
            raise WireError(f"invalid entry {bits:#x} for node {node} in the report of {author}")
        entries[node] = Entry(verdict, bool(bits & _EXCLUDED))
    report = Report(entries, ring, failover_ms, store_quorum, is_guest)
    return Envelope(author, incarnation, sequence, report)
