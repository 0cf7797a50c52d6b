"""Tests for the incident history and its exchange between nodes."""

import json
from random import Random
from typing import Any

from tests.cli.status_model import assert_matches_model
from tests.support.cases import in_one_test
from unisono._base.ids import MS, SECOND, Nanos, NodeId
from unisono._base.log_events import Log, LogEvent
from unisono.engine.diagnosis import Observer, Reading
from unisono.engine.diagnosis.exchange import SHARED_INCIDENTS_MAX, encode_incidents, encode_request
from unisono.engine.diagnosis.history import INCIDENTS_MAX, Incident, Subject
from unisono.engine.diagnosis.memories import MESSAGES_MAX
from unisono.engine.diagnosis.observer import SERIES_POINTS_MAX
from unisono.engine.incidents import Kind
from unisono.engine.net.links.events import CONTROL_BYTES_MAX
from unisono.engine.services.stream import limit_diagnosis
from unisono.engine.status import Diagnosis
from unisono.engine.wire.stream_protocol import ANSWER_BYTES_MAX

EPOCH_NS = 1_700_000_000 * SECOND
LINK = {
    "up": True, "one_way": False, "is_active": True, "is_narrow": False, "latency_us": 250,
    "lossy": False, "slow": False,
    "last_latency_us": 250, "loss_percent": 0, "recent_losses": 0, "lost_pings": 0, "answers": 0,
    "arrivals_while_down": 0, "late_handshakes": 0, "changes": 1, "mtu": 1500,
}  # fmt: skip


class Nodes:
    """Observers with healthy links, whose messages arrive when `deliver` is called."""

    def __init__(self, count: int = 2, links: int = 1) -> None:
        self.now = Nanos(0)
        self.ids = [NodeId(node) for node in range(1, count + 1)]
        self.links = links
        self.flooders: dict[int, str] = {}
        self.run_delays_ns: dict[int, int] = {}
        self.is_stalled = False
        self.clock_ahead_ns = dict.fromkeys(self.ids, 0)
        self.observers = {node: self.create(node, 1) for node in self.ids}
        self.messages: list[bytes] = []

    def create(self, me: NodeId, incarnation: int) -> Observer:
        links = [LINK | {"link": link} for link in range(self.links)]
        transport: Any = {"peers": [{"node": n, "links": links} for n in self.ids if n != me]}

        def read() -> Reading:
            messages = 0 if self.is_stalled else self.now
            flooder, delay_ns = self.flooders.get(me, ""), self.run_delays_ns.get(me, 0)
            return Reading(self.ids, transport, messages, flooder=flooder, run_delay_ns=delay_ns)

        observer = Observer(me, incarnation, read, self.now)
        observer.expire(self.now)
        return observer

    def log(self, node: int, *arguments: Any) -> None:
        self.observers[NodeId(node)].on_log(Log(*arguments), self.now)

    def wait(self, seconds: float) -> None:
        end = Nanos(self.now + int(seconds * SECOND))
        while (due := min(observer.deadline() for observer in self.observers.values())) <= end:
            self.now = max(self.now, due)
            for observer in self.observers.values():
                if observer.deadline() <= self.now:
                    observer.expire(self.now)
            self.deliver()
        self.now = end

    def deliver(self, delay_ns: int = 0) -> None:
        while sent := [(n, item) for n, each in self.observers.items() for item in each.drain()]:
            self.now = Nanos(self.now + delay_ns)
            for source, message in sent:
                assert len(message.payload) <= CONTROL_BYTES_MAX
                self.messages.append(message.payload)
                wall_ns = EPOCH_NS + self.now + self.clock_ahead_ns[message.node]
                self.observers[message.node].receive(source, message.payload, self.now, wall_ns)

    def known(self) -> Diagnosis:
        """Return what node 1 knows without waiting for its peers."""
        return self.observers[NodeId(1)].status(self.now, EPOCH_NS + self.now)

    def pulled(self, delay_ns: int = 0) -> Diagnosis:
        self.known()
        self.deliver(delay_ns)
        return self.known()


def of_kind(diagnosis: Diagnosis, kind: str) -> list[Any]:
    return [incident for incident in diagnosis["incidents"] if incident["kind"] == kind]


