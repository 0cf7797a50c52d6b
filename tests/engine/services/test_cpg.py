"""Tests of the CPG service: join states, views, messages, fragments and iterations."""

import pytest

from tests.engine.services.bus import Bus, LibcpgClient, Message, StreamClient, View, cluster
from tests.engine.wire.extra_codecs import (
    encode_cpg_finalize,
    encode_iteration_finalize,
    encode_partial_mcast,
)
from tests.support.cases import in_one_test
from unisono._base.errors import CsError
from unisono._base.ids import ClientId, NodeId, Pid
from unisono._base.limits import CPG_MEMBERS_MAX, IPC_MESSAGE_BYTES_MAX
from unisono._base.log_events import LogEvent
from unisono.engine.ipc_interface import ClientRequest
from unisono.engine.limits import CPG_PROCESSES_MAX, ITERATIONS_PER_CLIENT_MAX
from unisono.engine.ring_interface import Guarantee, Multicast
from unisono.engine.services import ServiceManager
from unisono.engine.services.cpg import Cpg
from unisono.engine.wire.ipc import cpg as ipc
from unisono.engine.wire.ipc.qb import decode_status, encode_request
from unisono.engine.wire.service import cpg as wire
from unisono.engine.wire.service.header import GROUP_SERVICES

TOO_LARGE = IPC_MESSAGE_BYTES_MAX - 183


def joined(bus: Bus, *nodes: int, name: bytes = b"g") -> list[LibcpgClient]:
    """Join one libcpg client per node to the group, and clear their events."""
    clients = [bus.libcpg(one) for one in nodes]
    for client in clients:
        assert client.join(name) == CsError.OK
    bus.settle()
    for client in clients:
        client.events.clear()
    return clients


# -- joining and leaving ---------------------------------------------------------------------------


def test_join_sends_reply_then_view_then_ring() -> None:
    bus = cluster(1)
    client = bus.libcpg(1)
    assert client.join(b"g", flags=1) == CsError.OK
    assert client.events == []
    bus.settle()
    view, ring = client.events
    assert view == View(((1, client.pid),), (), ((1, client.pid, 1),))
    assert client.rings == [ring]
    assert client.rings[0].members == (1,)


def test_all_members_see_same_view_on_join() -> None:
    bus = cluster(3)
    one, two = joined(bus, 1, 2)
    three = bus.stream_client(3)
    three.join(b"g")
    bus.settle()
    members = (one.key, two.key, three.key)
    expected = View(members, (), ((3, three.pid, 1),))
    assert one.events == two.events == three.events == [expected]


def test_client_can_rejoin_after_leave() -> None:
    bus = cluster(2)
    one, two = joined(bus, 1, 2)
    assert one.leave(b"g") == CsError.OK
    assert one.join(b"other") == CsError.BUSY
    bus.settle()
    expected = View((two.key,), ((1, one.pid, 2),), ())
    assert one.events == two.events == [expected]
    # Corosync never returns the connection to the unjoined state here.
    assert one.join(b"g") == CsError.OK
    bus.settle()
    assert one.members == (one.key, two.key)
    assert one.leave(b"g") == CsError.OK
    bus.settle()
    assert one.join(b"other") == CsError.OK


def test_disconnect_is_reported_as_procdown() -> None:
    bus = cluster(2)
    one, two = joined(bus, 1, 2)
    one.die()
    bus.settle()
    assert two.events == [View((two.key,), ((1, one.pid, 5),), ())]
    assert one.events == []


def test_finalize_is_reported_as_procdown() -> None:
    bus = cluster(2)
    one, two = joined(bus, 1, 2)
    reply = one.ask(encode_cpg_finalize())
    assert reply is not None
    one.die()
    bus.settle()
    assert two.events == [View((two.key,), ((1, one.pid, 5),), ())]
    assert one.events == []


