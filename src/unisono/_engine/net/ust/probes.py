"""Probes: the questions of the links as records of the secure transport.

Interface:   `probe_records`, `padding`.
"""

from typing import Final

from unisono._engine.net.links.links import Probe
from unisono._engine.net.ust.wire.header import HEADER_BYTES, TAG_BYTES
from unisono._engine.net.ust.wire.records import Pad, Ping, Record, encode_records

_PROBE_BYTES_MIN: Final = HEADER_BYTES + len(encode_records([Ping(0, 0), Pad(0)])) + TAG_BYTES


def padding(size: int) -> int:
    """Bytes of the Pad beside a Ping in a PAIR packet of `size` bytes; none below 57."""
    return max(0, size - _PROBE_BYTES_MIN)


def probe_records(probe: Probe) -> list[Record]:
    """A ping; one that fills a UDP payload, if the probe has a size."""
    ping = Ping(probe.link, probe.time_ns)
    return [ping, Pad(padding(probe.size))] if probe.size else [ping]
