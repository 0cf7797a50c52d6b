"""The control messages with which nodes share their links and incidents.

All integers are big-endian. A message starts with its type and the sender's incarnation, and
messages of unknown types are ignored. Times are sent as ages, so the clocks need not agree.
"""

import re
import struct
from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from unisono._base.errors import WireError
from unisono._base.ids import MS, Nanos
from unisono._base.limits import LINKS_MAX, NODES_MAX
from unisono.engine.diagnosis.history import Incident, Subject
from unisono.engine.net.links.events import CONTROL_BYTES_MAX

DETAIL_BYTES_MAX: Final = 255
_U32_MAX: Final = 0xFFFF_FFFF
_ONGOING: Final = _U32_MAX
_NO_LINK: Final = 0xFF
_KIND: Final = re.compile(rb"[a-z_]{1,32}")
_HEADER: Final = struct.Struct("!BI")
_ROW: Final = struct.Struct("!BBqqIIIQ")
_REQUEST: Final = struct.Struct("!q")
_CELL: Final = struct.Struct("!IBBIBI")
_INCIDENT: Final = struct.Struct("!IIIBIIIIIBB")
_CELLS_PER_PART: Final = (CONTROL_BYTES_MAX - _HEADER.size - _ROW.size) // _CELL.size
_PARTS_MAX: Final = NODES_MAX * LINKS_MAX // _CELLS_PER_PART + 1


class _Type(IntEnum):
    REQUEST = 1
    ROW = 2
    INCIDENTS = 3


class Cell(NamedTuple):
    """A node's measurements of one of its links."""

    node: int
    link: int
    is_up: bool
    is_one_way: bool
    is_active: bool
    latency_us: int
    loss_percent: int
    mtu: int


class Summary(NamedTuple):
    """What a node reports about itself. The pauses are those of the last minute."""

    uptime_seconds: int
    paused_ms: int
    longest_pause_ms: int
    config_version: int


class Request(NamedTuple):
    """A request for the recipient's row and incidents."""

    sent_at: int
    """The time on the sender's monotonic clock, which the row echoes."""


class RowPart(NamedTuple):
    """Part `part` of the `parts` into which a row of the link matrix is split."""

    part: int
    parts: int
    requested_at: int
    wall_ns: int
    """The time on the sender's wall clock."""
    summary: Summary
    cells: list[Cell]


def encode_request(incarnation: int, now: Nanos) -> bytes:
    """Encode a `Request`."""
    return _HEADER.pack(_Type.REQUEST, incarnation) + _REQUEST.pack(now)


def encode_row(
    incarnation: int, request: Request, wall_ns: int, summary: Summary, cells: Sequence[Cell]
) -> Iterator[bytes]:
    """Yield the messages that carry a row."""
    starts = range(0, len(cells) or 1, _CELLS_PER_PART)
    for part, start in enumerate(starts):
        head = _HEADER.pack(_Type.ROW, incarnation) + _ROW.pack(
            part, len(starts), request.sent_at, wall_ns, *summary
        )
        yield head + b"".join(map(_encode_cell, cells[start : start + _CELLS_PER_PART]))


def encode_incidents(
    incarnation: int, incidents: Iterable[Incident], now: Nanos
) -> Iterator[bytes]:
    """Yield the messages that carry `incidents`."""
    message = header = _HEADER.pack(_Type.INCIDENTS, incarnation)
    for incident in incidents:
        record = _encode_incident(incident, now)
        if len(message) + len(record) > CONTROL_BYTES_MAX:
            yield message
            message = header
        message += record
    if message != header:
        yield message


def decode(message: bytes, now: Nanos) -> tuple[int, Request | RowPart | list[Incident] | None]:
    """Return the sender's incarnation and the content, which is None if its type is unknown.

    Raises:
        WireError: If the message is malformed.
    """
    try:
        message_type, incarnation = _HEADER.unpack_from(message)
        body = message[_HEADER.size :]
        if message_type == _Type.REQUEST:
            return incarnation, Request(*_REQUEST.unpack_from(body))
        if message_type == _Type.ROW:
            return incarnation, _decode_row(body)
        if message_type == _Type.INCIDENTS:
            return incarnation, list(_decode_incidents(body, now))
    except struct.error as error:
        raise WireError(f"truncated diagnosis message: {error}") from None
    return incarnation, None


def _u32(value: int) -> int:
    return max(0, min(value, _U32_MAX - 1))


def _encode_cell(cell: Cell) -> bytes:
    flags = cell.is_up | cell.is_one_way << 1 | cell.is_active << 2
    return _CELL.pack(
        cell.node, cell.link, flags, _u32(cell.latency_us), cell.loss_percent, _u32(cell.mtu)
    )


def _decode_row(body: bytes) -> RowPart:
    part, parts, requested_at, wall_ns, *summary = _ROW.unpack_from(body)
    if not part < parts <= _PARTS_MAX:
        raise WireError(f"invalid row part {part} of {parts} (maximum {_PARTS_MAX})")
    cells = [
        Cell(node, link, bool(flags & 1), bool(flags & 2), bool(flags & 4), latency, loss, mtu)
        for node, link, flags, latency, loss, mtu in _CELL.iter_unpack(body[_ROW.size :])
    ]
    if any(cell.link >= LINKS_MAX or cell.loss_percent > 100 for cell in cells):
        raise WireError("invalid link number or loss in a row")
    return RowPart(part, parts, requested_at, wall_ns, Summary(*summary), cells)


def _encode_incident(incident: Incident, now: Nanos) -> bytes:
    kind, node, link = incident.subject
    detail = incident.detail.encode(errors="replace")[:DETAIL_BYTES_MAX]
    head = _INCIDENT.pack(
        incident.number & _U32_MAX,
        incident.revision & _U32_MAX,
        node & _U32_MAX,
        _NO_LINK if link is None else link,
        _u32((now - incident.start) // MS),
        _u32((now - incident.last) // MS),
        _ONGOING if incident.end is None else _u32((now - incident.end) // MS),
        _u32(incident.count),
        _u32(incident.value),
        len(kind),
        len(detail),
    )
    return head + kind.encode() + detail


def _decode_incidents(body: bytes, now: Nanos) -> Iterator[Incident]:
    while body:
        number, revision, node, link, start, last, end, count, value, kind_bytes, detail_bytes = (
            _INCIDENT.unpack_from(body)
        )
        kind, detail = struct.unpack_from(f"{kind_bytes}s{detail_bytes}s", body, _INCIDENT.size)
        body = body[_INCIDENT.size + kind_bytes + detail_bytes :]
        is_ordered = start >= last and (end == _ONGOING or last >= end)
        if not (_KIND.fullmatch(kind) and is_ordered and count):
            raise WireError(f"invalid kind, times or count in incident {number}")
        if LINKS_MAX <= link != _NO_LINK:
            raise WireError(f"invalid link number {link} (maximum {LINKS_MAX - 1})")
        yield Incident(
            number,
            Subject(kind.decode(), node, None if link == _NO_LINK else link),
            now - start * MS,
            now - last * MS,
            None if end == _ONGOING else now - end * MS,
            count,
            value,
            "".join(filter(str.isprintable, detail.decode(errors="ignore"))),
            revision,
        )