def test_join_after_finalize_is_bad_handle() -> None:
    bus = cluster(2)
    one, two = joined(bus, 1, 2)
    for client in (one, bus.libcpg(1)):
        assert decode_status(memoryview(client.ask(encode_cpg_finalize()) or b"")) == CsError.OK
        bus.settle()
        assert client.join(b"g") == CsError.BAD_HANDLE
    bus.settle()
    assert two.members == (two.key,)


def test_disconnect_during_join_leaves_no_member() -> None:
    bus = cluster(2)
    (two,) = joined(bus, 2)
    one = bus.libcpg(1)
    one.join(b"g")
    one.die()
    bus.settle()
    assert [view.members for view in two.views] == [(one.key, two.key), (two.key,)]
    assert one.events == []


def test_join_and_leave_errors_match_corosync() -> None:
    bus = cluster(1)
    client = bus.libcpg(1)
    assert client.leave(b"g") == CsError.NOT_EXIST
    assert client.join(b"g") == CsError.OK
    assert client.join(b"g") == CsError.EXIST
    assert client.join(b"other") == CsError.EXIST
    assert client.leave(b"g") == CsError.BUSY
    bus.settle()
    assert client.join(b"other") == CsError.EXIST
    assert client.leave(b"other") == CsError.NOT_EXIST
    assert client.leave(b"g") == CsError.OK
    assert client.leave(b"g") == CsError.NOT_EXIST
    assert client.join(b"other") == CsError.BUSY


def test_death_during_sync_does_not_overtake_queued_join() -> None:
    bus = cluster(2)
    (survivor,) = joined(bus, 1)
    victim = bus.libcpg(2)
    assert victim.join(b"g") == CsError.OK
    bus.form([1, 2])  # the join stays queued until synchronisation ends
    victim.die()
    bus.settle()
    assert survivor.members == (survivor.key,)


def test_join_with_foreign_pid_is_rejected() -> None:
    bus = cluster(1)
    client = bus.libcpg(1)
    assert client.join(b"g", pid=client.pid + 1) == CsError.INVALID_PARAM
    bus.settle()
    assert client.events == []


def test_process_cannot_join_group_twice() -> None:
    bus = cluster(1)
    first, second = bus.libcpg(1, pid=5), bus.libcpg(1, pid=5)
    assert first.join(b"g") == CsError.OK
    assert second.join(b"g") == CsError.EXIST
    assert second.join(b"h") == CsError.OK


def test_join_during_pending_leave_is_try_again() -> None:
    bus = cluster(1)
    first = bus.libcpg(1, pid=5)
    first.join(b"g")
    bus.settle()
    first.die()
    second = bus.libcpg(1, pid=5)
    assert second.join(b"g") == CsError.TRY_AGAIN
    bus.settle()
    assert second.join(b"g") == CsError.OK
    bus.settle()
    assert second.members == ((1, 5),)


@in_one_test("length", [0, 1, 128])
def test_group_name_of_any_valid_length_works(length: int) -> None:
    bus = cluster(2)
    clients = joined(bus, 1, 2, name=b"\xff" * length)
    clients[0].send(b"x")
    bus.settle()
    assert [client.messages for client in clients] == [[Message(1, clients[0].pid, b"x")]] * 2


def test_trailing_nul_is_part_of_group_name() -> None:
    """Pacemaker's group names include the terminating NUL in their length."""
    bus = cluster(2)
    (plain,), (ended,) = joined(bus, 1, name=b"cib"), joined(bus, 2, name=b"cib\0")
    plain.send(b"x")
    bus.settle()
    assert (len(plain.messages), ended.messages) == (1, [])
    assert sorted(bus.nodes[NodeId(1)].engine.status()["groups"]) == ["cib", "cib\0"]


def test_overlong_group_name_is_rejected() -> None:
    bus = cluster(1)
    client = bus.libcpg(1)
    request = bytearray(ipc.encode_join(b"n" * 128, client.pid))
    request[16] = 129
    reply = client.ask(bytes(request))
    assert reply is not None
    assert decode_status(memoryview(reply)) == CsError.NAME_TOO_LONG


