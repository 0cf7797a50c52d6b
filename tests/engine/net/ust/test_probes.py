"""Probes: they fill exactly the payload that is asked for."""

from tests.support.cases import in_one_test
from unisono._base.limits import UDP_PAYLOAD_BYTES_MAX
from unisono._engine.net.links.links import Probe
from unisono._engine.net.ust.probes import padding, probe_records
from unisono._engine.net.ust.wire.header import HEADER_BYTES, TAG_BYTES
from unisono._engine.net.ust.wire.records import Ping, encode_records


@in_one_test("size", [57, 58, 1_200, 1_472, 8_972, UDP_PAYLOAD_BYTES_MAX])
def test_probe_when_of_a_size_then_the_sealed_packet_has_exactly_this_size(size: int) -> None:
    body = encode_records(probe_records(Probe(3, 123_456, size)))
    assert HEADER_BYTES + len(body) + TAG_BYTES == size


def test_probe_when_smaller_than_a_ping_with_a_pad_then_has_an_empty_pad() -> None:
    assert padding(10) == 0
    assert probe_records(Probe(3, 5, 0)) == [Ping(3, 5)]
