"""Numbered scenarios for the standard's functions in `unisono.ais.sa`.

The test names carry the scenario numbers. Here each scenario has a simulated cluster of its own.
`test_scenario_batches` runs most of them in one cluster for `make test`, and all of them with real
daemons.
"""

from collections.abc import Callable, Iterator
from random import Random
from typing import Any

import pytest

from tests.ais.client.worlds import GRACE_SECONDS, QUOTAS, ScenarioCluster, Simulated
from unisono._base.errors import CsError as Error
from unisono._base.ids import SECOND
from unisono.ais import sa
from unisono.ais.sa.service import DISPATCH_ALL
from unisono.ais.wire.ckpt import SectionFilter
from unisono.ais.wire.clm import Change, Track
from unisono.ais.wire.evt import LOST, LOST_PATTERN
from unisono.ais.wire.lck import LockMode, LockStatus
from unisono.ais.wire.msg import GroupChange, GroupPolicy
from unisono.ais.wire.objects import END
from unisono.testing import Cluster

pytestmark = pytest.mark.long
READ, WRITE, CREATE = 1, 2, 4
ALL_REPLICAS, ACTIVE_REPLICA, COLLOCATED = 1, 2, 8
TRIES_MAX = 30
LONG = 20 * SECOND
"""A timeout that never expires in these tests."""
ATTRIBUTES = (ALL_REPLICAS, 500, END, 10, 100, 10)
SIZES = (100,) * 4


class Node:
    """The service handles opened on one node. `calls` records the callback invocations."""

    def __init__(self, world: ScenarioCluster, number: int) -> None:
        self.world = world
        self.number = number
        self.calls: list[tuple[Any, ...]] = []
        self.opened: list[tuple[str, int]] = []

    def start(self, service: str, *callbacks: str) -> int:
        made = {name: self.callback(name) for name in callbacks}
        initialize = getattr(sa, f"sa{service}Initialize")
        error, handle, _ = initialize(made, ("B", 1, 1), instance=self.world.instance(self.number))
        assert error == Error.OK
        self.opened.append((service, handle))
        return int(handle)

    def callback(self, name: str) -> Callable[..., None]:
        return lambda *arguments: self.calls.append((name, *arguments))

    def wait(self, service: str, handle: int, count: int = 1) -> list[tuple[Any, ...]]:
        """Dispatch until `count` callbacks have been called, and return their arguments."""

        def find() -> int:
            error, descriptor = getattr(sa, f"sa{service}SelectionObjectGet")(handle)
            assert error == Error.OK
            return int(descriptor)

        while len(self.calls) < count:
            self.world.until_readable(find)
            assert getattr(sa, f"sa{service}Dispatch")(handle, DISPATCH_ALL) == Error.OK
        calls, self.calls = self.calls, []
        return calls

    def stop(self) -> None:
        for service, handle in self.opened:
            getattr(sa, f"sa{service}Finalize")(handle)
        self.opened = []


@pytest.fixture
def world() -> Iterator[ScenarioCluster]:
    """A simulated cluster. `test_scenario_batches` substitutes `Daemons`."""
    simulated = Simulated(Cluster(3, ais=QUOTAS))
    with simulated.running():
        yield simulated


@pytest.fixture
def one(world: ScenarioCluster) -> Iterator[Node]:
    node = Node(world, 1)
    yield node
    node.stop()


@pytest.fixture
def two(world: ScenarioCluster) -> Iterator[Node]:
    node = Node(world, 2)
    yield node
    node.stop()


@pytest.fixture
def three(world: ScenarioCluster) -> Iterator[Node]:
    node = Node(world, 3)
    yield node
    node.stop()


# -- CLM -------------------------------------------------------------------------------------------


TRACK = "saClmClusterTrackCallback"


def test_clm_1_2_6_node_lookup_by_id(one: Node) -> None:
    clm = one.start("Clm", "saClmClusterNodeGetCallback")
    error, node = sa.saClmClusterNodeGet(clm, sa.SA_CLM_LOCAL_NODE_ID, LONG)
    assert (error, node.node, node.is_member) == (Error.OK, 1, True)
    assert sa.saClmClusterNodeGet(clm, 9, LONG) == (Error.INVALID_PARAM, None)
    assert sa.saClmClusterNodeGet(clm, 1, 0) == (Error.TIMEOUT, None)
    assert sa.saClmClusterNodeGetAsync(clm, 5, 9) == Error.OK
    assert sa.saClmClusterNodeGetAsync(clm, 6, 1) == Error.OK
    unknown, known = one.wait("Clm", clm, 2)
    assert unknown == ("saClmClusterNodeGetCallback", 5, None, Error.INVALID_PARAM)
    assert (known[1], known[2].node, known[3]) == (6, 1, Error.OK)
    assert sa.saClmClusterTrackStop(clm) == Error.NOT_EXIST


