"""Tests of reload: all nodes apply it at the same point in the order, or none does."""

import json
from dataclasses import replace
from typing import Any

import pytest

from tests.engine.services.bus import Bus, Client, Node, StreamClient, cluster, settings
from tests.support.cases import in_one_test
from unisono._base.errors import CsError, WireError
from unisono._base.ids import NodeId
from unisono._base.limits import RELOAD_REPORT_BYTES_MAX
from unisono._base.log_events import LogEvent
from unisono.engine.config.changes import (
    Change,
    Changes,
    ConfigurationRead,
    ReloadRequested,
    compare,
    fingerprint,
)
from unisono.engine.config.settings import QuorumSettings, Settings
from unisono.engine.ipc_interface import ReopenLogs, Service
from unisono.engine.limits import RELOAD_ATTEMPTS_MAX
from unisono.engine.ring_interface import Guarantee, Multicast
from unisono.engine.services.votequorum import Votequorum
from unisono.engine.wire import stream_protocol as stream
from unisono.engine.wire.ipc import cfg as cfg_ipc
from unisono.engine.wire.ipc.qb import decode_status, encode_request
from unisono.engine.wire.service.cfg import encode_reload_config
from unisono.engine.wire.service.extension import encode_reload
from unisono.engine.wire.service.header import GROUP_EXTENSION, GROUP_SERVICES
from unisono.engine.wire.service.reload import (
    Proposal,
    QuorumRules,
    Report,
    decode_reload,
    encode_proposal,
    encode_report,
)

REQUEST = stream.encode_query(5, stream.QueryType.RELOAD)


def node_of(bus: Bus, number: int) -> Node:
    return bus.nodes[NodeId(number)]


def with_expected_votes(running: Settings, votes: int) -> Settings:
    return replace(running, quorum=replace(running.quorum, expected_votes=votes))


def read_valid(node: Node, votes: int = 9) -> None:
    """Complete the node's pending read with a valid file that has `votes` expected votes."""
    running = node.engine.settings
    changes = compare(running, with_expected_votes(running, votes))
    node.tell(ConfigurationRead(node.pending_reads.pop(0), changes))


def read_invalid(node: Node) -> None:
    node.tell(ConfigurationRead(node.pending_reads.pop(0), None, ("line 3: no",)))


def votes_of(bus: Bus) -> list[int]:
    return [node.engine.settings.quorum.expected_votes for node in bus.nodes.values()]


def answer_to(client: Any) -> tuple[int, dict[str, Any]]:
    answer = stream.decode_to_client(memoryview(client.replies[-1]))
    assert isinstance(answer, stream.Answer)
    assert answer.request == 5
    return answer.error, json.loads(bytes(answer.body))


# -- all-Unisono ring --------------------------------------------------------------------------


def test_valid_files_are_applied_and_reported_for_all_nodes() -> None:
    bus = cluster(3)
    client = bus.stream_client(2)
    assert client.ask(REQUEST) is None
    bus.settle()
    for node in bus.nodes.values():
        assert len(node.pending_reads) == 1
        assert node.changed == []
        read_valid(node)
    bus.settle()
    assert votes_of(bus) == [9, 9, 9]
    order = [message for _, _, message in bus.sent if message.group == GROUP_EXTENSION][-1]
    assert order.guarantee is Guarantee.SAFE  # otherwise only its sender might apply the change
    assert all(len(node.changed) == 1 for node in bus.nodes.values())
    error, outcome = answer_to(client)
    assert error == CsError.OK
    assert outcome["is_applied"]
    change = ["quorum.expected_votes", "0", "9"]
    assert [outcome["nodes"][one]["applied"] for one in ("1", "2", "3")] == [[change]] * 3


def test_answer_has_the_lists_that_the_previous_release_prints() -> None:
    """During an upgrade, the command may be older than the daemon."""
    bus = cluster(1)
    client = bus.stream_client(1)
    client.ask(REQUEST)
    bus.settle()
    read_valid(node_of(bus, 1))
    bus.settle()
    assert answer_to(client)[1]["nodes"]["1"].keys() >= {"applied", "refused", "problems"}


def test_settings_change_at_same_point_on_all_nodes() -> None:
    bus = cluster(3)
    bus.stream_client(1).ask(REQUEST)
    bus.settle()
    for node in bus.nodes.values():
        read_valid(node)
    quorums: dict[int, list[int]] = {node.id: [] for node in bus.nodes.values()}
    while bus.step():
        for node in bus.nodes.values():
            quorums[node.id].append(node.engine._context.find(Votequorum).state.verdict.quorum)
    assert quorums[1] == quorums[2] == quorums[3]
    assert quorums[1][0] == 2
    assert quorums[1][-1] == 5


