"""Tests that random packet loss causes no message loss, reordering or ring change."""

import pytest

from tests.interop.engine.rings import CONTROL, SLOW, assert_same, ring
from tests.rigs.namespaces.ring import MakeLab

LONG_TIMEOUTS = {"token": 8000, "token_retransmits_before_loss_const": 150}
"""Retransmit a lost token every 53 ms, as fast as Corosync allows, and in effect forever."""


@pytest.mark.parametrize("percent", [pytest.param(5, marks=pytest.mark.slow), 20])
@pytest.mark.parametrize(
    ("kinds", "transport", "family"),
    [
        ring("ccc", "udpu", 4, marks=CONTROL),
        ring("cuc", "udpu", 4),
        ring("ucu", "udp", 4),
        ring("ccuu", "udpu", 6, marks=SLOW),
        ring("uuu", "udp", 6),
    ],
)
def test_total_order_holds_under_packet_loss(
    make_lab: MakeLab, kinds: str, transport: str, family: int, percent: int
) -> None:
    lab = make_lab(kinds, transport, family, totem=LONG_TIMEOUTS)
    lab.form()
    lab.mark("start")
    rings_before = lab.rings()
    for n in lab.nodes:
        lab.network.lose(n, percent / 100)
    lab.send(1000, 200)
    lab.finish()
    lab.send(3, 60_000)
    lab.finish()
    assert_same(lab.mark("end"), 1003 * len(kinds))
    assert lab.rings() == rings_before, lab.describe()
