"""Tests for the padding of MTU probes."""

from tests.support.cases import in_one_test
from unisono._base.limits import UDP_PAYLOAD_BYTES_MAX
from unisono.engine.net.links.links import Probe
from unisono.engine.net.ust.channel import probe_padding, probe_records
from unisono.engine.net.ust.wire import HEADER_BYTES, TAG_BYTES, Ping, encode_records


@in_one_test("size", [57, 58, 1_200, 1_472, 8_972, UDP_PAYLOAD_BYTES_MAX])
def test_probe_packet_has_exact_size(size: int) -> None:
    body = encode_records(probe_records(Probe(3, 123_456, size)))
    assert HEADER_BYTES + len(body) + TAG_BYTES == size


def test_undersized_probe_gets_no_padding() -> None:
    assert probe_padding(10) == 0
    assert probe_records(Probe(3, 5, 0)) == [Ping(3, 5)]