def test_leave_with_bad_name_or_pid_is_rejected() -> None:
    bus = cluster(1)
    (client,) = joined(bus, 1)
    request = bytearray(ipc.encode_leave(b"n" * 128, client.pid))
    request[16] = 129
    foreign = ipc.encode_leave(b"g", client.pid + 1)
    replies = [client.ask(bytes(request)), client.ask(foreign)]
    errors = [decode_status(memoryview(reply)) for reply in replies if reply is not None]
    assert errors == [CsError.NOT_EXIST, CsError.INVALID_PARAM]
    assert bus.settle() == 0


# -- views after configuration changes -------------------------------------------------------------


def test_node_failure_sends_one_view_then_ring() -> None:
    bus = cluster(4)
    first, _, _, _ = joined(bus, 1, 2, 3, 4)
    other = bus.libcpg(3)
    other.join(b"g")
    bus.settle()
    first.events.clear()
    watcher = bus.libcpg(1)
    bus.form([1, 2], [3, 4])
    bus.settle()
    view, ring = first.events
    assert isinstance(view, View)
    assert [left[0] for left in view.left] == [3, 3, 4]
    assert {left[2] for left in view.left} == {3}
    assert view.left == tuple(sorted(view.left))
    assert [node for node, _ in view.members] == [1, 2]
    assert first.rings == [ring]
    assert first.rings[0].members == (1, 2)
    # Every CPG connection is notified of the ring, even if it has not joined a group.
    assert watcher.events == [ring]


def test_merge_sends_one_nodeup_view_per_side() -> None:
    bus = cluster(4)
    clients = joined(bus, 1, 2, 3, 4)
    bus.form([1, 2], [3, 4])
    bus.settle()
    for client in clients:
        client.events.clear()
    bus.form([1, 2, 3, 4])
    bus.settle()
    keys = tuple(client.key for client in clients)
    for client, others in zip(clients, [(2, 3)] * 2 + [(0, 1)] * 2, strict=True):
        ups = tuple((*clients[one].key, 4) for one in others)
        assert client.views == [View(keys, (), ups)]


def test_late_node_learns_existing_groups() -> None:
    bus = cluster(3)
    clients = joined(bus, 1, 2)
    bus.crash(3, ServiceManager(bus.nodes[NodeId(3)].engine._context.settings))
    bus.form([1, 2, 3])
    bus.settle()
    assert [client.views for client in clients] == [[], []]
    late = bus.libcpg(3)
    late.join(b"g")
    bus.settle()
    assert late.members == (*(client.key for client in clients), late.key)


def test_process_missing_from_joinlist_is_procdown() -> None:
    """The peer has lost a process without this node seeing the leave."""
    bus = cluster(2)
    (client,) = joined(bus, 1)
    ghost = wire.encode_procjoin(b"g", 666, 1)
    bus.nodes[NodeId(2)].queue.append(Multicast(GROUP_SERVICES, ghost))
    bus.settle()
    assert client.members == (client.key, (2, 666))
    bus.nodes[NodeId(2)].engine._context.find(Cpg).groups.remove(b"g", NodeId(2), Pid(666))
    bus.form([1, 2])
    bus.settle()
    assert client.views[-1] == View((client.key,), ((2, 666, 5),), ())
    assert bus.nodes[NodeId(1)].logged(LogEvent.GHOST_REMOVED)


# -- messages --------------------------------------------------------------------------------------


def test_all_members_receive_same_order() -> None:
    bus = cluster(3)
    clients: list[LibcpgClient | StreamClient] = [*joined(bus, 1, 2, 3)]
    ours = bus.stream_client(2)
    ours.join(b"g")
    bus.settle()
    clients.append(ours)
    for number in range(20):
        for client in clients:
            client.send(b"%d" % number)
        bus.steps(number % 5)
    bus.settle()
    assert len(ours.messages) == 80
    assert all(client.messages == ours.messages for client in clients)
    own = [one.data for one in ours.messages if one.pid == ours.pid]
    assert own == [b"%d" % number for number in range(20)]


