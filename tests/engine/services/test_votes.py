"""Tests of quorum decisions, nodeinfo messages and libquorum notifications."""

from itertools import combinations

import pytest

from tests.engine.services.bus import Bus, Client, Node, cluster, settings
from tests.engine.services.libvotequorum import DeviceProgram, VotequorumClient
from tests.engine.wire.extra_codecs import (
    V1Nodelist,
    decode_v1_nodelist,
    encode_quorum_trackstop,
    encode_votequorum_trackstart,
)
from tests.support.cases import in_one_test
from unisono._base.errors import CsError
from unisono._base.ids import NO_RING, NodeId, Seq
from unisono._base.log_events import LOG_MESSAGES, Log, LogEvent
from unisono.engine.config.settings import QuorumSettings
from unisono.engine.ipc_interface import Service
from unisono.engine.ring_interface import Delivered, Multicast
from unisono.engine.services import ServiceManager
from unisono.engine.wire.ipc import quorum as ipc
from unisono.engine.wire.ipc import votequorum
from unisono.engine.wire.ipc.qb import decode_status, encode_request, message_id
from unisono.engine.wire.service import votequorum as wire
from unisono.engine.wire.service.header import GROUP_SERVICES
from unisono.engine.wire.service.votequorum import NodeFlag, NodeInfo

TWO_NODE = QuorumSettings(votequorum=True, expected_votes=2, two_node=True)
WAIT_FOR_ALL = QuorumSettings(votequorum=True, wait_for_all=True)
NO_PROVIDER = QuorumSettings()
LARGE = (pytest.param(nodes, marks=pytest.mark.long) for nodes in (5, 6, 7))


class QuorumClient(Client):
    """A client that speaks the libquorum protocol."""

    service = Service.QUORUM

    def __init__(self, bus: Bus, node_id: int, model: int = 0, track: bool = True) -> None:
        super().__init__(bus, bus.nodes[NodeId(node_id)])
        self.notifications: list[ipc.Notification | ipc.V1Quorum | V1Nodelist] = []
        if model:
            self.ask(ipc.encode_model_gettype(model))
        if track:
            self.ask(ipc.encode_trackstart(ipc.TRACK_CHANGES_ONLY))

    def on_event(self, message: bytes) -> None:
        view = memoryview(message)
        match message_id(view):
            case ipc.Response.NOTIFICATION:
                self.notifications.append(ipc.decode_notification(view))
            case ipc.Response.V1_QUORUM:
                self.notifications.append(ipc.decode_v1_quorum(view))
            case ipc.Response.V1_NODELIST:
                self.notifications.append(decode_v1_nodelist(view))
            case unknown:
                raise AssertionError(unknown)

    def status(self, request: bytes) -> int:
        reply = self.ask(request)
        assert reply is not None
        return decode_status(memoryview(reply))


def quorate(bus: Bus) -> list[bool]:
    return [node.engine.quorate for node in bus.nodes.values()]


def multicast_from(bus: Bus, origin: int, payload: bytes) -> None:
    bus.nodes[NodeId(origin)].queue.append(Multicast(GROUP_SERVICES, payload))
    bus.settle()


@pytest.mark.parametrize("nodes", [1, 2, 3, 4, *LARGE])
def test_only_majority_partition_is_quorate(nodes: int) -> None:
    everyone = range(1, nodes + 1)
    bus = cluster(nodes)
    assert quorate(bus) == [True] * nodes
    for size in range(1, nodes + 1):
        for part in list(combinations(everyone, size))[:6]:
            rest = [one for one in everyone if one not in part]
            bus.form(part, rest) if rest else bus.form(part)
            bus.settle()
            expected = [(size if one in part else nodes - size) * 2 > nodes for one in everyone]
            assert quorate(bus) == expected
            bus.form(everyone)
            bus.settle()
            assert quorate(bus) == [True] * nodes


def test_lone_node_starts_without_quorum() -> None:
    bus = Bus([Node(1, ServiceManager(settings(1, 3)))])
    bus.form([1])
    bus.settle()
    assert quorate(bus) == [False]


def start_apart(*sizes: int) -> Bus:
    """Return nodes that are each alone, and whose files list the given numbers of nodes."""
    bus = Bus(Node(one, ServiceManager(settings(one, size))) for one, size in enumerate(sizes, 1))
    bus.form(*([one] for one in bus.nodes))
    bus.settle()
    return bus


