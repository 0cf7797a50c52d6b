"""Tests ring formation and total order under load with Corosync and Unisono members."""

import pytest

from tests.interop.engine.rings import CONTROL, NETS, SLOW, assert_same, ring
from tests.rigs.namespaces.ring import MakeLab

RELAXED_TIMEOUTS = {"token": 3000}
"""A token timeout long enough that a busy machine is not mistaken for a node failure."""
SMALL, SMALL_BYTES = 5000, 64
LARGE, LARGE_BYTES = 20, 300_000
TWO_NETS = ("cu", "uc", "ccu", "cuc", "ucc", "cuu", "ucu", "uuc", "cccu", "cuuc")
ONE_NET = ("cucc", "uccc", "uccu", "ccuu", "cucuc", "uccuc", "ccuuc")
CONTROLS = [
    *(ring("ccc", *net, marks=CONTROL) for net in NETS),
    ring("cc", "udpu", 4, marks=CONTROL),
]
OURS = [
    ring("u", "udpu", 4),
    ring("uu", "udp", 4),
    ring("uuu", "udpu", 6),
    ring("uuu", "udp", 6, marks=SLOW),
]
RINGS = [
    *(
        ring(kinds, *NETS[row % len(NETS)], marks=SLOW if row % 6 else ())
        for row, kinds in enumerate(TWO_NETS)
    ),
    *(ring(kinds, *NETS[(row + 1) % len(NETS)], marks=SLOW) for row, kinds in enumerate(TWO_NETS)),
    *(
        ring(kinds, *NETS[row % len(NETS)], marks=SLOW)
        for row, kinds in enumerate(ONE_NET, len(TWO_NETS))
    ),
]


@pytest.mark.parametrize(("kinds", "transport", "family"), CONTROLS + OURS + RINGS)
def test_small_and_large_messages_are_totally_ordered(
    make_lab: MakeLab, kinds: str, transport: str, family: int
) -> None:
    lab = make_lab(kinds, transport, family, totem=RELAXED_TIMEOUTS)
    lab.form()
    lab.mark("start")
    rings_before = lab.rings()
    lab.send(SMALL, SMALL_BYTES)
    lab.finish()
    lab.send(LARGE, LARGE_BYTES)
    lab.finish()
    assert_same(lab.mark("end"), len(kinds) * (SMALL + LARGE))
    assert lab.rings() == rings_before, lab.describe()


@pytest.mark.parametrize("starts", [(1, 2, 3), (3, 2, 1), (2, 3, 1)])
@pytest.mark.parametrize("kinds", [pytest.param("ccc", marks=CONTROL), "cuc", "ucu"])
@pytest.mark.slow
def test_ring_forms_in_any_start_order(
    make_lab: MakeLab, kinds: str, starts: tuple[int, ...]
) -> None:
    lab = make_lab(kinds)
    for count, node in enumerate(starts, 1):
        lab.start(node)
        lab.wait_views(starts[:count])
    rings = [client.last("ring") for client in lab.clients.values()]
    assert all(ring is not None and ring["rep"] == 1 for ring in rings)
