"""Tests of the rule that no datagram from before a pause counts."""

import asyncio
from collections.abc import Callable
from unittest.mock import Mock

import pytest

from tests.engine.totem.ring import SETTINGS, Ring
from tests.engine.totem.test_overtime import WatchedCluster, each_transport, make_stock
from unisono._base.ids import MS, SECOND, Nanos, NodeId
from unisono._base.log_events import Log, LogEvent
from unisono.engine.core import NodeCore
from unisono.engine.driver.driver import NodeDriver
from unisono.engine.ring_interface import Discard, LeaseReceived, ReformRing, SendAll, SendLease
from unisono.engine.totem import Totem, wire
from unisono.engine.totem.context import State
from unisono.engine.totem.joins import Refusal, make_refusal
from unisono.engine.totem.reception import Reception

ONE, TWO, THREE = map(NodeId, (1, 2, 3))
SHORT_PAUSE_NS = SETTINGS.token_timeout_ns * 6 // 10
"""Long enough to be noticed, and too short to break the ring."""


def formed() -> Ring:
    ring = Ring(3, all_unisono=True)
    ring.form()
    ring.run(10)
    return ring


def multicast(ring: Ring) -> bytes:
    """Return the next message, which node 1 sends with the token that it holds."""
    ring.send(1, b"stale")
    (sent,) = [effect for effect in ring.effects[1][-3:] if isinstance(effect, SendAll)]
    return bytes(sent.datagrams[0])


def one_slice(ring: Ring) -> bytes:
    message = wire.decode_mcast(multicast(ring), ring.machines[1].ring)
    return wire.encode_slices(message, ONE, wire.SLICE_BYTES)[0]


def commit_token(ring: Ring) -> bytes:
    ring.submit(1, ReformRing())
    ring.run_until(lambda: ring.machines[1].state is State.COMMIT)
    return bytes(ring.in_flight[-1][-1])


DATAGRAMS: dict[str, Callable[[Ring], bytes]] = {
    "token": lambda ring: wire.encode_token(ring.intercept_token(2)),
    "commit token": commit_token,
    "multicast": multicast,
    "slice": one_slice,
    "join": lambda ring: wire.encode_join(
        wire.Join(ONE, [ONE, TWO], [], ring.machines[1].ring.seq)
    ),
    "refusal": lambda ring: wire.encode_join(
        make_refusal(Refusal(ONE, [THREE]), TWO, ring.machines[1].ring.seq)
    ),
    "merge detect": lambda ring: wire.encode_merge_detect(
        wire.MergeDetect(ONE, ring.machines[1].ring, ONE)
    ),
    "hold cancel": lambda ring: wire.encode_hold_cancel(
        wire.HoldCancel(ring.machines[1].ring, ONE)
    ),
    "ack": lambda ring: wire.encode_ack(wire.Ack(ring.machines[1].ring, ONE, 1)),
    "loan request": lambda ring: wire.encode_loan_request(
        wire.LoanRequest(ring.machines[1].ring, ONE, TWO)
    ),
    "loan": lambda ring: wire.encode_loan(wire.Loan(ring.machines[1].ring, ONE, 1, 1, 1, TWO)),
}