def meet_stale_node() -> Bus:
    """Return nodes 1 to 3, of which node 1 still has a file of seven, and has met node 2."""
    bus = start_apart(7, 3, 3)
    bus.form([1, 2], [3])
    bus.settle()
    assert quorate(bus) == [False] * 3
    return bus


@pytest.mark.parametrize("rings", [[], [[1, 2]], [[1, 2, 3]]], ids=["met", "again", "all"])
def test_expected_votes_of_an_inquorate_node_leave_with_it(rings: list[list[int]]) -> None:
    bus = meet_stale_node()
    for ring in rings:
        bus.form(ring)
        bus.settle()
        assert quorate(bus) == [False] * 3
    bus.form([1], [2, 3])
    bus.settle()
    assert quorate(bus) == [False, True, True]


def test_expected_votes_of_an_inquorate_node_apply_while_it_stays() -> None:
    """Its file may be the newer one, under which the absent nodes have a majority."""
    bus = meet_stale_node()
    bus.form([1, 2], [3])
    bus.settle()
    assert quorate(bus) == [False] * 3


def test_expected_votes_stay_once_a_ring_has_been_quorate_under_them() -> None:
    bus = start_apart(5, 3, 3)
    bus.form([1, 2, 3])
    bus.settle()
    assert quorate(bus) == [True] * 3
    bus.form([1], [2, 3])
    bus.settle()
    assert quorate(bus) == [False] * 3


def test_two_node_survivor_stays_quorate() -> None:
    bus = cluster(2, quorum=TWO_NODE)
    bus.form([1], [2])
    bus.settle()
    assert quorate(bus) == [True, True]


def test_wait_for_all_applies_until_all_nodes_are_seen() -> None:
    bus = Bus(Node(one, ServiceManager(settings(one, 3, quorum=WAIT_FOR_ALL))) for one in (1, 2, 3))
    bus.form([1, 2])
    bus.settle()
    assert quorate(bus) == [False, False, False]
    bus.form([1, 2, 3])
    bus.settle()
    assert quorate(bus) == [True] * 3
    bus.form([1, 2], [3])
    bus.settle()
    assert quorate(bus) == [True, True, False]


def test_node_restarting_into_quorate_partition_does_not_wait() -> None:
    bus = cluster(3, quorum=WAIT_FOR_ALL)
    bus.form([1, 2], [3])
    bus.settle()
    bus.crash(2, ServiceManager(settings(2, 3, quorum=WAIT_FOR_ALL)))
    bus.form([1], [2])
    bus.settle()
    assert quorate(bus) == [False, False, False]
    bus = cluster(4, quorum=WAIT_FOR_ALL)
    bus.crash(4, ServiceManager(settings(4, 4, quorum=WAIT_FOR_ALL)))
    bus.form([1, 2, 3])
    bus.settle()
    bus.crash(1, ServiceManager(settings(1, 4, quorum=WAIT_FOR_ALL)))
    bus.form([1, 2, 3])
    bus.settle()
    assert [bus.nodes[NodeId(one)].engine.quorate for one in (1, 2, 3)] == [True] * 3


def test_nodeinfo_carries_first_and_quorate_flags() -> None:
    bus = cluster(3)
    notifications: list[tuple[int, int]] = []
    for _, origin, message in bus.sent:
        view = memoryview(bytes(message.payload))
        if message.group == GROUP_SERVICES and view[:4] == wire.NODEINFO.to_bytes(4, "little"):
            info = wire.decode_nodeinfo(view)
            if info.node_id:
                assert info.node_id == origin
                notifications.append((origin, info.flags))
    first, both = int(NodeFlag.FIRST), int(NodeFlag.FIRST | NodeFlag.QUORATE)
    # As in Corosync: once at start-up, and again in the phase, by then counting the peers' votes.
    assert notifications == [(1, first), (2, first), (3, first), (1, both), (2, both), (3, both)]
    bus.sent.clear()
    bus.form([1, 2])
    bus.settle()
    own = [
        wire.decode_nodeinfo(memoryview(bytes(message.payload))).flags
        for _, sender, message in bus.sent
        if sender == 1 and bytes(message.payload[:4]) == wire.NODEINFO.to_bytes(4, "little")
    ]
    assert own == [int(NodeFlag.QUORATE), 0]