def test_one_invalid_file_aborts_reload_everywhere() -> None:
    bus = cluster(3)
    client = bus.stream_client(1)
    client.ask(REQUEST)
    bus.settle()
    read_valid(node_of(bus, 1))
    read_invalid(node_of(bus, 2))
    read_valid(node_of(bus, 3))
    bus.settle()
    assert votes_of(bus) == [0, 0, 0]
    assert all(node.changed == [] for node in bus.nodes.values())
    error, outcome = answer_to(client)
    assert error == CsError.INVALID_PARAM
    assert not outcome["is_applied"]
    assert outcome["nodes"]["2"]["problems"] == ["line 3: no"]
    assert [len(node.logged(LogEvent.RELOAD_DROPPED)) for node in bus.nodes.values()] == [1, 1, 1]
    assert node_of(bus, 2).logged(LogEvent.CONFIGURATION_REFUSED)[0].text == "line 3: no"


def test_membership_change_restarts_reload() -> None:
    bus = cluster(3)
    client = bus.stream_client(1)
    client.ask(REQUEST)
    bus.settle()
    read_valid(node_of(bus, 1))
    late = node_of(bus, 2).pending_reads[0]
    bus.form((1, 2), (3,))
    bus.settle()
    node_of(bus, 2).tell(
        ConfigurationRead(late, Changes(with_expected_votes(node_of(bus, 2).engine.settings, 3)))
    )
    node_of(bus, 2).pending_reads.remove(late)
    bus.settle()
    assert votes_of(bus) == [0, 0, 0]
    read_valid(node_of(bus, 1))
    read_valid(node_of(bus, 2))
    bus.settle()
    assert votes_of(bus) == [9, 9, 0]
    error, outcome = answer_to(client)
    assert error == CsError.OK
    assert set(outcome["nodes"]) == {"1", "2"}


@pytest.mark.parametrize("tail", [0, 1])
@pytest.mark.parametrize("steps", range(5))
def test_settings_converge_after_partition_during_reports(steps: int, tail: int) -> None:
    """The last report may arrive before the partition, or after it on only some nodes."""
    bus = cluster(3, quorum=QuorumSettings())  # so that the requester may retry alone
    bus.stream_client(3).ask(REQUEST)
    bus.settle()
    for node in bus.nodes.values():
        read_valid(node)
    bus.steps(steps)
    bus.form((1, 2), (3,), tail=tail)
    bus.settle()
    votes = votes_of(bus)
    assert votes[0] == votes[1]
    if node_of(bus, 3).pending_reads:  # the requester retries alone
        read_valid(node_of(bus, 3))
    bus.settle()
    assert votes_of(bus)[2] == 9
    bus.form((1, 2, 3))
    bus.settle()
    assert votes_of(bus) == [9, 9, 9]
    assert not any(node.logged(LogEvent.SETTINGS_DIFFER) for node in bus.nodes.values())


def differing_ring() -> Bus:
    """Return a ring in which node 3 reloaded while it was partitioned."""
    bus = cluster(3)
    bus.form((1, 2), (3,))
    bus.settle()
    bus.stream_client(3).ask(REQUEST)
    bus.settle()
    read_valid(node_of(bus, 3))
    bus.settle()
    bus.form((1, 2, 3))
    bus.settle()
    return bus


def test_differing_settings_are_reported_after_merge() -> None:
    bus = differing_ring()
    assert votes_of(bus) == [0, 0, 9]
    for node in bus.nodes.values():
        assert [one.text for one in node.logged(LogEvent.SETTINGS_DIFFER)] == ["1, 2"]
        assert node.engine.status()["settings_differ"] == [1, 2]


def test_reload_of_equal_files_clears_the_difference() -> None:
    bus = differing_ring()
    bus.stream_client(1).ask(REQUEST)
    bus.settle()
    for node in bus.nodes.values():
        read_valid(node)
    bus.settle()
    assert [node.engine.status()["settings_differ"] for node in bus.nodes.values()] == [[]] * 3


def test_reload_gives_up_after_repeated_membership_changes() -> None:
    bus = cluster(2)
    client = bus.stream_client(1)
    client.ask(REQUEST)
    for _ in range(RELOAD_ATTEMPTS_MAX):
        bus.settle()
        bus.form((1, 2))
    bus.settle()
    error, outcome = answer_to(client)
    assert error == CsError.TRY_AGAIN
    assert not outcome["is_applied"]