def test_clm_3_4_trackers_receive_each_view_once(one: Node, world: ScenarioCluster) -> None:
    clm, other = one.start("Clm", TRACK), one.start("Clm", TRACK)
    assert sa.saClmClusterTrack(clm, Track.CHANGES) == (Error.OK, None)
    assert sa.saClmClusterTrack(other, Track.CHANGES_ONLY) == (Error.OK, None)
    world.kill(2)
    ((_, view, members, error),) = one.wait("Clm", clm)
    assert (members, error) == (2, Error.OK)
    assert [(node.node.node, node.node.is_member, node.change) for node in view.nodes] == [
        (1, True, Change.NO_CHANGE),
        (3, True, Change.NO_CHANGE),
        (2, False, Change.LEFT),
    ]
    world.kill(3)
    one.wait("Clm", clm)
    # Together they could form a majority before they meet node 1, whose clients then reconnect.
    world.start(2)
    world.start(3)

    expected = [(2, Change.LEFT), (3, Change.LEFT), (2, Change.JOINED), (3, Change.JOINED)]
    changes: list[tuple[int, Change]] = []
    numbers = []
    # A boot time that arrives late is reported separately as RECONFIGURED.
    while len(changes) < len(expected):
        for _, view, _, _ in one.wait("Clm", other):
            if moved := [node for node in view.nodes if node.change != Change.RECONFIGURED]:
                changes += [(node.node.node, node.change) for node in moved]
                numbers.append(view.number)
    assert changes == expected
    assert numbers == sorted(set(numbers))


def test_clm_5_tracking_needs_callback_or_buffer(one: Node) -> None:
    clm = one.start("Clm")
    assert sa.saClmClusterTrack(clm, Track.CHANGES) == (Error.INIT, None)
    assert sa.saClmClusterTrack(clm, Track.CURRENT) == (Error.INIT, None)
    both = Track.CHANGES | Track.CHANGES_ONLY
    assert sa.saClmClusterTrack(clm, both) == (Error.BAD_FLAGS, None)
    assert sa.saClmClusterTrack(clm, Track.CURRENT, 0) == (Error.INVALID_PARAM, None)
    assert sa.saClmClusterTrack(clm, Track.CURRENT, 1) == (Error.NO_SPACE, None)
    error, view = sa.saClmClusterTrack(clm, Track.CURRENT, 3)
    assert (error, len(view.nodes)) == (Error.OK, 3)


# -- CKPT ------------------------------------------------------------------------------------------


def open_checkpoint(
    node: Node, attributes: Any = ATTRIBUTES, flags: int = READ | WRITE | CREATE, name: str = "c"
) -> int:
    ckpt = node.start("Ckpt")
    error, handle = sa.saCkptCheckpointOpen(ckpt, node.world.name(name), attributes, flags, LONG)
    assert error == Error.OK
    return int(handle)


def checkpoint_exists(node: Node, name: str = "c") -> bool:
    """Return True if the checkpoint can be opened, retrying during membership changes."""
    ckpt = node.start("Ckpt")
    for _ in range(TRIES_MAX):
        error, _ = sa.saCkptCheckpointOpen(ckpt, node.world.name(name), None, READ, LONG)
        if error != Error.TRY_AGAIN:
            break
        node.world.sleep(1)
    assert sa.saCkptFinalize(ckpt) == Error.OK
    assert error in (Error.OK, Error.NOT_EXIST)
    return bool(error == Error.OK)


def test_ckpt_1_10_11_writes_are_atomic_and_immediately_visible(one: Node, two: Node) -> None:
    here, there = open_checkpoint(one), open_checkpoint(two)
    for name in (b"a", b"b", b"c", b"d", b"e"):
        assert sa.saCkptSectionCreate(here, (name, END), name) == (Error.OK, name)
    assert sa.saCkptCheckpointWrite(here, [(b"a", b"12", 0), (b"b", b"3", 1)]) == (Error.OK, None)
    read = sa.saCkptCheckpointRead(there, [(b"a",), (b"b",)])
    assert read == (Error.OK, (b"12", b"b3"), None)
    wrong = [(b"a", b"x", 0), (b"z", b"x", 0), (b"b", b"x", 0)]
    assert sa.saCkptCheckpointWrite(here, wrong) == (Error.NOT_EXIST, 1)
    assert sa.saCkptCheckpointRead(there, [(b"a",)]) == (Error.OK, (b"12",), None)
    for offset, code in (
        (99, Error.OK),
        (100, Error.NO_RESOURCES),
        (1 << 62, Error.NO_RESOURCES),
    ):
        assert sa.saCkptCheckpointWrite(here, [(b"a", b"x", offset)])[0] == code


def test_ckpt_2_unnamed_section_cannot_be_created_or_deleted(one: Node) -> None:
    only = open_checkpoint(one, (ALL_REPLICAS, 100, END, 1, 100, 10))
    assert sa.saCkptSectionCreate(only, (b"a", END), b"") == (Error.EXIST, None)
    assert sa.saCkptSectionDelete(only, b"") == Error.INVALID_PARAM
    assert sa.saCkptSectionExpirationTimeSet(only, b"", 5) == Error.INVALID_PARAM


def test_ckpt_3_section_expires_despite_join_and_clock_steps(
    one: Node, three: Node, world: ScenarioCluster
) -> None:
    world.kill(3)
    here = open_checkpoint(one)
    lasts = 2 * world.rejoin
    soon = world.wall_time() + lasts * world.unit
    assert sa.saCkptSectionCreate(here, (b"a", soon), b"")[0] == Error.OK
    world.set_clocks(n1=3600, n2=-3600)
    world.start(3)
    there = open_checkpoint(three)
    assert sa.saCkptCheckpointRead(there, [(b"a",)])[0] == Error.OK
    world.sleep(lasts)
    assert sa.saCkptCheckpointRead(there, [(b"a",)])[0] == Error.NOT_EXIST
    assert sa.saCkptCheckpointRead(here, [(b"a",)])[0] == Error.NOT_EXIST
    world.agree()