@in_one_test(
    ("quorum", "claims"),
    [
        (QuorumSettings(votequorum=True), True),
        (QuorumSettings(votequorum=True, wait_for_all=True, last_man_standing=True), False),
        (QuorumSettings(votequorum=True, wait_for_all=True, auto_tie_breaker=True), False),
        (QuorumSettings(votequorum=True, wait_for_all=True, allow_downscale=True), False),
    ],
)
def test_minority_claims_quorum_only_with_fixed_majority(
    quorum: QuorumSettings, claims: bool
) -> None:
    """If less than a majority can be quorate, other nodes may have continued without this one."""
    bus = cluster(3, quorum=quorum)
    bus.sent.clear()
    bus.form([1], [2, 3])
    bus.settle()
    flags = [
        wire.decode_nodeinfo(memoryview(bytes(message.payload))).flags & NodeFlag.QUORATE
        for _, sender, message in bus.sent
        if sender == 1 and bytes(message.payload[:4]) == wire.NODEINFO.to_bytes(4, "little")
    ]
    assert flags == [int(claims), 0]


def test_nodeinfo_about_another_node_is_ignored() -> None:
    bus = cluster(3)
    multicast_from(bus, 2, wire.encode_nodeinfo(NodeInfo(NodeId(3), 100, 300, 1)))
    votes = bus.nodes[NodeId(1)].engine.status()["votes"]
    assert votes == {"expected": 3, "total": 3, "quorum": 2}
    assert bus.nodes[NodeId(1)].logged(LogEvent.SERVICE_ORDER_IGNORED)


def test_expected_votes_change_applies_on_all_nodes() -> None:
    bus = cluster(3)
    clients = [QuorumClient(bus, one) for one in (1, 2, 3)]
    change = wire.Reconfigure(NodeId(1), 7, wire.Parameter.EXPECTED_VOTES)
    multicast_from(bus, 1, wire.encode_reconfigure(change))
    assert quorate(bus) == [False] * 3
    multicast_from(bus, 2, wire.encode_reconfigure(wire.Reconfigure(NodeId(2), 2, 1)))
    assert quorate(bus) == [True] * 3
    for client in clients:
        quorum_states = [
            one.quorate for one in client.notifications if isinstance(one, ipc.Notification)
        ]
        assert quorum_states == [False, True]
    # A restarted node must adopt the cluster's expected votes too.
    bus.crash(3, ServiceManager(settings(3, 3)))
    bus.form([1], [2], [3])
    bus.settle()
    bus.form([1, 2, 3])
    bus.settle()
    assert quorate(bus) == [True] * 3


def test_reconfigure_changes_node_votes() -> None:
    bus = cluster(3)
    multicast_from(
        bus, 1, wire.encode_reconfigure(wire.Reconfigure(NodeId(2), 5, wire.Parameter.NODE_VOTES))
    )
    votes = bus.nodes[NodeId(3)].engine.status()["votes"]
    assert votes == {"expected": 7, "total": 7, "quorum": 4}


def test_reconfigure_cancels_wait_for_all() -> None:
    bus = Bus(Node(one, ServiceManager(settings(one, 3, quorum=WAIT_FOR_ALL))) for one in (1, 2))
    bus.form([1, 2])
    bus.settle()
    assert quorate(bus) == [False, False]
    multicast_from(bus, 1, wire.encode_reconfigure(wire.Reconfigure(NodeId(1), 0, 3)))
    assert quorate(bus) == [True, True]


@in_one_test(
    "payload",
    [
        wire.encode_reconfigure(wire.Reconfigure(NodeId(1), 0, 99)),
        wire.encode_reconfigure(wire.Reconfigure(NodeId(99), 4, 2)),
    ],
)
def test_invalid_reconfigure_is_logged_and_ignored(payload: bytes) -> None:
    bus = cluster(3)
    multicast_from(bus, 1, payload)
    assert bus.nodes[NodeId(2)].logged(LogEvent.SERVICE_ORDER_IGNORED)
    assert quorate(bus) == [True] * 3


# -- clients ---------------------------------------------------------------------------------------


