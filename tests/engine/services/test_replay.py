"""Replays of traffic between three Corosync daemons, with Unisono replacing one of them.

The services receive every recorded message in order, including those of the replaced daemon. What
they send must match what that daemon sent.
"""

from collections.abc import Iterator

import pytest

from tests.engine.services.bus import Node, RingEvent, settings
from tests.engine.services.recorded import RecordedMessage, RecordedRing, rings
from unisono._base.ids import NodeId, Seq
from unisono.engine.config.settings import QuorumSettings
from unisono.engine.ipc_interface import ShutDown
from unisono.engine.ring_interface import ConfigurationChanged, ConfigurationKind, Delivered
from unisono.engine.services import ServiceManager
from unisono.engine.services.votequorum import Votequorum
from unisono.engine.wire.service.header import GROUP_SERVICES
from unisono.engine.wire.service.votequorum import NODEINFO, NodeFlag

EXPECTED_VOTES = 3
RUNS = ["udpu3", "udp3", "services_cfg"]
Groups = dict[str, set[tuple[int, int]]]


def sync_messages_of(recording: RecordedRing, node_id: int) -> list[RecordedMessage]:
    """Return the messages that the daemon sent to synchronise this ring."""
    own_messages = [record for record in recording.messages if record.origin == node_id]
    first = next(
        number
        for number, record in enumerate(own_messages)
        if record.decoded.get("sync") == "service_build"
        and record.decoded["ring_id"] == {"rep": recording.ring.rep, "seq": recording.ring.seq}
    )
    last = max(
        number
        for number, record in enumerate(own_messages)
        if record.decoded.get("sync") == "barrier"
    )
    return own_messages[first : last + 1]


def has_started(recording: RecordedRing, node_id: int) -> bool:
    """Return True if this is the daemon's first ring, where it sends its votes first."""
    own_messages = [record for record in recording.messages if record.origin == node_id]
    start = own_messages.index(sync_messages_of(recording, node_id)[0])
    return any(
        record.decoded.get("name") == "nodeinfo" and record.decoded["flags"] & NodeFlag.FIRST
        for record in own_messages[:start]
    )


def daemon(recording: RecordedRing, node_id: int) -> Node:
    """Return a node with the settings that the daemon had in this ring."""
    own_messages = sync_messages_of(recording, node_id)
    versions = [
        record.decoded["items"][0].get("value", 0)
        for record in own_messages
        if record.decoded.get("service") == "CMAP"
    ]
    quorum = QuorumSettings(
        votequorum=5 in own_messages[0].decoded["service_list"],
        expected_votes=EXPECTED_VOTES,
    )
    manager = ServiceManager(settings(node_id, 3, version=versions[0], quorum=quorum))
    node = Node(node_id, manager, is_corosync=True)
    node.ring = recording.ring
    return node


def configurations(recording: RecordedRing, node_id: NodeId) -> Iterator[ConfigurationChanged]:
    previous = recording.previous[node_id]
    stayed = tuple(
        one
        for one in recording.members
        if one == node_id or (previous is not None and recording.previous[one] == previous)
    )
    yield ConfigurationChanged(ConfigurationKind.TRANSITIONAL, recording.ring, stayed, (), ())
    yield ConfigurationChanged(ConfigurationKind.REGULAR, recording.ring, recording.members, (), ())


def masked(message: bytes) -> bytes:
    """Mask the parts of a message that may legitimately differ from Corosync's.

    These are the header padding, stale entries past the end of a down list, and the quorate flag
    after the expected votes were lowered. A node that has lost its majority claims quorum until its
    phase ends. Unisono does too, except after such a change, because others might be quorate by
    then.
    """
    emitted = bytearray(message)
    emitted[4:8] = emitted[12:16] = bytes(4)
    if emitted[:4] == NODEINFO.to_bytes(4, "little") and emitted[24] < EXPECTED_VOTES:
        emitted[28] &= ~NodeFlag.QUORATE
    if len(emitted) == 1568:
        emitted[32 + 4 * emitted[24] :] = b""
    return bytes(emitted)


def groups_of(engine: ServiceManager) -> Groups:
    status = engine.status()["groups"]
    assert isinstance(status, dict)
    return {name: {(one["node"], one["pid"]) for one in found} for name, found in status.items()}


