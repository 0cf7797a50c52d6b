"""Tests of reading, tracking and clearing the CMAP statistics map."""

from itertools import product

import pytest

from tests.engine.services.bus import Bus, cluster
from tests.engine.services.test_cmap import EVERYTHING, MapClient, guest_of, notifications
from tests.engine.wire.extra_codecs import encode_adjust_int
from unisono._base.config.value_type import ValueType
from unisono._base.errors import CsError
from unisono._base.ids import MS, Nanos, NodeId
from unisono.engine.ring_interface import LinkState
from unisono.engine.services.cmap_keys import POLL_INTERVAL_NS, LinkStatistics, RingStatistics
from unisono.engine.wire.ipc import cmap
from unisono.engine.wire.ipc.cmap import Map, Track
from unisono.engine.wire.ipc.qb import decode_status


class FakeCounters(dict[str, int]):
    """Fake ring counters that default to zero."""

    reads = 0

    def __missing__(self, _name: str) -> int:
        return 0


@pytest.fixture
def counters() -> FakeCounters:
    return FakeCounters()


@pytest.fixture
def bus(counters: FakeCounters) -> Bus:
    bus = cluster(1)

    def read() -> FakeCounters:
        counters.reads += 1
        return FakeCounters(counters)

    bus.nodes[NodeId(1)].engine.cmap.statistics.sources["totem"] = RingStatistics(read)
    return bus


def reader(client: MapClient) -> MapClient:
    """Switch the client to the statistics map and return it."""
    assert decode_status(client.get(cmap.encode_set_current_map(Map.STATS))) == CsError.OK
    return client


def value(client: MapClient, key: str) -> object:
    found = cmap.decode_get_reply(client.get(cmap.encode_get(key.encode(), 8)))
    return cmap.decode_value(found.type, found.value) if found.error == CsError.OK else None


def wait(bus: Bus, nanoseconds: int = POLL_INTERVAL_NS) -> None:
    """Advance virtual time and run the node's timers if they are due."""
    node = bus.nodes[NodeId(1)]
    node.now = Nanos(node.now + nanoseconds)
    if node.due() <= node.now:
        node.call()


def test_read_returns_current_value(bus: Bus, counters: FakeCounters) -> None:
    client = reader(MapClient(bus))
    counters["messages_sent"] = 5
    assert value(client, "stats.srp.mcast_tx") == 5
    counters["messages_sent"] = 6
    counters["token_silence_ns"] = 70 * MS
    assert value(client, "stats.srp.mcast_tx") == 6
    assert value(client, "stats.srp.time_since_token_last_received") == 70
    assert value(client, "stats.srp.avg_backlog_calc") is None
    assert value(client, "totem.version") is None


def test_repeated_consensus_timeouts_set_firewall_flag(bus: Bus, counters: FakeCounters) -> None:
    client = reader(MapClient(bus))
    for timeouts, is_isolated in ((3, 0), (4, 1)):
        counters["consensus_timeouts_in_a_row"] = timeouts
        assert value(client, "stats.srp.continuous_gather") == timeouts
        assert value(client, "stats.srp.firewall_enabled_or_nic_failure") == is_isolated


@pytest.mark.parametrize(
    ("part", "error", "after"),
    [
        ("totem", CsError.OK, 0),
        ("all", CsError.OK, 0),
        ("ipc", CsError.OK, 5),
        ("knet", CsError.OK, 5),
        ("foo", CsError.NOT_SUPPORTED, 5),
    ],
)
def test_clear_resets_counters_but_not_gauges(
    bus: Bus, counters: FakeCounters, part: str, error: CsError, after: int
) -> None:
    client = reader(MapClient(bus))
    counters |= {"messages_sent": 5, "token_silence_ns": 70 * MS}
    assert client.put(b"stats.clear." + part.encode(), ValueType.UINT32, 1) == error
    assert value(client, "stats.srp.mcast_tx") == after
    assert value(client, "stats.srp.time_since_token_last_received") == 70
    counters["messages_sent"] += 2
    assert value(client, "stats.srp.mcast_tx") == after + 2


def test_statistics_are_read_only(bus: Bus) -> None:
    client = reader(MapClient(bus))
    assert client.put(b"stats.srp.mcast_tx", ValueType.UINT64, 1) == CsError.ACCESS
    assert client.put(b"foo.bar", ValueType.UINT8, 1) == CsError.ACCESS
    assert client.delete(b"stats.srp.mcast_tx") == CsError.ACCESS
    assert decode_status(client.get(encode_adjust_int(b"totem.version", 1))) == CsError.ACCESS
    guest = reader(guest_of(bus))
    assert guest.put(b"stats.clear.all", ValueType.UINT32, 1) == CsError.ACCESS


def test_tracked_value_is_reported_at_next_poll(bus: Bus, counters: FakeCounters) -> None:
    client = reader(MapClient(bus))
    handle = client.track(b"stats.srp.mcast_tx", EVERYTHING & ~Track.PREFIX)[1]
    counters["messages_sent"] = 5
    wait(bus, POLL_INTERVAL_NS - 1)
    MapClient(bus)  # a new connection must not trigger value events
    assert notifications(client) == []
    wait(bus, 1)
    assert notifications(client) == ["modify> stats.srp.mcast_tx = 5"]
    wait(bus)
    assert notifications(client) == []
    client.get(cmap.encode_track_delete(handle))
    wait(bus)
    reads = counters.reads
    wait(bus, 10 * POLL_INTERVAL_NS)
    assert counters.reads == reads, "somebody compares though nobody tracks"


def test_prefix_tracker_ignores_value_changes(bus: Bus, counters: FakeCounters) -> None:
    client = reader(MapClient(bus))
    assert client.track(b"stats.") == (CsError.OK, 1)
    counters["messages_sent"] = 5
    wait(bus)
    assert notifications(client) == []
    client.die()
    wait(bus)
    assert not bus.nodes[NodeId(1)].engine.cmap.statistics.trackers


def test_every_link_of_a_large_cluster_can_be_tracked(bus: Bus) -> None:
    """corosync-notifyd does that, and exits if a tracker is refused."""
    up = LinkState(is_up=True, mtu_bytes=1_397)
    links = {NodeId(node): {0: up, 1: up} for node in range(2, 65)}
    engine = bus.nodes[NodeId(1)].engine
    engine.cfg.link_states = lambda: links
    engine.cmap.statistics.sources["knet"] = LinkStatistics(lambda: links)
    client = reader(MapClient(bus))
    for path in product(links, (0, 1)):
        assert (
            client.track(b"stats.knet.node%d.link%d.connected" % path, Track.MODIFY)[0]
            == CsError.OK
        )
    links[NodeId(64)][1] = up._replace(is_up=False)
    wait(bus)
    assert notifications(client) == ["modify> stats.knet.node64.link1.connected = 0"]