def test_tracker_is_notified_in_its_api_model() -> None:
    bus = cluster(3)
    old, new = QuorumClient(bus, 1, 0), QuorumClient(bus, 1, 1)
    bus.form([1], [2, 3])
    bus.settle()
    ring = bus.nodes[NodeId(1)].ring
    assert ring is not None
    assert old.notifications == [ipc.Notification(False, ring.seq, [NodeId(1)])]
    assert new.notifications == [
        V1Nodelist(ring, [NodeId(1)], [], [NodeId(2), NodeId(3)]),
        ipc.V1Quorum(False, ring, [NodeId(1)]),
    ]
    bus.form([1, 2, 3])
    bus.settle()
    nodes = [NodeId(1), NodeId(2), NodeId(3)]
    ring = bus.nodes[NodeId(1)].ring
    assert ring is not None
    assert old.notifications[1:] == [ipc.Notification(True, ring.seq, nodes)]
    assert new.notifications[2:] == [
        V1Nodelist(ring, nodes, nodes[1:], []),
        ipc.V1Quorum(True, ring, nodes),
    ]


def test_quick_restart_is_reported_as_leave_and_join() -> None:
    """This holds even if the first synchronisation after the restart is aborted."""
    bus = cluster(3)
    client = QuorumClient(bus, 1, 1)
    bus.crash(3, ServiceManager(settings(3, 3)))
    bus.form([1, 2, 3])
    bus.steps(2)
    bus.form([1, 2, 3])
    bus.settle()
    ring = bus.nodes[NodeId(1)].ring
    assert ring is not None
    nodes = [NodeId(1), NodeId(2), NodeId(3)]
    assert client.notifications == [
        V1Nodelist(ring, nodes, nodes[2:], nodes[2:]),
        ipc.V1Quorum(True, ring, nodes),
    ]


@in_one_test("messages", [1, 5, 10])
def test_aborted_minority_ring_does_not_report_quorum_loss(
    messages: int,
) -> None:
    """Corosync may briefly report a loss of quorum in this case."""
    bus = cluster(3)
    client = QuorumClient(bus, 1)
    bus.form([1], [2, 3])
    assert bus.steps(messages) == messages
    assert len(bus.nodes[NodeId(1)].logged(LogEvent.SYNC_ABORTED)) == 0
    bus.form([1, 2, 3])
    assert len(bus.nodes[NodeId(1)].logged(LogEvent.SYNC_ABORTED)) == 1
    bus.settle()
    assert [
        notifications.quorate
        for notifications in client.notifications
        if isinstance(notifications, ipc.Notification)
    ] == [True]


@in_one_test("messages", [0, 3, 8])
def test_trackstart_during_sync_reports_previous_ring(
    messages: int,
) -> None:
    bus = cluster(3)
    old = bus.nodes[NodeId(1)].ring
    bus.form([1], [2, 3])
    bus.steps(messages)
    new = bus.nodes[NodeId(1)].ring
    assert old is not None
    assert new is not None
    clients = QuorumClient(bus, 1, track=False), QuorumClient(bus, 1, model=1, track=False)
    for client in clients:
        assert client.status(ipc.encode_trackstart(ipc.TRACK_CURRENT)) == CsError.OK
    everyone = [NodeId(1), NodeId(2), NodeId(3)]
    assert clients[0].notifications == [ipc.Notification(True, old.seq, everyone)]
    assert clients[1].notifications == [
        V1Nodelist(new, [NodeId(1)], [], []),
        ipc.V1Quorum(True, old, everyone),
    ]


@in_one_test("model", [0, 1])
def test_repeated_trackstart_still_sends_current_state(model: int) -> None:
    bus = cluster(2)
    client = QuorumClient(bus, 2, model, track=False)
    assert client.status(ipc.encode_trackstart(3)) == CsError.OK
    assert client.status(ipc.encode_trackstart(3)) == CsError.EXIST
    assert len(client.notifications) == 2 * (1 + model)
    assert client.status(encode_quorum_trackstop()) == CsError.OK
    assert client.status(encode_quorum_trackstop()) == CsError.OK
    bus.form([1], [2])
    bus.settle()
    assert len(client.notifications) == 2 * (1 + model)


@in_one_test(("quorum", "kind"), [(NO_PROVIDER, ipc.TYPE_FREE), (None, ipc.TYPE_SET)])
def test_quorum_type_reflects_provider(quorum: QuorumSettings | None, kind: int) -> None:
    client = QuorumClient(cluster(1, quorum=quorum), 1)
    reply = client.ask(ipc.encode_gettype())
    assert reply is not None
    assert ipc.decode_gettype_reply(memoryview(reply)) == (CsError.OK, kind)
    reply = client.ask(ipc.encode_getquorate())
    assert reply is not None
    assert ipc.decode_getquorate_reply(memoryview(reply)) == (CsError.OK, True)
    assert client.status(ipc.encode_model_gettype(9)) == CsError.INVALID_PARAM