class Replay:
    """The replay of one recording with one daemon replaced."""

    def __init__(self, run: str, node_id: int) -> None:
        self.run = run
        self.node_id = NodeId(node_id)
        self.node: Node | None = None
        self.incarnations = 0
        self.rings = 0
        self.compared = 0
        self.stopped: list[ShutDown] = []

    def play(self) -> None:
        for recording in rings(self.run):
            if self.node_id in recording.members:
                self.ring(recording)
                self.rings += 1

    def ring(self, recording: RecordedRing) -> None:
        starts = has_started(recording, self.node_id)
        # A recording may start with running daemons, whose previous members are unknown.
        is_known = starts or self.node is not None
        if self.node is None or starts:
            self.node = daemon(recording, self.node_id)
            self.incarnations += 1
        node, engine = self.node, self.node.engine
        node.ring = recording.ring
        emitted: list[bytes] = []
        for change in configurations(recording, self.node_id):
            emitted += self.take(node, change)
        barriers = sum(record.decoded.get("sync") == "barrier" for record in recording.messages)
        expected: Groups = {}
        for record in recording.messages:
            event = Delivered(
                record.origin,
                record.group,
                memoryview(record.payload),
                recording.ring,
                Seq(record.seq),
            )
            emitted += self.take(node, event)
            barriers -= record.decoded.get("sync") == "barrier"
            assert engine.accepting == (barriers == 0)
            self.count(expected, record)
            if barriers == 0:
                assert groups_of(engine) == {name: who for name, who in expected.items() if who}
        if is_known:
            self.compare(recording, emitted)
        assert engine.status()["all_unisono"] is False
        votequorum = engine._context.find(Votequorum)
        if votequorum.has_phase:
            voters = {
                one.origin
                for one in recording.messages
                if one.decoded.get("service") == "VOTEQUORUM"
            }
            assert votequorum.state.total_votes == len(voters)

    def compare(self, recording: RecordedRing, emitted: list[bytes]) -> None:
        recorded = [masked(record.payload) for record in sync_messages_of(recording, self.node_id)]
        # Skip the initial nodeinfo, which precedes the first service list.
        assert emitted[len(emitted) - len(recorded) :] == recorded
        self.compared += 1

    @staticmethod
    def count(expected: Groups, record: RecordedMessage) -> None:
        """Update the expected groups from a recorded join list, join or leave."""
        match record.decoded.get("name"):
            case "joinlist":
                for entry in record.decoded["entries"]:
                    expected.setdefault(entry["group"], set()).add((record.origin, entry["pid"]))
            case "procjoin":
                group = expected.setdefault(record.decoded["group"], set())
                group.add((record.origin, record.decoded["pid"]))
            case "procleave":
                expected[record.decoded["group"]].discard((record.origin, record.decoded["pid"]))

    def take(self, node: Node, event: RingEvent) -> list[bytes]:
        """Deliver an event and return the masked messages that the node sends in response."""
        node.take(event)
        if node.shut_down is not None:
            self.stopped.append(node.shut_down)
            node.shut_down = None
        record = [masked(bytes(one.payload)) for one in (*node.urgent, *node.queue)]
        node.urgent.clear()
        node.queue.clear()
        return record


@pytest.mark.parametrize("node_id", [1, 2, 3])
@pytest.mark.parametrize("run", RUNS)
def test_sync_messages_match_recorded_daemon(run: str, node_id: int) -> None:
    replay = Replay(run, node_id)
    replay.play()
    assert replay.rings >= 4
    assert replay.rings - replay.compared == (run == "services_cfg")
    # Nodes that were killed or stopped have restarted.
    assert (replay.incarnations > 1) == (node_id != 1 and (run != "services_cfg" or node_id == 3))


def test_recorded_commands_stop_the_right_nodes() -> None:
    stopped = {}
    for node_id in (1, 2, 3):
        replay = Replay("services_cfg", node_id)
        replay.play()
        stopped[node_id] = [(one.clean, one.status) for one in replay.stopped]
    # Node 3 joined with version 6 against 7, then with 9, which the others tolerated, and was
    # finally killed. Node 2 was shut down.
    assert stopped[3] == [(True, 255), (False, 255)]
    assert stopped[2] == [(True, 0)]
    assert stopped[1] == []


def test_recorded_burst_is_accepted() -> None:
    """Every message passes the check that the sender's node has a group member."""
    first = next(rings("udpu3"))
    node = daemon(first, 3)
    for change in configurations(first, NodeId(3)):
        node.take(change)
    burst = 0
    for record in first.messages:
        burst += record.group == GROUP_SERVICES and "msglen" in record.decoded
        view = memoryview(record.payload)
        node.take(Delivered(record.origin, record.group, view, first.ring, Seq(record.seq)))
    status = node.engine.status()
    assert status["messages"] == {"cpg": burst, "batches": 0}
    assert burst == 103
    log_events = status["log_events"]
    assert isinstance(log_events, dict)
    assert "SENDER_UNKNOWN" not in log_events
    assert "SERVICE_MESSAGE_MALFORMED" not in log_events