def test_request_during_reload_reads_files_again() -> None:
    bus = cluster(2)
    first, second = bus.stream_client(1), bus.stream_client(1)
    first.ask(REQUEST)
    bus.settle()
    second.ask(REQUEST)
    for node in bus.nodes.values():
        read_valid(node, 5)
    bus.settle()
    assert answer_to(first)[0] == CsError.OK
    assert len(second.replies) == 1  # only the reply to HELLO
    for node in bus.nodes.values():
        read_valid(node, 7)
    bus.settle()
    assert answer_to(second)[0] == CsError.OK
    assert votes_of(bus) == [7, 7]


def test_concurrent_reloads_end_with_newer_files() -> None:
    bus = cluster(2)
    first, second = bus.stream_client(1), bus.stream_client(2)
    first.ask(REQUEST)
    second.ask(REQUEST)
    bus.settle()
    for node in bus.nodes.values():
        read_valid(node, 5)  # for the first reload; the files change before the second reads them
        read_valid(node, 7)
    bus.settle()
    while any(node.pending_reads for node in bus.nodes.values()):  # the losing proposal is retried
        for node in bus.nodes.values():
            read_valid(node, 7)
        bus.settle()
    assert votes_of(bus) == [7, 7]
    assert answer_to(first)[0] == answer_to(second)[0] == CsError.OK


def test_slow_read_for_concurrent_reload_keeps_nodes_equal() -> None:
    bus = cluster(2)
    bus.stream_client(1).ask(REQUEST)
    bus.stream_client(2).ask(REQUEST)
    bus.settle()
    one, two = node_of(bus, 1), node_of(bus, 2)
    read_valid(one, 5)
    read_valid(one, 7)
    read_valid(two, 5)
    bus.settle()  # the first is applied; node 2 has not read for the second yet
    assert votes_of(bus) == [5, 5]
    read_valid(two, 6)
    bus.settle()
    assert votes_of(bus) == [5, 5]
    read_valid(one, 8)
    read_valid(two, 8)
    bus.settle()
    assert votes_of(bus) == [8, 8]


def test_signal_during_sync_reloads_afterwards() -> None:
    bus = cluster(2)
    bus.form((1, 2))
    node_of(bus, 1).tell(ReloadRequested())
    assert node_of(bus, 1).pending_reads == []
    bus.settle()
    for node in bus.nodes.values():
        read_valid(node)
    bus.settle()
    assert votes_of(bus) == [9, 9]
    (ended,) = node_of(bus, 1).logged(LogEvent.RELOAD_ENDED)
    assert ended.text == "done"


def test_forged_reports_apply_nothing() -> None:
    bus = cluster(2)

    def multicast_from(origin: int, body: bytes) -> None:
        node_of(bus, origin).queue.append(Multicast(GROUP_EXTENSION, encode_reload(body)))
        bus.settle()

    multicast_from(2, encode_report(Report(NodeId(1), 1, True, {})))
    multicast_from(2, encode_proposal(4))
    read_valid(node_of(bus, 1))
    bus.settle()
    multicast_from(2, encode_report(Report(NodeId(2), 5, True, {})))
    assert votes_of(bus) == [0, 0]
    multicast_from(2, b"\x09" + bytes(7))
    assert node_of(bus, 1).logged(LogEvent.SERVICE_MESSAGE_MALFORMED)


# -- mixed ring --------------------------------------------------------------------------------


def test_corosync_reload_is_applied_per_node() -> None:
    bus = cluster(3, corosync_ids=[3])
    message = Multicast(GROUP_SERVICES, encode_reload_config(3))
    node_of(bus, 3).queue.append(message)
    bus.settle()
    read_valid(node_of(bus, 1))
    read_invalid(node_of(bus, 2))
    bus.settle()
    assert votes_of(bus)[:2] == [9, 0]


def test_flood_of_corosync_reloads_causes_at_most_two_reads() -> None:
    bus = cluster(3, corosync_ids=[3])
    for _ in range(1000):
        node_of(bus, 3).queue.append(Multicast(GROUP_SERVICES, encode_reload_config(3)))
    bus.settle()
    assert len(node_of(bus, 1).pending_reads) == 2
    read_valid(node_of(bus, 1), 5)
    read_valid(node_of(bus, 1), 7)
    assert votes_of(bus)[0] == 7
    node_of(bus, 3).queue.append(Multicast(GROUP_SERVICES, encode_reload_config(3)))
    bus.settle()
    assert len(node_of(bus, 1).pending_reads) == 1