def test_always_quorate_without_provider() -> None:
    bus = cluster(2, quorum=NO_PROVIDER)
    client = QuorumClient(bus, 1)
    bus.form([1], [2])
    bus.settle()
    ring = bus.nodes[NodeId(1)].ring
    assert ring is not None
    assert client.notifications == [ipc.Notification(True, ring.seq, [NodeId(1)])]


def test_disconnected_tracker_is_not_notified() -> None:
    bus = cluster(2)
    client = QuorumClient(bus, 1)
    client.die()
    bus.form([1], [2])
    bus.settle()
    assert client.notifications == []


def test_unknown_or_unsupported_request_is_rejected() -> None:
    bus = cluster(1)
    client = QuorumClient(bus, 1)
    assert client.status(encode_request(77)) == CsError.INVALID_PARAM
    other = VotequorumClient(cluster(1, quorum=NO_PROVIDER), 1)
    assert other.execute(encode_request(0, bytes(8))) == CsError.NOT_SUPPORTED


# -- log and status ----------------------------------------------------------------------------


def test_two_node_is_disabled_with_three_nodes() -> None:
    """votequorum(5) disables the option with more than two nodes, even after a partition."""
    quorum = QuorumSettings(votequorum=True, expected_votes=3, two_node=True)
    bus = cluster(3, quorum=quorum)
    bus.form([1], [2], [3])
    bus.settle()
    assert quorate(bus) == [False] * 3
    bus.form([1, 2], [3])
    bus.settle()
    assert quorate(bus) == [True, True, False]
    bus.crash(3, ServiceManager(settings(3, 3, quorum=quorum)))
    bus.form([1, 2], [3])
    bus.settle()
    assert quorate(bus) == [True, True, False]


def quorum_lines(bus: Bus, node: int) -> list[str]:
    log_events = (LogEvent.QUORUM_CHANGED, LogEvent.QUORUM_WAITS, LogEvent.QUORUM_MISSING)
    return [
        LOG_MESSAGES[one.event].text.format(a=one.a, b=one.b, text=one.text)
        for one in bus.nodes[NodeId(node)].effects
        if isinstance(one, Log) and one.event in log_events
    ]


def test_quorum_changes_are_logged_with_reason() -> None:
    bus = Bus(Node(one, ServiceManager(settings(one, 3))) for one in (1, 2, 3))
    for members in ([1], [1, 2], [1, 2, 3], [1]):
        bus.form(members)
        bus.settle()
    assert quorum_lines(bus, 1) == [
        "No quorum: 1 of 3 votes present, 2 needed",
        "This node is within the primary component and will provide service.",
        "This node is within the non-primary component and will NOT provide any services.",
        "No quorum: 1 of 3 votes present, 2 needed",
    ]


def test_wait_for_all_is_shown_in_log_and_status() -> None:
    bus = Bus(Node(one, ServiceManager(settings(one, 3, quorum=WAIT_FOR_ALL))) for one in (1, 2, 3))
    bus.form([1, 2])
    bus.settle()
    assert quorum_lines(bus, 1) == [
        "Waiting for all cluster members. Current votes: 2 expected_votes: 3"
    ]
    status = bus.nodes[NodeId(1)].engine.status()
    assert status["quorum_shortage"] == (
        "waiting for all nodes to join (wait_for_all); 2 of 3 votes present; "
        "set quorum.cancel_wait_for_all to stop waiting"
    )
    bus.form([1, 2, 3])
    bus.settle()
    assert bus.nodes[NodeId(1)].engine.status()["quorum_shortage"] == ""


def test_lost_ring_revokes_quorum_until_next_sync() -> None:
    bus = cluster(3)
    node = bus.nodes[NodeId(1)]
    client = QuorumClient(bus, 1)
    node.set_lease(False)
    assert [
        notifications.quorate
        for notifications in client.notifications
        if isinstance(notifications, ipc.Notification)
    ] == [False]
    assert ipc.decode_getquorate_reply(
        memoryview(client.ask(encode_request(ipc.Request.GETQUORATE)) or b"")
    ) == (CsError.OK, False)
    assert quorate(bus) == [False, True, True]
    shortages = [str(item.engine.status()["quorum_shortage"]) for item in bus.nodes.values()]
    assert [shortage[:17] for shortage in shortages] == ["the ring was lost", "", ""]
    bus.form([1, 2, 3])
    node.set_lease(True)
    assert quorate(bus) == [False, True, True]
    bus.settle()
    assert quorate(bus) == [True, True, True]
    changes = [event.a for event in node.logged(LogEvent.QUORUM_CHANGED)]
    assert changes[-2:] == [0, 1]