def ring(nodes: Nodes, change: str) -> None:
    nodes.log(1, LogEvent.VIEW_INSTALLED, 1, 4, f"A new membership was formed. Members {change}")


def test_healthy_unwatched_cluster_sends_nothing_and_keeps_a_bounded_series() -> None:
    nodes = Nodes()
    nodes.wait(700)
    assert nodes.messages == []
    diagnosis = nodes.pulled()
    assert_matches_model(json.loads(json.dumps(diagnosis)), Diagnosis)
    assert {incident["kind"] for incident in diagnosis["incidents"]} == {"started"}
    assert diagnosis["series"]["links"][0]["latency_us"] == [250] * SERIES_POINTS_MAX


def test_ring_change_tells_clean_departures_from_failures() -> None:
    nodes = Nodes(4)
    ring(nodes, "joined: 1 2 3")
    nodes.log(1, LogEvent.NODE_LEAVING, 2)
    ring(nodes, "joined: 4 left: 2 3")
    first, second = of_kind(nodes.known(), "ring")
    assert second["ring"] == {"members": [1, 4], "joined": [4], "left": [2, 3], "stopped": [2]}
    assert (first["severity"], second["severity"]) == ("info", "warning")


def test_repetitions_are_merged_within_a_minute() -> None:
    nodes = Nodes()
    for gap in (10, 100, 1):
        nodes.log(1, LogEvent.LINK_DOWN, 2, 0)
        nodes.wait(1)
        nodes.log(1, LogEvent.LINK_UP, 2, 0)
        nodes.wait(gap)
    incidents = of_kind(nodes.known(), "link_down")
    assert [(item["count"], item["end"] - item["start"]) for item in incidents] == [(2, 12), (1, 1)]


def test_flood_does_not_displace_a_rare_incident() -> None:
    nodes = Nodes()
    nodes.log(1, LogEvent.DISK_WRITE_SLOW, 1, 5_000, "ringid_1")
    for _ in range(2 * INCIDENTS_MAX):
        ring(nodes, "joined: 2")
    diagnosis = nodes.known()
    assert len(diagnosis["incidents"]) == INCIDENTS_MAX
    assert of_kind(diagnosis, "slow_disk")[0]["value"] == 5_000


def test_own_fault_is_pushed_and_survives_a_restart() -> None:
    nodes = Nodes()
    nodes.log(2, LogEvent.DISK_WRITE_PENDING, 2, 1_000, "ringid_2")
    nodes.wait(3)
    nodes.observers[NodeId(2)] = nodes.create(NodeId(2), 2)
    assert of_kind(nodes.known(), "slow_disk")[0]["end"] is None
    (incident,) = of_kind(nodes.pulled(), "slow_disk")
    assert (incident["node"], incident["start"]) == (2, EPOCH_NS / SECOND)
    assert incident["end"] is not None


def test_restarted_node_learns_the_earlier_rings_and_its_own_reports() -> None:
    nodes = Nodes()
    ring(nodes, "joined: 1 2")
    nodes.log(2, LogEvent.DISK_WRITE_SLOW, 2, 5_000, "ringid_2")
    nodes.log(1, LogEvent.DISK_WRITE_SLOW, 1, 4_000, "ringid_1")
    nodes.log(2, LogEvent.VIEW_INSTALLED, 1, 4, "A new membership was formed. Members joined: 1 2")
    nodes.wait(3)
    nodes.log(2, LogEvent.VIEW_INSTALLED, 2, 8, "A new membership was formed. Members left: 1")
    nodes.wait(3)
    nodes.observers[NodeId(1)] = nodes.create(NodeId(1), 2)
    nodes.wait(1)
    nodes.log(2, LogEvent.VIEW_INSTALLED, 1, 12, "A new membership was formed. Members joined: 1")
    diagnosis = nodes.pulled()
    assert [(x["reporter"], x["ring"]["left"]) for x in diagnosis["observations"]] == [
        (2, []),
        (2, [1]),
    ]
    assert {(x["reporter"], x["value"]) for x in of_kind(diagnosis, "slow_disk")} == {
        (1, 4_000),
        (2, 5_000),
    }
    assert sorted(x["reporter"] for x in of_kind(diagnosis, "started")) == [1, 1, 2]