def test_reload_in_mixed_ring_uses_corosync_message() -> None:
    bus = cluster(2, corosync_ids=[2])
    client = bus.stream_client(1)
    client.ask(REQUEST)
    read_valid(node_of(bus, 1))
    bus.settle()
    assert (GROUP_SERVICES, encode_reload_config(1)) in [
        (one.group, one.payload) for _, _, one in bus.sent
    ]
    read_valid(node_of(bus, 1))
    error, outcome = answer_to(client)
    assert error == CsError.OK
    assert set(outcome["nodes"]) == {"1"}
    assert "logs" in outcome["text"]


# -- permissions -------------------------------------------------------------------------------


def ask_cfg(bus: Bus, uid: int, request: cfg_ipc.Request) -> list[int]:
    """Send a CFG request on node 1 and return the list that collects its reply statuses."""
    statuses: list[int] = []

    class Tool(Client):
        service = Service.CFG

        def on_reply(self, message: bytes) -> None:
            statuses.append(decode_status(memoryview(message)))

    Tool.uid = uid
    Tool(bus, node_of(bus, 1)).ask(encode_request(request))
    return statuses


@in_one_test(
    ("second", "expected"), [(read_valid, CsError.OK), (read_invalid, CsError.INVALID_PARAM)]
)
def test_cfg_reload_waits_for_all_nodes(second: Any, expected: CsError) -> None:
    bus = cluster(2)
    statuses = ask_cfg(bus, 0, cfg_ipc.Request.RELOAD_CONFIG)
    bus.settle()
    assert statuses == []
    read_valid(node_of(bus, 1))
    second(node_of(bus, 2))
    bus.settle()
    assert statuses == [expected]


@in_one_test("request_", [cfg_ipc.Request.RELOAD_CONFIG, cfg_ipc.Request.REOPEN_LOG_FILES])
def test_cfg_command_requires_admin_role(request_: cfg_ipc.Request) -> None:
    bus = cluster(1)
    assert ask_cfg(bus, 1000, request_) == [CsError.ACCESS]
    bus.settle()
    assert node_of(bus, 1).pending_reads == []
    assert ReopenLogs() not in node_of(bus, 1).effects


def test_admin_can_reopen_log_files() -> None:
    bus = cluster(1)
    assert ask_cfg(bus, 0, cfg_ipc.Request.REOPEN_LOG_FILES) == [CsError.OK]
    assert ReopenLogs() in node_of(bus, 1).effects


def test_stream_reload_requires_admin_role() -> None:
    class User(StreamClient):
        uid = 9

    bus = cluster(1)
    answer = User(bus, node_of(bus, 1)).answer(REQUEST)
    assert isinstance(answer, stream.Answer)
    assert answer.error == CsError.ACCESS


# -- votes -----------------------------------------------------------------------------------------


def test_removing_node_lowers_expected_votes() -> None:
    bus = cluster(3, quorum=QuorumSettings(votequorum=True))
    bus.form((1, 2))
    bus.settle()
    bus.stream_client(1).ask(REQUEST)
    bus.settle()
    for number in (1, 2):
        node = node_of(bus, number)
        running = node.engine.settings
        changes = compare(running, replace(running, nodes=running.nodes[:2]))
        node.tell(ConfigurationRead(node.pending_reads.pop(0), changes))
    bus.settle()
    for number in (1, 2):
        votes: Any = node_of(bus, number).engine.status()["votes"]
        assert votes == {"expected": 2, "total": 2, "quorum": 2}


def reload_nodelists(bus: Bus, files: list[str], leader: int = 1) -> tuple[int, dict[str, Any]]:
    """Reload, with one string of listed node IDs per member, and return the answer."""
    client = bus.stream_client(leader)
    client.ask(REQUEST)
    bus.settle()
    for node, listed in zip(bus.nodes.values(), files, strict=True):
        if not node.pending_reads:
            continue
        running, ticket = node.engine.settings, node.pending_reads.pop(0)
        if str(node.id) in listed:
            nodes = tuple(entry for entry in running.nodes if str(entry.node_id) in listed)
            node.tell(ConfigurationRead(ticket, compare(running, replace(running, nodes=nodes))))
        else:
            node.tell(ConfigurationRead(ticket, None, ("no node matches",), is_unlisted=True))
    bus.settle()
    return answer_to(client)


def expected_votes(bus: Bus, *numbers: int) -> list[int]:
    return [node_of(bus, number).engine.status()["votes"]["expected"] for number in numbers]


def stopped(bus: Bus) -> list[int]:
    return [node.id for node in bus.nodes.values() if node.shut_down]


