"""What a node remembers beyond its reports, so that all nodes can tell the same history.

A report has only the first and the last occurrence of an incident, and a daemon that has restarted
knows neither the earlier rings nor the reports of the processes that have ended, its own included.
From ring level 5, a request therefore ends with the sender's uptime, and the answer to such a
request includes memories. All integers are big-endian, and times are ages in milliseconds.
"""

import re
import struct
from collections.abc import Iterable, Iterator
from enum import IntFlag
from itertools import islice
from typing import Final, NamedTuple

from unisono._base.errors import WireError
from unisono._base.ids import MS, Nanos
from unisono._base.limits import LINKS_MAX
from unisono.engine.diagnosis.history import EARLIER_MAX, Incident, RingChange, Subject
from unisono.engine.incidents import Kind
from unisono.engine.net.links.events import CONTROL_BYTES_MAX

MESSAGE_TYPE: Final = 4
MESSAGES_MAX: Final = 8
"""The size of each of the three parts of an answer. In a large cluster, every peer may send one."""
DETAIL_BYTES_MAX: Final = 160
_U32_MAX: Final = 0xFFFF_FFFF
_ONGOING: Final = _U32_MAX
_NO_LINK: Final = 0xFF
_KIND: Final = re.compile(rb"[a-z_]{1,32}")
_UPTIME: Final = struct.Struct("!Q")
_MEMORY: Final = struct.Struct("!IIIIIBIIIBBBB")
_PERIOD: Final = struct.Struct("!II")
_NODE: Final = struct.Struct("!IB")


class _Role(IntFlag):
    """The lists of a `RingChange`, in their order."""

    MEMBER = 1
    JOINED = 2
    LEFT = 4
    STOPPED = 8


class Memory(NamedTuple):
    """An incident, and the process that has observed it: the sender, or an ended process."""

    reporter: int
    incarnation: int
    incident: Incident


def encode_uptime(uptime_ns: int) -> bytes:
    """Return the end of a request."""
    return _UPTIME.pack(uptime_ns // MS)


def decode_uptime(data: bytes) -> int | None:
    """Return the nanoseconds at the end of a request, or None if it does not ask for memories."""
    return _UPTIME.unpack_from(data)[0] * MS if len(data) >= _UPTIME.size else None


def encode_memories(header: bytes, memories: Iterable[Memory], now: Nanos) -> list[bytes]:
    """Return the messages that carry as many of the first `memories` as fit into one part."""
    # One whose age does not fit, after 49 days, would get a false time.
    recent = (each for each in memories if (now - each.incident.start) // MS < _ONGOING)
    return [*islice(_pack(header, (_encode(each, now) for each in recent)), MESSAGES_MAX)]


def _pack(header: bytes, records: Iterable[bytes]) -> Iterator[bytes]:
    message = header
    for record in records:
        if not record or len(header) + len(record) > CONTROL_BYTES_MAX:
            break  # to skip a ring of this size would leave a hole in the history
        if len(message) + len(record) > CONTROL_BYTES_MAX:
            yield message
            message = header
        message += record
    if message != header:
        yield message


def _encode(memory: Memory, now: Nanos) -> bytes:
    """Return the record, or nothing if its ring has too many nodes to count them."""

    def age(at: int | None) -> int:
        return _ONGOING if at is None else max(0, (now - at) // MS)

    reporter, incarnation, incident = memory
    kind, node, link = incident.subject
    roles: dict[int, int] = {}
    for role, nodes in zip(_Role, incident.ring or (), strict=False):
        roles |= {each: roles.get(each, 0) | role for each in nodes}
    if len(roles) * _NODE.size > CONTROL_BYTES_MAX:
        return b""
    periods = [*incident.earlier, (incident.last, incident.end)]
    detail = incident.detail.encode(errors="replace")[:DETAIL_BYTES_MAX]
    head = _MEMORY.pack(
        reporter,
        incarnation,
        incident.number & _U32_MAX,
        incident.revision & _U32_MAX,
        node & _U32_MAX,
        _NO_LINK if link is None else link,
        age(incident.start),
        min(incident.count, _U32_MAX),
        max(0, min(incident.value, _U32_MAX)),
        len(kind),
        len(detail),
        len(periods),
        len(roles),
    )
    times = (_PERIOD.pack(age(start), age(end)) for start, end in periods)
    members = (_NODE.pack(*each) for each in sorted(roles.items()))
    return b"".join((head, kind.encode(), detail, *times, *members))


def decode_memories(body: bytes, now: Nanos) -> Iterator[Memory]:
    """Yield the memories in a message. Raises WireError or `struct.error` if it is malformed."""
    while body:
        reporter, incarnation, number, revision, node, link, start, count, value, *counts = (
            _MEMORY.unpack_from(body)
        )
        kind_bytes, detail_bytes, period_count, node_count = counts
        sizes = kind_bytes, detail_bytes, period_count * _PERIOD.size, node_count * _NODE.size
        layout = "".join(f"{size}s" for size in sizes)
        kind, detail, times, nodes = struct.unpack_from(layout, body, _MEMORY.size)
        body = body[_MEMORY.size + sum(sizes) :]
        if not (_KIND.fullmatch(kind) and 0 < period_count <= min(count, EARLIER_MAX + 1)):
            raise WireError(f"invalid kind or count in memory {number}")
        *earlier, (last, end) = _PERIOD.iter_unpack(times)
        is_ordered = all(start >= began >= ended for began, ended in earlier) and start >= last
        if not (is_ordered and (end == _ONGOING or last >= end)) or LINKS_MAX <= link != _NO_LINK:
            raise WireError(f"invalid times or link in memory {number}")
        incident = Incident(
            number,
            Subject(kind.decode(), node, None if link == _NO_LINK else link),
            now - start * MS,
            now - last * MS,
            None if end == _ONGOING else now - end * MS,
            count,
            value,
            "".join(filter(str.isprintable, detail.decode(errors="ignore"))),
            revision,
            _decode_ring(nodes) if kind.decode() == Kind.RING else None,
            tuple((now - began * MS, now - ended * MS) for began, ended in earlier),
        )
        yield Memory(reporter, incarnation, incident)


def _decode_ring(data: bytes) -> RingChange:
    roles = [*_NODE.iter_unpack(data)]
    return RingChange(*(tuple(node for node, own in roles if own & role) for role in _Role))