def test_message_from_non_member_is_dropped() -> None:
    bus = cluster(2)
    one, two = joined(bus, 1, 2)
    outsider = bus.libcpg(2)
    outsider.send(b"no group")
    two.leave(b"g")
    two.send(b"after leave")
    bus.settle()
    assert one.messages == []


def test_message_sent_during_join_follows_view() -> None:
    bus = cluster(1)
    client = bus.libcpg(1)
    client.join(b"g")
    client.send(b"early")
    bus.settle()
    assert [type(event) for event in client.events] == [View, Message]


def test_message_from_node_without_member_is_dropped() -> None:
    bus = cluster(2)
    (one,) = joined(bus, 1)
    stray = wire.McastHeaders(b"g", 9, 2).header(1) + b"x"
    bus.nodes[NodeId(2)].queue.append(Multicast(GROUP_SERVICES, stray))
    bus.settle()
    assert one.messages == []
    assert bus.nodes[NodeId(1)].logged(LogEvent.SENDER_UNKNOWN)


@in_one_test(
    ("guarantee", "expected"),
    [
        (0, Guarantee.AGREED),
        (2, Guarantee.AGREED),
        (3, Guarantee.SAFE),
        (99, Guarantee.AGREED),
    ],
)
def test_guarantee_is_passed_to_ring(guarantee: int, expected: Guarantee) -> None:
    bus = cluster(1)
    (client,) = joined(bus, 1)
    client.send(b"x", guarantee)
    assert [one.guarantee for one in client.node.queue] == [expected]


def test_overstated_message_length_disconnects_client() -> None:
    bus = cluster(1)
    (client,) = joined(bus, 1)
    request = bytearray(ipc.encode_mcast(b"short"))
    request[32] = 200
    assert client.ask(bytes(request)) is None
    assert client.is_dropped
    bus.settle()
    assert client.messages == []


def test_undeliverable_message_size_disconnects_sender() -> None:
    """A delivery has a longer header than a request. libcpg never sends this much."""
    bus = cluster(2)
    one, two, three = joined(bus, 1, 2, 1)
    one.send(bytes(IPC_MESSAGE_BYTES_MAX - 184))
    bus.settle()
    assert len(two.messages) == 1
    one.node.tell(ClientRequest(one.id, memoryview(ipc.encode_mcast(bytes(TOO_LARGE)))))
    part = ipc.PartialMcast(0, TOO_LARGE, ipc.Fragment.FIRST, memoryview(bytes(TOO_LARGE - 16)))
    three.node.tell(ClientRequest(three.id, memoryview(encode_partial_mcast(part))))
    bus.settle()
    assert one.is_dropped
    assert three.is_dropped
    assert len(two.messages) == 1


@in_one_test("is_whole", [True, False])
def test_oversized_message_from_peer_is_logged(is_whole: bool) -> None:
    bus = cluster(2)
    one, two = joined(bus, 1, 2)
    headers = wire.McastHeaders(b"g", two.pid, 2)
    head = headers.header(TOO_LARGE)
    if not is_whole:
        head = headers.partial_header(TOO_LARGE, TOO_LARGE, ipc.Fragment.FIRST)
    two.node.queue.append(Multicast(GROUP_SERVICES, head + bytes(TOO_LARGE)))
    bus.settle()
    assert one.messages == one.fragments == []
    assert one.node.logged(LogEvent.SERVICE_MESSAGE_MALFORMED)


def test_message_reaches_all_local_members() -> None:
    bus = cluster(1)
    clients = joined(bus, 1, 1)
    clients[0].send(b"one")
    bus.settle()
    assert clients[0].messages == clients[1].messages == [Message(1, clients[0].pid, b"one")]


# -- fragments -------------------------------------------------------------------------------------


def test_fragments_are_reassembled_only_for_stream_clients() -> None:
    bus = cluster(2)
    one, two = joined(bus, 1, 2)
    ours = bus.stream_client(2)
    ours.join(b"g")
    bus.settle()
    for fragment, data in enumerate([b"abc", b"def", b"g"], start=1):
        assert one.send_partial(data, 7, fragment) == CsError.OK
    bus.settle()
    assert [part.fragment for part in two.fragments] == [1, 2, 3]
    for client in (one, two, ours):
        assert client.messages == [Message(1, one.pid, b"abcdefg")]