def test_peer_gives_each_occurrence_but_only_to_those_who_ask_for_memories() -> None:
    nodes = Nodes()
    for seconds in (1, 2, 3):
        nodes.log(2, LogEvent.LINK_DOWN, 1, 0)
        nodes.wait(seconds)
        nodes.log(2, LogEvent.LINK_UP, 1, 0)
        nodes.wait(5)
    peer = nodes.observers[NodeId(2)]
    peer.receive(NodeId(1), encode_request(1, nodes.now), nodes.now, EPOCH_NS)
    assert {message.payload[0] for message in peer.drain()} == {2, 3}
    nodes.wait(1)
    (outage,) = nodes.pulled()["observations"]
    assert [end - start for start, end in outage["earlier"]] == [1, 2]


def test_memories_of_a_large_cluster_are_bounded_and_leave_no_hole() -> None:
    nodes = Nodes()
    members = " ".join(map(str, range(1, 61)))
    for number in range(40):
        nodes.log(
            2, LogEvent.VIEW_INSTALLED, 1, number, f"It was formed. Members joined: {members}"
        )
        nodes.wait(1)
    nodes.observers[NodeId(1)] = nodes.create(NodeId(1), 2)
    times = [each["start"] - EPOCH_NS / SECOND for each in nodes.pulled()["observations"]]
    assert times == [*range(40 - MESSAGES_MAX, 40)]


def recall_rings(nodes: Nodes, *delays: int) -> list[float]:
    """Restart node 1, and return the times of the rings after answers that took `delays`."""
    nodes.observers[NodeId(1)] = nodes.create(NodeId(1), 2)
    for seconds in delays:
        nodes.pulled(seconds * SECOND)
        nodes.now = Nanos(nodes.now + SECOND)
    return [x["start"] - EPOCH_NS / SECOND for x in nodes.known()["observations"] if "ring" in x]


def test_late_answer_does_not_date_the_rings_for_good() -> None:
    nodes = Nodes()
    nodes.log(2, LogEvent.VIEW_INSTALLED, 1, 4, "Members joined: 1 2")
    nodes.wait(5)
    assert recall_rings(nodes, 8, 0) == [0]


def test_ring_that_is_too_old_for_its_age_is_left_out() -> None:
    nodes = Nodes()
    for day in (0, 60):
        nodes.now = Nanos(day * 86_400 * SECOND)
        nodes.log(2, LogEvent.VIEW_INSTALLED, 1, day, "Members joined: 1 2")
    nodes.now = Nanos(100 * 86_400 * SECOND)
    assert recall_rings(nodes, 0) == [60 * 86_400]


def test_flapping_link_does_not_displace_the_rings() -> None:
    nodes = Nodes()
    nodes.log(2, LogEvent.VIEW_INSTALLED, 1, 4, "Members joined: 1 2")
    for _ in range(40):
        nodes.wait(70)
        for event in (LogEvent.LINK_DOWN, LogEvent.LINK_UP) * 9:
            nodes.log(2, event, 1, 0)
    assert recall_rings(nodes, 0) == [0]


def test_peers_do_not_learn_which_client_is_lagging() -> None:
    nodes = Nodes()
    nodes.log(2, LogEvent.CLIENT_BACKLOG_STARTED, 2, 77, "pid 77, group payroll")
    nodes.wait(3)
    assert of_kind(nodes.pulled(), "client_backlog")
    assert not any(b"payroll" in message for message in nodes.messages)


@in_one_test(("seconds", "is_stalled", "count"), [(9, False, 1), (4, False, 0), (9, True, 0)])
def test_only_a_lasting_flood_on_a_working_ring_is_recorded(
    seconds: int, is_stalled: bool, count: int
) -> None:
    nodes = Nodes()
    nodes.flooders[2], nodes.is_stalled = "pid 77, group payroll", is_stalled
    nodes.wait(seconds)
    nodes.flooders.clear()
    nodes.wait(9)
    floods = of_kind(nodes.pulled(), "client_flood")
    assert [item["end"] - item["start"] for item in floods] == [6] * count
    assert not any(b"payroll" in message for message in nodes.messages)


