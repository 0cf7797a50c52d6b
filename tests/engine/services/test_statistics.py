"""The map of statistics: read, tracked and cleared, as Corosync's clients see it."""

import pytest

from tests.engine.services.bus import Bus, cluster
from tests.engine.services.test_cmap import EVERYTHING, MapClient, guest_of, told
from unisono._base.errors import CsError
from unisono._base.ids import MS, Nanos, NodeId
from unisono._base.wire.ipc import cmap
from unisono._base.wire.ipc.cmap import Map, Track, ValueType
from unisono._base.wire.ipc.qb import decode_status
from unisono._engine.services.cmap import RingStatistics
from unisono._engine.services.cmap.statistics import INTERVAL_NS


class Facts(dict[str, int]):
    """What a ring has counted; all that a test does not mention is 0."""

    reads = 0

    def __missing__(self, _name: str) -> int:
        return 0


@pytest.fixture
def facts() -> Facts:
    return Facts()


@pytest.fixture
def bus(facts: Facts) -> Bus:
    bus = cluster(1)

    def read() -> Facts:
        facts.reads += 1
        return Facts(facts)

    bus.nodes[NodeId(1)].engine.cmap.statistics.sources["totem"] = RingStatistics(read)
    return bus


def reader(client: MapClient) -> MapClient:
    """The client, now looking at the statistics."""
    assert decode_status(client.get(cmap.encode_set_current_map(Map.STATS))) == CsError.OK
    return client


def value(client: MapClient, key: str) -> object:
    found = cmap.decode_get_reply(client.get(cmap.encode_get(key.encode(), 8)))
    return cmap.decode_value(found.type, found.value) if found.error == CsError.OK else None


def wait(bus: Bus, nanoseconds: int = INTERVAL_NS) -> None:
    """Let time pass; the node is called when it wants to be."""
    node = bus.nodes[NodeId(1)]
    node.now = Nanos(node.now + nanoseconds)
    if node.due() <= node.now:
        node.call()


def test_value_when_read_then_it_is_as_now(bus: Bus, facts: Facts) -> None:
    client = reader(MapClient(bus))
    facts["messages_sent"] = 5
    assert value(client, "stats.srp.mcast_tx") == 5
    facts["messages_sent"] = 6
    facts["token_silence_ns"] = 70 * MS
    assert value(client, "stats.srp.mcast_tx") == 6
    assert value(client, "stats.srp.time_since_token_last_received") == 70
    assert value(client, "stats.srp.avg_backlog_calc") is None
    assert value(client, "totem.version") is None


def test_nodes_when_they_never_agree_then_a_firewall_is_the_reason(bus: Bus, facts: Facts) -> None:
    client = reader(MapClient(bus))
    for timeouts, is_cut_off in ((3, 0), (4, 1)):
        facts["consensus_timeouts_in_a_row"] = timeouts
        assert value(client, "stats.srp.continuous_gather") == timeouts
        assert value(client, "stats.srp.firewall_enabled_or_nic_failure") == is_cut_off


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
def test_counts_when_cleared_then_they_begin_anew_and_what_is_no_count_remains(
    bus: Bus, facts: Facts, part: str, error: CsError, after: int
) -> None:
    client = reader(MapClient(bus))
    facts |= {"messages_sent": 5, "token_silence_ns": 70 * MS}
    assert client.put(b"stats.clear." + part.encode(), ValueType.UINT32, 1) == error
    assert value(client, "stats.srp.mcast_tx") == after
    assert value(client, "stats.srp.time_since_token_last_received") == 70
    facts["messages_sent"] += 2
    assert value(client, "stats.srp.mcast_tx") == after + 2


def test_statistics_when_written_then_refused(bus: Bus) -> None:
    client = reader(MapClient(bus))
    assert client.put(b"stats.srp.mcast_tx", ValueType.UINT64, 1) == CsError.ACCESS
    assert client.put(b"foo.bar", ValueType.UINT8, 1) == CsError.ACCESS
    assert client.delete(b"stats.srp.mcast_tx") == CsError.ACCESS
    assert decode_status(client.get(cmap.encode_adjust_int(b"totem.version", 1))) == CsError.ACCESS
    guest = reader(guest_of(bus))
    assert guest.put(b"stats.clear.all", ValueType.UINT32, 1) == CsError.ACCESS


def test_tracked_value_when_it_changes_then_told_at_the_next_comparison(
    bus: Bus, facts: Facts
) -> None:
    client = reader(MapClient(bus))
    handle = client.track(b"stats.srp.mcast_tx", EVERYTHING & ~Track.PREFIX)[1]
    facts["messages_sent"] = 5
    wait(bus, INTERVAL_NS - 1)
    MapClient(bus)  # others are told at once when somebody connects
    assert told(client) == []
    wait(bus, 1)
    assert told(client) == ["modify> stats.srp.mcast_tx = 5"]
    wait(bus)
    assert told(client) == []
    client.get(cmap.encode_track_delete(handle))
    wait(bus)
    reads = facts.reads
    wait(bus, 10 * INTERVAL_NS)
    assert facts.reads == reads, "somebody compares though nobody tracks"


def test_tracked_prefix_when_counts_change_then_only_keys_that_come_and_go_are_told(
    bus: Bus, facts: Facts
) -> None:
    client = reader(MapClient(bus))
    assert client.track(b"stats.") == (CsError.OK, 1)
    facts["messages_sent"] = 5
    wait(bus)
    assert told(client) == []
    client.die()
    wait(bus)
    assert not bus.nodes[NodeId(1)].engine.cmap.statistics.trackers