@in_one_test(
    ("files", "leader", "removed"),
    [
        (["123", "123", "123", "123"], 1, [4]),
        (["123", "123", "123", "123"], 4, [4]),
        (["123", "123", "123", "1234"], 1, [4]),
        (["1", "1", "1", "1"], 1, [2, 3, 4]),
    ],
)
def test_removed_members_leave(files: list[str], leader: int, removed: list[int]) -> None:
    bus = cluster(4)
    error, outcome = reload_nodelists(bus, files, leader)
    assert (error, outcome["removed"], stopped(bus)) == (CsError.OK, removed, removed)
    assert expected_votes(bus, 1) == [4 - len(removed)]
    assert node_of(bus, 1).engine.status()["votes"]["total"] == 4 - len(removed)


@in_one_test(
    ("files", "vetoes"),
    [
        (["123", "123", "1234", "123"], [3]),
        (["1", "1234", "1234", "1234"], [1]),
        (["12", "12", "1234", "1234"], [3, 4]),
        (["1234", "1234", "1234", "123"], [4]),
        (["5", "5", "5", "5"], [1, 2, 3, 4]),
    ],
)
def test_different_nodelists_veto_the_reload(files: list[str], vetoes: list[int]) -> None:
    bus = cluster(4)
    error, outcome = reload_nodelists(bus, files)
    assert (error, list(map(int, outcome["vetoes"]))) == (CsError.INVALID_PARAM, vetoes)
    assert (stopped(bus), expected_votes(bus, 1, 2, 3, 4)) == ([], [4] * 4)
    for node in bus.nodes.values():
        logged = {str(entry.a): entry.text for entry in node.logged(LogEvent.RELOAD_VETOED)}
        assert logged == outcome["vetoes"]


@in_one_test("read_old", [read_invalid, lambda node: read_valid(node, 0)])
def test_member_with_old_file_adopts_expected_votes_in_mixed_ring(read_old: Any) -> None:
    bus = cluster(3, corosync_ids=[3])
    node_of(bus, 3).queue.append(Multicast(GROUP_SERVICES, encode_reload_config(3)))
    bus.settle()
    read_valid(node_of(bus, 1), 5)
    bus.settle()
    read_old(node_of(bus, 2))
    bus.settle()
    assert expected_votes(bus, 1, 2, 3) == [5, 5, 5]


def test_own_votes_are_not_a_difference_in_settings() -> None:
    first = settings(1)
    assert fingerprint(first) == fingerprint(replace(first, quorum=replace(first.quorum, votes=3)))


# -- wire format -------------------------------------------------------------------------------


RULES = QuorumRules(7, 1, 0, is_pair=False, is_new=False, votes=())
BODY = {"applied": [["a", "b", "c"]], "pending": [], "problems": ["p"], "rules": RULES}


def test_report_round_trips_and_rejects_truncation() -> None:
    report = Report(NodeId(7), 9, True, BODY)
    data = encode_report(report)
    read = decode_reload(data)
    assert isinstance(read, Report)
    assert (read.leader, read.number, read.is_valid) == (7, 9, True)
    assert read.body.items() >= {**BODY, "is_cut": False, "settings": 0, "removes": []}.items()
    for length in range(len(data)):
        with pytest.raises(WireError):
            decode_reload(data[:length])


def test_proposal_round_trips() -> None:
    assert decode_reload(encode_proposal(3)) == Proposal(3)


def test_oversized_report_is_truncated_and_flagged() -> None:
    many = [list(Change("d" * 50, "b" * 50, "a" * 50)) for _ in range(1000)]
    data = encode_report(Report(NodeId(1), 1, True, {**BODY, "applied": many}))
    assert len(data) <= RELOAD_REPORT_BYTES_MAX + 12
    read = decode_reload(data)
    assert isinstance(read, Report)
    assert read.body["is_cut"]
    assert read.body["applied"]
    assert read.body["problems"] == ["p"]


@in_one_test(
    "body",
    [
        b"",
        b"[]",
        b"{",
        b"{}",
        b'{"applied": 1}',
        b'{"applied": [["a", "b"]]}',
        b'{"applied": [["a", "b", 3]]}',
        b'{"problems": [1]}',
        b'{"removes": [[]]}',
        b"[" * 9000,
        b'{"problems": ["\xff"]}',
    ],
)
def test_malformed_report_body_is_rejected(body: bytes) -> None:
    head = encode_report(Report(NodeId(1), 1, True, {}))[:12]
    with pytest.raises(WireError):
        decode_reload(head + body.replace(b'{"', b'{"rules": [7, 1, 0, 0, 0], "'))
