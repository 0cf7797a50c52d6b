"""Tests replay attacks by a host without the key: immediately, later and after restarts."""

from collections import Counter
from collections.abc import Iterator

import pytest

from tests.interop.engine.attacker import Datagram, Recorder, Spoofer
from tests.interop.engine.rings import assert_load_ordered
from tests.rigs.namespaces.ring import LONG_TIMEOUTS, MakeLab, RingLab
from tests.rigs.namespaces.secure import drop_counts, ring_counts, secure

ATTACKER = 4
RECORDED_MIN = 400
BURST_PACKETS = 1_000
"""Packets per burst, few enough to fit in the socket buffer of a descheduled daemon."""


@pytest.fixture
def lab(make_lab: MakeLab) -> Iterator[RingLab]:
    with secure("uuu", extra_hosts=1, totem=LONG_TIMEOUTS) as lab:
        yield lab


def total_drops(lab: RingLab) -> Counter[str]:
    return sum((drop_counts(lab, n) for n in lab.nodes), Counter())


def assert_replay_changes_nothing(lab: RingLab, recorded: list[Datagram], spoofer: Spoofer) -> None:
    """Replay the packets and assert that each is counted as dropped and the ring is stable."""
    rings, before = ring_counts(lab), total_drops(lab).total()
    for sent in range(BURST_PACKETS, len(recorded) + BURST_PACKETS, BURST_PACKETS):
        spoofer.send(recorded[sent - BURST_PACKETS : sent])
        count = before + min(sent, len(recorded))
        lab.wait(
            "all replayed packets are counted",
            lambda count=count: total_drops(lab).total() >= count,
        )
    lab.mark(f"replayed {before}")  # wait for a round trip through the current ring
    assert ring_counts(lab) == rings, lab.describe()


def record_traffic(lab: RingLab, recorder: Recorder) -> list[Datagram]:
    """Record handshakes, joins, small and large messages, a leave and a rejoin."""
    lab.form()
    assert_load_ordered(lab, messages=100)
    lab.send(2, 60_000)
    lab.finish()
    lab.stop(3)
    lab.wait_views([1, 2])
    lab.start(3)
    lab.wait_views()
    recorded = recorder.take()
    assert len(recorded) >= RECORDED_MIN
    return recorded


def test_replayed_packets_are_dropped_and_counted(
    lab: RingLab,
) -> None:
    attacker = lab.network.host(ATTACKER)
    with Recorder(lab.network.switch.pid) as recorder, Spoofer(attacker.pid) as spoofer:
        recorded = record_traffic(lab, recorder)
        assert_replay_changes_nothing(lab, recorded, spoofer)
        assert_load_ordered(lab, messages=2_000)
        assert_replay_changes_nothing(lab, recorded, spoofer)
        lab.stop(2)
        lab.wait_views([1, 3])
        lab.start(2)
        lab.wait_views()
        assert_replay_changes_nothing(lab, recorded, spoofer)
        for n in lab.nodes:
            lab.stop(n)
        lab.form()
        assert_replay_changes_nothing(lab, recorded, spoofer)
        assert_load_ordered(lab)