def test_pause_is_counted_once_although_several_timers_reveal_it() -> None:
    nodes = Nodes(1)
    nodes.wait(1)
    nodes.now = Nanos(nodes.now + 5 * SECOND)
    nodes.log(1, LogEvent.TIMER_LATE, 4_900)
    nodes.log(1, LogEvent.PAUSE_DETECTED, 5_000)
    nodes.wait(1)
    diagnosis = nodes.known()
    assert [(item["count"], item["value"]) for item in of_kind(diagnosis, "paused")] == [(1, 4_900)]
    assert diagnosis["matrix"][0]["paused_ms"] == sum(diagnosis["series"]["paused_ms"]) == 4_900


def test_latency_is_not_taken_for_a_clock_offset() -> None:
    nodes = Nodes(3)
    nodes.clock_ahead_ns[NodeId(3)] = 45 * SECOND
    matrix = nodes.pulled(3_000 * MS)["matrix"]
    assert [row["clock_ahead_ms"] for row in matrix] == [0, 0, 42_000]


def test_corrupted_messages_are_dropped_or_yield_valid_bounded_reports() -> None:
    nodes, random = Nodes(), Random(1)
    for _ in range(2):  # a repetition adds a memory to the answer
        nodes.log(2, LogEvent.DISK_WRITE_SLOW, 2, 5_000, "ringid_2")
    nodes.pulled()
    for _ in range(1_500):
        message = bytearray(random.choice(nodes.messages))
        message[random.randrange(len(message))] = random.randrange(256)
        cut = random.choice([len(message), random.randrange(len(message))])
        nodes.observers[NodeId(1)].receive(NodeId(2), bytes(message[:cut]), nodes.now, EPOCH_NS)
    diagnosis = nodes.known()
    assert_matches_model(json.loads(json.dumps(diagnosis)), Diagnosis)
    assert diagnosis["malformed"] > 100
    reported = [*diagnosis["incidents"], *diagnosis["observations"]]
    assert len(reported) <= SHARED_INCIDENTS_MAX + 1
    assert all(incident["detail"].isprintable() for incident in reported)


def test_matrix_of_64_nodes_fits_in_a_response() -> None:
    diagnosis = limit_diagnosis(Nodes(64).pulled(), 1)
    assert [len(row["links"]) for row in diagnosis["matrix"]] == [63] * 64
    assert not diagnosis["is_truncated"]
    for row in diagnosis["matrix"]:
        row["links"] *= 4
    assert len(json.dumps(limit_diagnosis(diagnosis, 1), separators=(",", ":"))) < ANSWER_BYTES_MAX
    assert diagnosis["is_truncated"]
    assert diagnosis["matrix"][0]["node"] == 1, "the local row is kept"


def test_incidents_that_a_peer_cannot_have_observed_are_dropped() -> None:
    nodes = Nodes(3)
    subjects = [Subject(Kind.SLOW_DISK, 3), Subject(Kind.LOSS, 0, 0)]
    forged = [Incident(number, subject, 0, 0, None) for number, subject in enumerate(subjects)]
    (message,) = encode_incidents(1, forged, nodes.now)
    nodes.observers[NodeId(1)].receive(NodeId(2), message, nodes.now, EPOCH_NS)
    assert nodes.known()["observations"] == []


def test_incidents_of_a_node_end_when_it_is_removed_from_the_configuration() -> None:
    nodes = Nodes(3)
    nodes.log(1, LogEvent.NODE_EXCLUDED, 3, 0, "silent")
    nodes.ids.remove(NodeId(3))
    nodes.wait(3)
    assert of_kind(nodes.known(), "excluded")[0]["end"] is not None


def test_peer_learns_of_an_overload_but_not_of_a_busy_host() -> None:
    nodes = Nodes(3)
    for step in range(1, 4):
        nodes.run_delays_ns = {2: step * 1_600 * MS, 3: step * 200 * MS}
        nodes.wait(2)
    (overload,) = of_kind(nodes.known(), "overloaded")
    assert (overload["node"], overload["value"], overload["end"]) == (2, 80, None)
    nodes.wait(2)
    assert of_kind(nodes.known(), "overloaded")[0]["end"] is not None
