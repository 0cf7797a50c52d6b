"""Conversion of link probes into records of the secure transport."""

from typing import Final

from unisono.engine.net.links.links import Probe
from unisono.engine.net.ust.wire.header import HEADER_BYTES, TAG_BYTES
from unisono.engine.net.ust.wire.records import Pad, Ping, Record, encode_records

_PROBE_BYTES_MIN: Final = HEADER_BYTES + len(encode_records([Ping(0, 0), Pad(0)])) + TAG_BYTES


def padding(size: int) -> int:
    """Return the padding that makes a ping packet `size` bytes long; the minimum size is 57."""
    return max(0, size - _PROBE_BYTES_MIN)


def probe_records(probe: Probe) -> list[Record]:
    """Return the records for a ping, padded to the probe's size if it has one."""
    ping = Ping(probe.link, probe.time_ns)
    return [ping, Pad(padding(probe.size))] if probe.size else [ping]