def test_ckpt_4_retention_starts_when_node_dies(
    one: Node, two: Node, three: Node, world: ScenarioCluster
) -> None:
    retention = 10 * world.unit
    open_checkpoint(one, (ALL_REPLICAS, 500, retention, 10, 100, 10))
    open_checkpoint(one, ATTRIBUTES, name="kept")
    world.kill(1)
    world.sleep(world.rejoin + GRACE_SECONDS * SECOND / world.unit + 11)
    for node in (two, three):
        assert not checkpoint_exists(node)
        assert checkpoint_exists(node, "kept")


def test_ckpt_5_reopening_cancels_retention(one: Node, two: Node, world: ScenarioCluster) -> None:
    here = open_checkpoint(one, (ALL_REPLICAS, 500, 6 * world.unit, 10, 100, 10))
    assert sa.saCkptCheckpointClose(here) == Error.OK
    world.sleep(3)
    again = open_checkpoint(two, None, READ)
    world.sleep(6)
    assert sa.saCkptCheckpointStatusGet(again)[0] == Error.OK
    assert sa.saCkptCheckpointClose(again) == Error.OK
    world.sleep(7)
    assert not checkpoint_exists(one)


def test_ckpt_6_unlinked_checkpoint_is_separate_from_new_one(one: Node, two: Node) -> None:
    old = open_checkpoint(one)
    assert sa.saCkptCheckpointUnlink(two.start("Ckpt"), one.world.name("c")) == Error.OK
    new = open_checkpoint(two)
    assert sa.saCkptSectionCreate(old, (b"a", END), b"old")[0] == Error.OK
    assert sa.saCkptCheckpointRead(old, [(b"a",)])[1] == (b"old",)
    assert sa.saCkptCheckpointStatusGet(new)[1].sections == 0


def test_ckpt_7_8_attributes_and_open_flags_are_enforced(one: Node) -> None:
    open_checkpoint(one)
    ckpt, name = one.start("Ckpt"), one.world.name("c")
    for field in range(6):
        other = list(ATTRIBUTES)
        other[field] = 2 if field == 0 else other[field] - 1
        error, _ = sa.saCkptCheckpointOpen(ckpt, name, tuple(other), READ | CREATE, LONG)
        assert error == (Error.OK if field == 2 else Error.EXIST), field
    only = open_checkpoint(one, None, READ)
    assert sa.saCkptCheckpointWrite(only, [(b"a", b"x", 0)])[0] == Error.ACCESS
    assert sa.saCkptSectionOverwrite(only, b"a", b"x") == Error.ACCESS
    assert sa.saCkptSectionCreate(only, (b"a", END), b"x")[0] == Error.ACCESS
    assert sa.saCkptSectionDelete(only, b"a") == Error.ACCESS
    assert sa.saCkptSectionExpirationTimeSet(only, b"a", END) == Error.ACCESS
    assert sa.saCkptCheckpointSynchronize(only, LONG) == Error.ACCESS
    assert sa.saCkptActiveReplicaSet(only) == Error.ACCESS
    written = open_checkpoint(one, None, WRITE)
    assert sa.saCkptCheckpointRead(written, [(b"a",)])[0] == Error.ACCESS


def test_ckpt_9_collocated_checkpoint_needs_active_replica(
    one: Node, two: Node, world: ScenarioCluster
) -> None:
    attributes = (ACTIVE_REPLICA | COLLOCATED, 1_000, END, 10, 100, 10)
    here, there = open_checkpoint(one, attributes), open_checkpoint(two, attributes)
    assert sa.saCkptSectionCreate(here, (b"a", END), b"")[0] == Error.NOT_EXIST
    assert sa.saCkptActiveReplicaSet(there) == Error.OK
    assert sa.saCkptSectionCreate(here, (b"a", END), b"")[0] == Error.OK
    world.kill(2)
    world.sleep(world.rejoin)
    assert sa.saCkptCheckpointRead(here, [(b"a",)])[0] == Error.NOT_EXIST
    assert sa.saCkptActiveReplicaSet(here) == Error.OK
    assert sa.saCkptCheckpointRead(here, [(b"a",)])[0] == Error.OK


def test_ckpt_12_node_restart_during_writes_loses_nothing(
    one: Node, two: Node, world: ScenarioCluster
) -> None:
    attributes = (ALL_REPLICAS, 50_000, END, 500, 100, 10)
    there = open_checkpoint(two, attributes)
    written: dict[bytes, bytes] = {}

    def write() -> None:
        for number in range(150):
            name, data = b"%d" % (number % 100), b"%d" % number
            if name not in written:
                assert sa.saCkptSectionCreate(there, (name, END), data)[0] == Error.OK
            else:
                assert sa.saCkptSectionOverwrite(there, name, data) == Error.OK
            written[name] = data
            if number % 10 == 0:
                world.sleep(0.5)

    join = world.thread(write)
    world.kill(1)
    world.sleep(world.rejoin / 2)
    world.start(1)
    join()
    assert len(written) == 100
    here = open_checkpoint(one, attributes)
    names = sorted(written)
    error, data, _ = sa.saCkptCheckpointRead(here, [(name,) for name in names])
    assert (error, data) == (Error.OK, tuple(written[name] for name in names))
    world.agree()