def test_stream_views_report_quorum_loss_on_lost_ring() -> None:
    bus = cluster(3)
    bus.form([1, 2, 3])
    bus.settle()
    clients = bus.stream_client(1), bus.stream_client(2)
    for client in clients:
        client.join(b"g")
        bus.settle()
        client.quorum_states.clear()
    bus.nodes[NodeId(1)].set_lease(False)
    assert [client.quorum_states for client in clients] == [[True, False], []]
    bus.form([1, 2, 3])
    bus.nodes[NodeId(1)].set_lease(True)
    bus.settle()
    assert [client.quorum_states for client in clients] == [[True, False, True], []]


@pytest.mark.parametrize("verdict", [True, False])
def test_resumed_daemon_answers_try_again_until_it_knows(verdict: bool) -> None:
    bus = cluster(3)
    node, tracker = bus.nodes[NodeId(1)], QuorumClient(bus, 1)
    late, votes = QuorumClient(bus, 1, track=False), VotequorumClient(bus, 1)
    questions = [
        (late, ipc.encode_getquorate()),
        (late, ipc.encode_trackstart(ipc.TRACK_CURRENT)),
        (votes, votequorum.encode_getinfo(0)),
        (votes, encode_votequorum_trackstart(0, ipc.TRACK_CURRENT)),
    ]

    def answers() -> set[int]:
        return {decode_status(memoryview(each.ask(text) or b"")) for each, text in questions}

    node.lease = None  # no timer has fired yet
    assert answers() == {CsError.TRY_AGAIN}
    assert (node.engine.status()["quorate"], late.notifications) == (None, [])
    node.set_lease(verdict)
    assert answers() == {CsError.OK}
    assert node.engine.status()["quorate"] is verdict
    assert len(tracker.notifications) == (0 if verdict else 1)


def test_quorum_loss_does_not_wait_for_a_stalled_sync() -> None:
    bus = cluster(3)
    client = bus.stream_client(1)
    client.join(b"g")
    bus.settle()
    bus.form([1, 2, 3])
    node = bus.nodes[NodeId(1)]
    node.set_lease(False)
    assert client.quorum_states[-2:] == [True, False]
    node.set_lease(True)
    assert not client.quorum_states[-1]
    bus.settle()
    assert client.quorum_states[-1]


@pytest.mark.parametrize(
    ("members", "casts_vote", "keeps_quorum"),
    [
        pytest.param([1, 2], False, False, id="refused-half"),
        pytest.param([1, 2], True, True, id="chosen-half"),
        pytest.param([1, 2, 3], False, True, id="refused-majority"),
    ],
)
def test_device_refusal_does_not_wait_for_a_stalled_sync(
    members: list[int], casts_vote: bool, keeps_quorum: bool
) -> None:
    options = QuorumSettings(votequorum=True, expected_votes=5, device_model="net", device_votes=1)
    bus = cluster(4, quorum=options)
    device, client = DeviceProgram(bus, 1), QuorumClient(bus, 1)
    bus.form(members)  # the new ring delivers no message
    assert quorate(bus)[0]
    device.casts_vote = casts_vote
    assert device.poll() == CsError.OK
    assert quorate(bus)[0] == keeps_quorum
    assert len(client.notifications) == (0 if keeps_quorum else 1)


def test_forged_leave_with_own_node_id_is_ignored() -> None:
    """A daemon with a duplicate node id could send one when it exits."""
    bus = cluster(1)
    bus.form([1])
    bus.settle()
    node = bus.nodes[NodeId(1)]
    info = NodeInfo(NodeId(1), 1, 1, NodeFlag.LEAVING)
    payload = memoryview(wire.encode_nodeinfo(info))
    node.take(Delivered(NodeId(1), GROUP_SERVICES, payload, NO_RING, Seq(9)))
    assert quorate(bus) == [True]