def test_view_change_interrupts_fragmented_send() -> None:
    bus = cluster(2)
    one, two = joined(bus, 1, 2)
    assert one.send_partial(b"abc", 6, 1) == CsError.OK
    two.leave(b"g")
    bus.settle()
    assert one.send_partial(b"def", 6, 3) == CsError.INTERRUPT
    assert one.send_partial(b"abc", 6, 1) == CsError.OK
    assert one.send_partial(b"def", 6, 3) == CsError.OK
    bus.settle()
    assert one.messages == [Message(1, one.pid, b"abcdef")]


def test_fragment_without_join_is_not_exist() -> None:
    bus = cluster(1)
    assert bus.libcpg(1).send_partial(b"abc", 6, 1) == CsError.NOT_EXIST


@in_one_test(
    "parts",
    [
        [(1, b"abcdef", 6), (2, b"g", 6)],
        [(1, b"abc", 9), (3, b"def", 9)],
        [(1, b"abc", 2 << 20), (3, b"def", 2 << 20)],
    ],
)
def test_inconsistent_fragments_are_dropped_and_logged(
    parts: list[tuple[int, bytes, int]],
) -> None:
    bus = cluster(1)
    (client,) = joined(bus, 1)
    ours = bus.stream_client(1)
    ours.join(b"g")
    bus.settle()
    for fragment, data, whole in parts:
        client.send_partial(data, whole, fragment)
    bus.settle()
    assert ours.messages == []
    assert client.node.logged(LogEvent.FRAGMENT_DROPPED)


# -- queries -----------------------------------------------------------------------------------


def test_membership_lists_all_members() -> None:
    bus = cluster(2)
    one, two = joined(bus, 1, 2)
    reply = bus.libcpg(1).ask(ipc.encode_membership_get(b"g"))
    assert reply is not None
    listed = ipc.decode_membership_reply(memoryview(reply))
    assert [(member.node_id, member.pid) for member in listed.members] == [one.key, two.key]


def test_local_get_returns_node_id() -> None:
    reply = cluster(2).libcpg(2).ask(ipc.encode_local_get())
    assert reply is not None
    assert ipc.decode_local_get_reply(memoryview(reply)) == (CsError.OK, 2)


@in_one_test(
    ("kind", "name", "expected"),
    [
        (ipc.IterationType.NAME_ONLY, b"", [(b"g", 0), (b"h", 0)]),
        (ipc.IterationType.ONE_GROUP, b"g", [(b"g", 1), (b"g", 2)]),
        (ipc.IterationType.ALL, b"", [(b"g", 1), (b"g", 2), (b"h", 1)]),
    ],
)
def test_iteration_ends_with_no_sections(
    kind: int, name: bytes, expected: list[tuple[bytes, int]]
) -> None:
    bus = cluster(2)
    joined(bus, 1, 2)
    joined(bus, 1, name=b"h")
    client = bus.libcpg(1)
    reply = client.ask(ipc.encode_iteration_initialize(kind, name))
    assert reply is not None
    _, handle = ipc.decode_iteration_initialize_reply(memoryview(reply))
    found = []
    for _ in range(10):
        reply = client.ask(ipc.encode_iteration_next(handle))
        assert reply is not None
        entry = ipc.decode_iteration_next_reply(memoryview(reply))
        if entry.error != CsError.OK:
            assert entry.error == CsError.NO_SECTIONS
            break
        found.append((entry.name, entry.node_id))
    assert found == expected
    for error in (CsError.OK, CsError.LIBRARY):
        reply = client.ask(encode_iteration_finalize(handle))
        assert reply is not None
        assert decode_status(memoryview(reply)) == error