def test_ckpt_13_iteration_skips_deleted_sections(one: Node, two: Node) -> None:
    here, there = open_checkpoint(one), open_checkpoint(two)
    for name in (b"a", b"b", b"c", b"d", b"e"):
        assert sa.saCkptSectionCreate(here, (name, END), name)[0] == Error.OK
    error, iteration = sa.saCkptSectionIterationInitialize(there, SectionFilter.ANY, 0)
    assert error == Error.OK
    assert sa.saCkptSectionDelete(here, b"a") == Error.OK
    assert sa.saCkptSectionDelete(here, b"c") == Error.OK
    assert sa.saCkptSectionCreate(here, (b"f", END), b"")[0] == Error.OK
    found = []
    while (answer := sa.saCkptSectionIterationNext(iteration))[0] == Error.OK:
        found.append(answer[1].section)
    assert (found, answer) == ([b"b", b"d", b"e"], (Error.NO_SECTIONS, None))
    assert sa.saCkptSectionIterationFinalize(iteration) == Error.OK


def test_ckpt_iteration_skips_sections_that_it_has_read_ahead(one: Node) -> None:
    table = open_checkpoint(one)
    for name in (b"a", b"b", b"c"):
        assert sa.saCkptSectionCreate(table, (name, END), name)[0] == Error.OK
    _, iteration = sa.saCkptSectionIterationInitialize(table, SectionFilter.ANY, 0)
    assert sa.saCkptSectionIterationNext(iteration)[1].section == b"a"
    assert sa.saCkptSectionDelete(table, b"b") == Error.OK
    assert sa.saCkptSectionIterationNext(iteration)[1][:3] == (b"c", END, 1)
    assert sa.saCkptSectionIterationNext(iteration) == (Error.NO_SECTIONS, None)


def test_ckpt_14_writes_fail_without_quorum(one: Node, two: Node, world: ScenarioCluster) -> None:
    here, there = open_checkpoint(one), open_checkpoint(two)
    world.isolate()
    for handle in (here, there):
        assert sa.saCkptSectionCreate(handle, (b"a", END), b"") == (Error.TRY_AGAIN, None)
    world.heal()
    assert sa.saCkptCheckpointStatusGet(open_checkpoint(one))[1].sections == 0
    world.agree()


def test_ckpt_async_open_and_synchronize_invoke_callbacks(one: Node) -> None:
    opened, synchronized = "saCkptCheckpointOpenCallback", "saCkptCheckpointSynchronizeCallback"
    ckpt, name = one.start("Ckpt", opened, synchronized), one.world.name("x")
    attributes = (ACTIVE_REPLICA, 500, END, 10, 100, 10)
    flags = READ | WRITE | CREATE
    assert sa.saCkptCheckpointOpenAsync(ckpt, 1, name, None, READ) == Error.OK
    assert sa.saCkptCheckpointOpenAsync(ckpt, 2, name, attributes, flags) == Error.OK
    missing, (_, invocation, handle, error) = one.wait("Ckpt", ckpt, 2)
    assert missing == (opened, 1, None, Error.NOT_EXIST)
    assert (invocation, error) == (2, Error.OK)
    assert sa.saCkptSectionCreate(handle, (b"a", END), b"1") == (Error.OK, b"a")
    assert sa.saCkptCheckpointSynchronizeAsync(handle, 3) == Error.OK
    assert one.wait("Ckpt", ckpt) == [(synchronized, 3, Error.OK)]
    without = one.start("Ckpt")
    assert sa.saCkptCheckpointOpenAsync(without, 1, name, None, READ) == Error.INIT


# -- EVT -------------------------------------------------------------------------------------------

DELIVER = "saEvtEventDeliverCallback"
ALL = [(4, b"")]
"""A filter list that matches every event."""


def open_channel(node: Node, name: str = "e", flags: int = 7) -> tuple[int, int]:
    evt = node.start("Evt", DELIVER)
    error, channel = sa.saEvtChannelOpen(evt, node.world.name(name), flags, LONG)
    assert error == Error.OK
    return evt, channel


def publish(
    channel: int, *patterns: bytes, data: bytes = b"", priority: int = 3, keep: int = 0
) -> int:
    error, event = sa.saEvtEventAllocate(channel)
    assert error == Error.OK
    assert sa.saEvtEventAttributesSet(event, patterns, priority, keep, "me") == Error.OK
    error, number = sa.saEvtEventPublish(event, data)
    assert error == Error.OK
    assert sa.saEvtEventFree(event) == Error.OK
    return int(number)


def data_of(calls: list[tuple[Any, ...]]) -> list[bytes]:
    return [sa.saEvtEventDataGet(event)[1] for _, _, event, _ in calls]


def passes(filters: list[tuple[int, bytes]], patterns: tuple[bytes, ...]) -> bool:
    """Match filters as the specification describes."""
    for at, (kind, wanted) in enumerate(filters):
        pattern = patterns[at] if at < len(patterns) else b""
        begins, ends = pattern[: len(wanted)], pattern[len(pattern) - len(wanted) :]
        same = {1: begins == wanted, 2: ends == wanted, 3: pattern == wanted, 4: True}[kind]
        if (len(wanted) > len(pattern) and kind != 4) or not same:
            return False
    return True