@pytest.mark.parametrize("timers_first", [False, True])
@pytest.mark.parametrize("kind", DATAGRAMS)
def test_datagram_from_before_a_pause_is_discarded(
    kind: str, timers_first: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    ring = formed()
    two, datagram = ring.machines[2], DATAGRAMS[kind](ring)
    monkeypatch.setattr(Totem, "_dispatch", dispatch := Mock())
    monkeypatch.setattr(Reception, "on_mcast", dispatch)
    now = Nanos(ring.now + SHORT_PAUSE_NS)
    if timers_first:
        two.expire(now)
    else:
        two.receive(datagram, ONE, now)
    assert Discard() in two.drain(now)
    two.receive(datagram, ONE, now)
    assert not dispatch.called
    two.expire(now)
    two.receive(datagram, ONE, now)
    assert dispatch.called


def test_lease_request_from_before_a_pause_is_discarded() -> None:
    ring = formed()
    two, now = ring.machines[2], Nanos(ring.now + SHORT_PAUSE_NS)
    request = wire.Lease(wire.LeaseKind.REQUEST, two.ring.seq, ring.now, SECOND)
    for is_fresh in (False, True):
        two.submit(LeaseReceived(ONE, wire.encode_lease(request)), now)
        assert (SendLease in map(type, two.drain(now))) is is_fresh
        two.expire(now)


async def test_driver_drops_the_datagrams_that_it_has_read_already() -> None:
    """A transport reads several at a time, and udp holds a token back while it reads multicasts."""
    ring = formed()
    two, join = ring.machines[2], DATAGRAMS["join"](ring)
    joins, failures = two.counters["joins_received"], Mock()
    driver = NodeDriver(
        NodeCore(two, Mock(drain=list, deadline=lambda: None)),
        Mock(),
        on_log=Mock(),
        on_failure=failures,
        clock=lambda: ring.now + SHORT_PAUSE_NS,
        loop=asyncio.get_running_loop(),
    )
    driver.transport = transport = Mock()
    for _ in range(2):
        driver.received([join], ONE)
        transport.discard_unread.assert_called_once()
    assert two.counters["joins_received"] == joins
    await asyncio.sleep(0)
    driver.received([join], ONE)
    driver.stop()
    assert two.counters["joins_received"] == joins + 1
    failures.assert_not_called()


@pytest.mark.parametrize("is_input_first", [False, True])
async def test_driver_reports_a_pause_that_the_links_of_an_idle_ring_sleep_through(
    is_input_first: bool,
) -> None:
    """Their timer can be a second away, which is longer than it takes to lose the membership."""
    due = now = 1
    core, on_log = Mock(drain=lambda _: [], deadline=lambda: due), Mock()
    loop = asyncio.get_running_loop()
    driver = NodeDriver(
        core, Mock(), on_log=on_log, on_failure=on_log, clock=lambda: now, loop=loop
    )
    driver.run()
    due, now = due + SECOND, now + 700 * MS
    if is_input_first:
        driver.received([b"token"], ONE)
    await asyncio.sleep(0)
    driver.stop()
    on_log.assert_called_once_with(Log(LogEvent.TIMER_LATE, 700))


@pytest.mark.long
@pytest.mark.parametrize("transport", ["udpu", "knet", "ust", "knet beside Corosync"])
def test_commit_token_does_not_prolong_quorum_after_a_pause(
    transport: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The pause ends just before the lease of node 3, which has the commit token in its socket."""
    if "Corosync" in transport:
        make_stock(monkeypatch, 2)
    lab = WatchedCluster(3, transport.split(maxsplit=1)[0])
    lab[1].submit(ReformRing())
    assert lab.cluster.scheduler.run_until(
        lab.cluster.now + 5 * SECOND, lambda: lab[2].totem.state is State.RECOVERY
    )
    lab[3].pause()
    lab.play(0.1, "cut 3", 1.9)
    lab[3].resume()
    lab.play(0.5)
    assert lab.members(1) == (1, 2)
    assert not lab.ask(3)


@pytest.mark.long
@each_transport
def test_ring_survives_the_token_that_a_short_pause_discards(transport: str) -> None:
    lab = WatchedCluster(3, transport)
    ring = lab[1].totem.ring
    for node in (1, 2, 3):
        lab.freeze(node, seconds=0.75, apart=0.55)
    assert (lab[1].totem.ring, lab.losers) == (ring, set())


@pytest.mark.long
def test_join_does_not_prolong_quorum_after_a_pause_beside_corosync(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The pause is shorter than the token timeout, and so is tolerated until the join is read."""
    make_stock(monkeypatch, 2)
    lab = WatchedCluster(3, "udpu")
    lab[3].pause()
    lab[1].submit(ReformRing())
    lab.play(0.1, "cut 3", 0.6)
    lab[3].resume()
    lab.play(1.7)
    assert lab.members(1) == (1, 2)
    assert not lab.ask(3)


@pytest.mark.long
def test_pause_beside_corosync_counts_once_the_token_is_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    make_stock(monkeypatch, 2)
    lab = WatchedCluster(3, "udpu")
    for seconds, is_noticed in ((0.7, False), (1.05, True)):
        lab.freeze(3, seconds=seconds, apart=0.5)
        assert (LogEvent.PAUSE_DETECTED in lab.cluster.world.log_events) is is_noticed