def test_iterations_are_limited_per_client() -> None:
    client = cluster(1).libcpg(1)
    errors = []
    for _ in range(ITERATIONS_PER_CLIENT_MAX + 1):
        reply = client.ask(ipc.encode_iteration_initialize(ipc.IterationType.ALL))
        assert reply is not None
        errors.append(ipc.decode_iteration_initialize_reply(memoryview(reply))[0])
    assert errors == [CsError.OK] * ITERATIONS_PER_CLIENT_MAX + [CsError.NO_RESOURCES]


def test_iteration_entries_are_limited_per_user(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("unisono.engine.services.cpg.CPG_LISTED_PER_USER_MAX", 5)
    bus = cluster(1)
    joined(bus, 1, 1)
    one, two = bus.libcpg(1), bus.libcpg(1)

    def begin(client: LibcpgClient) -> int:
        reply = client.ask(ipc.encode_iteration_initialize(ipc.IterationType.ALL))
        return ipc.decode_iteration_initialize_reply(memoryview(reply or b""))[0]

    assert [begin(one), begin(two), begin(two)] == [CsError.OK, CsError.OK, CsError.NO_RESOURCES]
    two.ask(ipc.encode_iteration_next(1))
    assert begin(two) == CsError.OK
    assert begin(two) == CsError.NO_RESOURCES
    two.ask(encode_iteration_finalize(1))
    one.die()
    assert begin(two) == CsError.OK


@in_one_test("handler_id", [9, 10, 13, 99])
def test_unknown_request_is_invalid_param(handler_id: int) -> None:
    """Requests 9 and 10 manage buffers and are normally handled by the IPC server."""
    client = cluster(1).libcpg(1)
    reply = client.ask(encode_request(handler_id, bytes(136)))
    assert reply is not None
    assert decode_status(memoryview(reply)) == CsError.INVALID_PARAM


def test_zero_copy_send_is_delivered_and_answered() -> None:
    bus = cluster(1)
    client = bus.libcpg(1)
    message = ipc.encode_zc_send(b"from a buffer")
    assert decode_status(memoryview(client.ask(message) or b"")) == CsError.NOT_EXIST
    client.join(b"g")
    bus.settle()
    assert decode_status(memoryview(client.ask(message) or b"")) == CsError.OK
    bus.settle()
    assert [item.data for item in client.messages] == [b"from a buffer"]


# -- limits ------------------------------------------------------------------------------------


def test_large_view_is_truncated_for_libcpg() -> None:
    bus = cluster(2)
    (one,) = joined(bus, 1)
    for pid in range(1, CPG_MEMBERS_MAX + 20):
        payload = wire.encode_procjoin(b"g", pid, 1)
        bus.nodes[NodeId(2)].queue.append(Multicast(GROUP_SERVICES, payload))
    bus.settle()
    assert max(len(view.members) for view in one.views) == CPG_MEMBERS_MAX
    assert one.views[-1].joined == ((2, CPG_MEMBERS_MAX + 19, 1),)


def test_process_limit_applies_equally_on_all_nodes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert CPG_PROCESSES_MAX > 1_000
    monkeypatch.setattr("unisono.engine.services.groups.CPG_PROCESSES_MAX", 3)
    bus = cluster(2)
    for pid in range(10, 20):
        payload = wire.encode_procjoin(b"g", pid, 1)
        bus.nodes[NodeId(2)].queue.append(Multicast(GROUP_SERVICES, payload))
    bus.settle()
    groups = [node.engine.status()["groups"] for node in bus.nodes.values()]
    assert groups[0] == groups[1] == {"g": [{"node": 2, "pid": pid} for pid in (10, 11, 12)]}


def test_request_from_unknown_client_is_ignored() -> None:
    node = cluster(1).nodes[NodeId(1)]
    node.effects.clear()
    node.tell(ClientRequest(ClientId(999), memoryview(b"late")))
    assert node.effects == []


def test_truncated_header_disconnects_client() -> None:
    client = cluster(1).libcpg(1)
    assert client.ask(b"short") is None
    assert client.is_dropped