def test_evt_1_2_filters_compare_all_bytes(one: Node, two: Node) -> None:
    random, words = Random(1), (b"", b"a", b"a\0x", b"a\0y", b"x", b"\xff", b"a\xff")
    _, sender = open_channel(two)
    evt = one.start("Evt", DELIVER)
    wanted: dict[int, list[tuple[int, bytes]]] = {}
    for number in range(12):
        count = random.randint(1, 3)
        wanted[number] = [(random.randint(1, 4), random.choice(words)) for _ in range(count)]
        error, channel = sa.saEvtChannelOpen(evt, one.world.name("e"), 2, LONG)
        assert error == Error.OK
        assert sa.saEvtEventSubscribe(channel, wanted[number], number) == Error.OK
        assert sa.saEvtEventSubscribe(channel, [(3, b"end")], 99) == Error.OK
    expected = []
    for at in range(30):
        patterns = tuple(random.choice(words) for _ in range(random.choice((1, 1, 2, 5))))
        publish(sender, *patterns, data=b"%d" % at)
        expected += [(number, b"%d" % at) for number in wanted if passes(wanted[number], patterns)]
    publish(sender, b"end", data=b"end")
    calls = one.wait("Evt", evt, len(expected) + len(wanted))
    found = [(subscription, sa.saEvtEventDataGet(event)[1]) for _, subscription, event, _ in calls]
    assert sorted(item for item in found if item[1] != b"end") == sorted(expected)
    assert len(expected) > 30


def test_evt_3_event_is_delivered_once_per_handle(one: Node) -> None:
    evt, first = open_channel(one)
    error, second = sa.saEvtChannelOpen(evt, one.world.name("e"), 2, LONG)
    assert error == Error.OK
    for subscription in (1, 2):
        assert sa.saEvtEventSubscribe(first, ALL, subscription) == Error.OK
        assert sa.saEvtEventSubscribe(second, ALL, 10 * subscription) == Error.OK
    assert sa.saEvtEventSubscribe(first, ALL, 2) == Error.EXIST
    for data in (b"1", b"2"):
        publish(first, b"a", data=data)
    calls = one.wait("Evt", evt, 4)
    assert data_of(calls) == [b"1", b"1", b"2", b"2"]
    assert sorted(subscription for _, subscription, _, _ in calls) == [1, 1, 10, 10]


def test_evt_4_overflow_keeps_high_priority_events(
    one: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("unisono.ais.sa.service.AIS_DELIVERY_QUEUE_EVENTS_MAX", 10)
    evt, channel = open_channel(one)
    assert sa.saEvtEventSubscribe(channel, ALL, 1) == Error.OK
    for number in range(30):
        publish(channel, b"a", data=b"%d" % number)
    for number in range(5):
        publish(channel, b"a", data=b"!%d" % number, priority=0)
    calls = one.wait("Evt", evt)
    events = [sa.saEvtEventAttributesGet(event) for _, _, event, _ in calls]
    lost = [event for event in events if event[6] == LOST]
    assert [dropped[1] for dropped in lost] == [(LOST_PATTERN,)]
    data = data_of(calls)
    assert [item for item in data if item[:1] == b"!"] == [b"!%d" % index for index in range(5)]
    others = [int(item) for item in data if item.isdigit()]
    assert others == sorted(others)


def test_evt_5_6_retained_event_is_delivered_until_expired_or_cleared(
    one: Node, three: Node, world: ScenarioCluster
) -> None:
    world.kill(3)
    evt, channel = open_channel(one)
    assert sa.saEvtEventSubscribe(channel, ALL, 1) == Error.OK
    lasts = 2 * world.rejoin
    kept = publish(channel, b"a", data=b"kept", keep=lasts * world.unit)
    cleared = publish(channel, b"a", data=b"cleared", keep=lasts * world.unit)
    assert data_of(one.wait("Evt", evt, 2)) == [b"kept", b"cleared"]
    assert sa.saEvtEventRetentionTimeClear(channel, cleared) == Error.OK
    assert sa.saEvtEventRetentionTimeClear(channel, cleared) == Error.NOT_EXIST
    world.start(3)
    there, other = open_channel(three)
    for subscription in (8, 9):
        assert sa.saEvtEventSubscribe(other, ALL, subscription) == Error.OK
    publish(channel, b"a", data=b"end")
    first, last = three.wait("Evt", there, 2)
    assert data_of([first, last]) == [b"kept", b"end"]
    _, subscription, event, size = first
    assert (subscription, size) == (8, 4)
    patterns, priority, retention, publisher, _, number = sa.saEvtEventAttributesGet(event)[1:]
    assert (patterns, priority, retention) == ((b"a",), 3, lasts * world.unit)
    assert (publisher, number) == (b"me", kept)
    assert sa.saEvtEventSenderGet(event)[1].node == 1
    assert sa.saEvtEventAttributesSet(event, (), 0, 0) == Error.ACCESS
    assert sa.saEvtEventUnsubscribe(other, 9) == Error.OK
    assert sa.saEvtEventUnsubscribe(other, 9) == Error.NOT_EXIST
    world.sleep(lasts)
    late, third = open_channel(three)
    assert sa.saEvtEventSubscribe(third, ALL, 1) == Error.OK
    publish(channel, b"a", data=b"late")
    assert data_of(three.wait("Evt", late)) == [b"late"]


def test_evt_7_8_channels_are_independent(one: Node, two: Node) -> None:
    evt, old = open_channel(one)
    assert sa.saEvtEventSubscribe(old, ALL, 1) == Error.OK
    assert sa.saEvtChannelUnlink(evt, one.world.name("e")) == Error.OK
    there, new = open_channel(two)
    assert sa.saEvtEventSubscribe(new, ALL, 2) == Error.OK
    publish(old, b"a", data=b"old")
    publish(new, b"a", data=b"new")
    assert data_of(one.wait("Evt", evt)) == [b"old"]
    assert data_of(two.wait("Evt", there)) == [b"new"]
    error, other = sa.saEvtChannelOpen(there, one.world.name("other"), 7, LONG)
    assert error == Error.OK
    assert sa.saEvtEventSubscribe(other, ALL, 3) == Error.OK
    publish(other, b"a", data=b"other")
    assert sa.saEvtChannelClose(new) == Error.OK
    ((_, subscription, event, _),) = two.wait("Evt", there)
    assert (subscription, sa.saEvtEventDataGet(event)) == (3, (Error.OK, b"other"))


def test_evt_9_retained_event_reaches_many_handles(one: Node) -> None:
    evt, channel = open_channel(one)
    publish(channel, b"a", data=b"kept", keep=LONG)
    for _ in range(50):
        error, opening = sa.saEvtChannelOpen(evt, one.world.name("e"), 2, LONG)
        assert error == Error.OK
        for subscription in (1, 2):
            assert sa.saEvtEventSubscribe(opening, ALL, subscription) == Error.OK
    assert data_of(one.wait("Evt", evt, 50)) == [b"kept"] * 50


def test_evt_10_unlink_survives_merge(one: Node, three: Node, world: ScenarioCluster) -> None:
    evt, _ = open_channel(one)
    open_channel(three)
    world.cut(1, 2)
    assert sa.saEvtChannelUnlink(evt, world.name("e")) == Error.OK
    world.heal()
    there = three.start("Evt")
    assert sa.saEvtChannelOpen(there, world.name("e"), 2, LONG) == (Error.NOT_EXIST, None)
    world.agree()


# -- MSG -------------------------------------------------------------------------------------------


def open_queue(
    node: Node,
    name: str = "q",
    retention: int = 0,
    *callbacks: str,
    sizes: tuple[int, ...] = SIZES,
) -> tuple[int, int]:
    msg, attributes = node.start("Msg", *callbacks), (0, sizes, retention)
    error, queue = sa.saMsgQueueOpen(msg, node.world.name(name), attributes, 1, LONG)
    assert error == Error.OK
    return msg, queue


def message(data: bytes, priority: int = 3) -> Any:
    return sa.message(data, priority=priority)


def get(queue: int) -> Any:
    error, got, _, _ = sa.saMsgMessageGet(queue, END, 0)
    return got.data if error == Error.OK else error


def test_msg_1_2_9_next_reader_receives_messages_by_priority(
    one: Node, two: Node, world: ScenarioCluster
) -> None:
    name = world.name("q")
    msg, _ = open_queue(two, "q", END)
    for data, priority in ((b"a", 3), (b"b", 1), (b"c", 3), (b"d", 0)):
        assert sa.saMsgMessageSend(msg, name, message(data, priority), LONG) == Error.OK
    here = one.start("Msg")
    assert sa.saMsgQueueOpen(here, name, None, 0, LONG) == (Error.BUSY, None)
    world.kill(2)
    world.sleep(world.rejoin)
    error, queue = sa.saMsgQueueOpen(here, name, None, 0, LONG)
    assert error == Error.OK
    assert sa.saMsgMessageGet(queue, 0, 0)[0] == Error.NO_SPACE
    assert [get(queue) for _ in range(5)] == [b"d", b"b", b"a", b"c", Error.TIMEOUT]


def test_msg_3_12_closed_queue_is_kept_for_retention(one: Node, world: ScenarioCluster) -> None:
    name = world.name("q")
    msg, queue = open_queue(one, "q", 4 * world.unit, "saMsgMessageDeliveredCallback")
    assert sa.saMsgMessageSend(msg, name, message(b"a"), LONG) == Error.OK
    assert sa.saMsgQueueClose(queue) == Error.OK
    world.sleep(2)
    error, queue = sa.saMsgQueueOpen(msg, name, None, 0, LONG)
    assert (error, get(queue)) == (Error.OK, b"a")
    assert sa.saMsgQueueClose(queue) == Error.OK
    world.sleep(6)
    assert sa.saMsgQueueOpen(msg, name, None, 0, LONG) == (Error.NOT_EXIST, None)
    assert sa.saMsgMessageSendAsync(msg, 8, name, message(b"a")) == Error.NOT_EXIST


def test_msg_4_6_11_group_distributes_messages_and_notifies_trackers(one: Node, two: Node) -> None:
    name = one.world.name
    msg = one.start("Msg")
    queues = {item: open_queue(one, item)[1] for item in "abc"}
    assert sa.saMsgQueueGroupCreate(msg, name("g"), GroupPolicy.ROUND_ROBIN) == Error.OK
    assert sa.saMsgQueueGroupCreate(msg, name("g"), GroupPolicy.ROUND_ROBIN) == Error.EXIST
    there = two.start("Msg", "saMsgQueueGroupTrackCallback")
    for flags in (2, 4):  # the second call replaces the first
        assert sa.saMsgQueueGroupTrack(there, name("g"), flags) == (Error.OK, None)
    for queue in queues:
        assert sa.saMsgQueueGroupInsert(msg, name("g"), name(queue)) == Error.OK
    assert sa.saMsgQueueGroupRemove(msg, name("g"), name("b")) == Error.OK
    calls = two.wait("Msg", there, 4)
    changes = [(group.members[0], size) for _, _, group, size, _ in calls]
    added, removed = GroupChange.ADDED, GroupChange.REMOVED
    assert changes == [
        ((name("a").encode(), added), 1),
        ((name("b").encode(), added), 2),
        ((name("c").encode(), added), 3),
        ((name("b").encode(), removed), 2),
    ]
    assert sa.saMsgQueueGroupTrackStop(there, name("g")) == Error.OK
    assert sa.saMsgQueueGroupTrackStop(there, name("g")) == Error.NOT_EXIST
    for _ in range(6):
        assert sa.saMsgMessageSend(msg, name("g"), message(b"x"), LONG) == Error.OK
    used = {
        queue: sa.saMsgQueueStatusGet(msg, name(queue))[1].areas[3].messages for queue in queues
    }
    assert used == {"a": 3, "b": 0, "c": 3}
    assert sa.saMsgQueueGroupCreate(msg, name("all"), GroupPolicy.BROADCAST) == Error.OK
    for queue in queues:
        assert sa.saMsgQueueGroupInsert(msg, name("all"), name(queue)) == Error.OK
    assert sa.saMsgMessageSend(msg, name("a"), message(bytes(97)), LONG) == Error.OK  # fill it
    assert sa.saMsgMessageSend(msg, name("all"), message(b"y"), LONG) == Error.OK
    asked = sa.saMsgMessageSendReceive(msg, name("all"), message(b"y"), LONG, 10)
    assert asked == (Error.INVALID_PARAM, None, None)


def test_msg_5_group_prefers_local_readers(one: Node, two: Node) -> None:
    name = one.world.name
    msg, local = open_queue(one, "local", END)
    _, remote = open_queue(two, "remote")
    assert sa.saMsgQueueGroupCreate(msg, name("g"), GroupPolicy.LOCAL_ROUND_ROBIN) == Error.OK
    for item in ("local", "remote"):
        assert sa.saMsgQueueGroupInsert(msg, name("g"), name(item)) == Error.OK
    for data in (b"1", b"2"):
        assert sa.saMsgMessageSend(msg, name("g"), message(data), LONG) == Error.OK
    assert [get(local), get(local), get(remote)] == [b"1", b"2", Error.TIMEOUT]
    assert sa.saMsgQueueClose(local) == Error.OK
    assert sa.saMsgMessageSend(msg, name("g"), message(b"3"), LONG) == Error.OK
    assert get(remote) == b"3"


def test_msg_7_only_receiver_replies_and_only_once(
    one: Node, two: Node, world: ScenarioCluster
) -> None:
    name = world.name("q")
    _, queue = open_queue(one)
    asker, replier = two.start("Msg"), one.start("Msg")
    results: list[Any] = []

    def ask(timeout: int) -> Callable[[], None]:
        return world.thread(
            lambda: results.append(
                sa.saMsgMessageSendReceive(asker, name, message(b"?"), timeout, 3)
            )
        )

    def reply(data: bytes) -> Error:
        return Error(sa.saMsgMessageReply(replier, message(data), sender, LONG))

    join = ask(LONG)
    error, got, _, sender = sa.saMsgMessageGet(queue, END, LONG)
    assert (error, got.sender.node) == (Error.OK, 2)
    assert reply(b"no") == Error.NOT_EXIST  # not the connection that received it
    replier = one.opened[0][1]
    assert reply(b"yes") == Error.OK
    join()
    assert (results[0][0], results[0][1].data) == (Error.OK, b"yes")
    assert reply(b"yes") == Error.NOT_EXIST
    join = ask(LONG)
    sender = sa.saMsgMessageGet(queue, END, LONG)[3]
    assert reply(b"long") == Error.NO_SPACE
    join()
    assert results[1] == (Error.NO_SPACE, None, None)
    ask(world.unit // 4)()
    assert results[2] == (Error.TIMEOUT, None, None)
    sender = sa.saMsgMessageGet(queue, END, 0)[3]
    assert reply(b"yes") == Error.NOT_EXIST


def test_msg_8_pending_get_can_be_cancelled(one: Node, world: ScenarioCluster) -> None:
    _, queue = open_queue(one)
    results: list[Any] = []
    join = world.thread(lambda: results.append(sa.saMsgMessageGet(queue, END, END)))
    while sa.saMsgMessageCancel(queue) != Error.OK:
        world.sleep(0.01)
    join()
    assert results == [(Error.INTERRUPT, None, None, None)]
    assert sa.saMsgMessageCancel(queue) == Error.NOT_EXIST


def test_msg_10_messages_are_delivered_once_across_node_restarts(
    two: Node, world: ScenarioCluster
) -> None:
    world.kill(1)
    msg, queue = open_queue(two, sizes=(1_000,) * 4)
    sent = [b"%d" % number for number in range(100)]
    for data in sent[:50]:
        assert sa.saMsgMessageSend(msg, world.name("q"), message(data), LONG) == Error.OK
    world.start(1)
    got = [get(queue) for _ in range(30)]
    world.kill(1)
    for data in sent[50:]:
        assert sa.saMsgMessageSend(msg, world.name("q"), message(data), LONG) == Error.OK
    world.start(1)
    got += [get(queue) for _ in range(70)]
    assert got == sent
    assert get(queue) == Error.TIMEOUT
    world.agree()


# -- LCK -------------------------------------------------------------------------------------------

WAITER, GRANT = "saLckLockWaiterCallback", "saLckLockGrantCallback"
SHARED, EXCLUSIVE = LockMode.SHARED, LockMode.EXCLUSIVE
NO_QUEUE, ORPHAN = 1, 2


def open_resource(node: Node, name: str = "r") -> tuple[int, int]:
    lck = node.start("Lck", WAITER, GRANT)
    error, resource = sa.saLckResourceOpen(lck, node.world.name(name), 1, LONG)
    assert error == Error.OK
    return lck, resource


def test_lck_1_2_lock_passes_to_waiter_on_release_or_node_death(
    one: Node, two: Node, world: ScenarioCluster
) -> None:
    (here, mine), (there, same) = open_resource(one), open_resource(two)
    error, lock, status = sa.saLckResourceLock(mine, EXCLUSIVE)
    assert (error, status) == (Error.OK, LockStatus.GRANTED)
    refused = sa.saLckResourceLock(same, EXCLUSIVE, NO_QUEUE)
    assert refused == (Error.OK, None, LockStatus.NOT_QUEUED)
    error, theirs = sa.saLckResourceLockAsync(same, 7, 42, EXCLUSIVE)
    assert error == Error.OK
    assert one.wait("Lck", here) == [(WAITER, 42, lock, EXCLUSIVE, EXCLUSIVE)]
    assert sa.saLckResourceUnlock(lock, LONG) == Error.OK
    assert sa.saLckResourceUnlock(lock, LONG) == Error.NOT_EXIST
    assert two.wait("Lck", there) == [(GRANT, 7, LockStatus.GRANTED, Error.OK)]
    assert sa.saLckResourceLockAsync(mine, 8, 0, EXCLUSIVE)[0] == Error.OK
    assert theirs
    world.kill(2)
    assert one.wait("Lck", here) == [(GRANT, 8, LockStatus.GRANTED, Error.OK)]


def test_lck_3_orphan_lock_stays_until_purged(one: Node, two: Node, world: ScenarioCluster) -> None:
    lck, resource = open_resource(one)
    assert sa.saLckResourceLock(resource, EXCLUSIVE, ORPHAN)[2] == LockStatus.GRANTED
    there, same = open_resource(two)
    assert sa.saLckFinalize(lck) == Error.OK
    while sa.saLckResourceLock(same, SHARED, ORPHAN | NO_QUEUE)[2] != LockStatus.ORPHANED:
        world.sleep(0.01)  # the disconnect has not been applied yet
    assert sa.saLckResourceLockAsync(same, 7, 0, SHARED)[0] == Error.OK
    assert sa.saLckLockPurge(same) == Error.OK
    assert two.wait("Lck", there) == [(GRANT, 7, LockStatus.GRANTED, Error.OK)]


def test_lck_4_5_6_relocking_deadlock_and_ordering(
    one: Node, two: Node, world: ScenarioCluster
) -> None:
    (here, mine), (there, same) = open_resource(one), open_resource(two)
    lock = sa.saLckResourceLock(mine, EXCLUSIVE)[1]
    assert sa.saLckResourceLock(mine, EXCLUSIVE)[2] == LockStatus.DUPLICATE_EXCLUSIVE
    assert sa.saLckResourceLock(mine, SHARED)[2] == LockStatus.DEADLOCK
    _, second = sa.saLckResourceOpen(there, world.name("s"), 1, LONG)
    assert sa.saLckResourceLock(second, EXCLUSIVE)[2] == LockStatus.GRANTED
    assert sa.saLckResourceLockAsync(same, 7, 0, EXCLUSIVE)[0] == Error.OK
    # The request that closes the cycle is the one refused, so node 2's must be queued first.
    assert one.wait("Lck", here) == [(WAITER, 0, lock, EXCLUSIVE, EXCLUSIVE)]
    _, other = sa.saLckResourceOpen(here, world.name("s"), 0, LONG)
    refused = sa.saLckResourceLock(other, EXCLUSIVE, 0, 0, LONG)
    assert refused == (Error.OK, None, LockStatus.DEADLOCK)
    _, third = open_resource(one)
    assert sa.saLckResourceUnlock(lock, LONG) == Error.OK
    assert two.wait("Lck", there) == [(GRANT, 7, LockStatus.GRANTED, Error.OK)]
    short = world.unit // 5
    assert sa.saLckResourceLock(third, SHARED, 0, 0, short) == (Error.TIMEOUT, None, None)


def test_lck_7_8_release_racing_with_timeout_leaks_no_lock(
    one: Node, two: Node, world: ScenarioCluster
) -> None:
    (_, mine), (_, same) = open_resource(one), open_resource(two)
    outcomes = set()
    short = world.unit // 50
    for number in range(30):  # more than the lock quota
        _, lock, status = sa.saLckResourceLock(mine, EXCLUSIVE)
        assert status == LockStatus.GRANTED
        results: list[Any] = []

        def wait(results: list[Any] = results) -> None:
            results.append(sa.saLckResourceLock(same, EXCLUSIVE, 0, 0, short))

        join = world.thread(wait)
        world.sleep((0.9 + 0.01 * number) / 50)
        assert sa.saLckResourceUnlock(lock, LONG) == Error.OK
        join()
        ((error, theirs, _),) = results
        outcomes.add(error)
        if error == Error.OK:
            assert sa.saLckResourceLock(mine, EXCLUSIVE, NO_QUEUE)[2] == LockStatus.NOT_QUEUED
            assert sa.saLckResourceUnlock(theirs, LONG) == Error.OK
        else:
            assert error == Error.TIMEOUT
    assert outcomes <= {Error.OK, Error.TIMEOUT}
    world.agree()
