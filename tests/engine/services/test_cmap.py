"""Tests of writing and tracking CMAP keys through the libcmap protocol."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

from tests.engine.services.bus import Bus, Node, cluster, settings
from tests.engine.services.test_commands import RequestClient, value
from tests.engine.wire.test_ipc import load
from tests.support.cases import in_one_test
from unisono._base.config.value_type import ValueType
from unisono._base.control import DumpReport, DumpRequested
from unisono._base.errors import CsError
from unisono._base.ids import Credentials, NodeId, Pid
from unisono.engine.config.changes import Changes, ConfigurationRead, ReloadRequested
from unisono.engine.config.settings import ConfigTexts
from unisono.engine.ipc_interface import KeysChanged, Service
from unisono.engine.limits import (
    CMAP_BYTES_PER_USER_MAX,
    CMAP_KEYS_PER_USER_MAX,
    CMAP_TRACKERS_PER_CLIENT_MAX,
    CMAP_TRACKERS_PER_USER_MAX,
)
from unisono.engine.services import Role, is_allowed
from unisono.engine.wire.ipc import cmap
from unisono.engine.wire.ipc.cmap import Change, Track
from unisono.engine.wire.ipc.qb import decode_status

EVERYTHING = Track.ADD | Track.MODIFY | Track.DELETE | Track.PREFIX
GUEST = 4711


class MapClient(RequestClient):
    """A libcmap client that records change notifications."""

    def __init__(self, bus: Bus, node_id: int = 1, uid: int = 0) -> None:
        self.uid = uid
        self.changes: list[tuple[int, Change]] = []
        super().__init__(bus, node_id, Service.CMAP)

    def on_event(self, message: bytes) -> None:
        self.changes.append(cmap.decode_notify(memoryview(message)))

    def put(self, key: bytes, kind: ValueType, new: float | str) -> int:
        stored = cmap.encode_value(kind, new)
        if kind is ValueType.STRING:
            stored = stored[:-1]
        return decode_status(self.get(cmap.encode_set(key, kind, stored)))

    def delete(self, key: bytes) -> int:
        return decode_status(self.get(cmap.encode_delete(key)))

    def track(self, key: bytes, flags: int = EVERYTHING, token: int = 1) -> tuple[int, int]:
        return cmap.decode_track_reply(self.get(cmap.encode_track_add(key, flags, token)))


def notifications(client: MapClient) -> list[str]:
    """Return and clear the client's notifications, formatted like `corosync-cmapctl -T`."""
    signs = {Track.ADD: "create", Track.MODIFY: "modify", Track.DELETE: "delete"}
    lines = []
    for _, change in client.changes:
        kind, stored = change.new if change.new[0] else change.old
        now = cmap.decode_value(kind, stored)
        lines.append(f"{signs[change.event]}> {change.key.decode()} = {now}")
    client.changes.clear()
    return lines


def exchanges() -> Iterator[tuple[str, bytes, list[Any]]]:
    """Yield each recorded request with the replies and events that followed it."""
    name, request, answers = "", b"", []
    for case in load("cmap.json"):
        if case.channel == "request":
            if request:
                yield name, request, answers
            name, request, answers = case.name, case.data, []
        else:
            answers.append(case)
    yield name, request, answers


def test_recorded_session_gets_same_replies_and_events() -> None:
    client = MapClient(cluster(1))
    handles: dict[int, int] = {}
    compared = 0
    for name, request, answers in exchanges():
        view = memoryview(request)
        if name == "cmap_track_del.request":
            (handle,) = handles.values()
            request = cmap.encode_track_delete(handle)
        if not name.startswith(("cmap_track", "cmap_set", "cmap_adjust", "cmap_delete")):
            continue
        reply = client.get(request)
        for case in answers:
            if case.channel == "event":
                assert client.changes.pop(0) == cmap.decode_notify(memoryview(case.data)), name
            else:
                assert decode_status(reply) == decode_status(memoryview(case.data)), name
            compared += 1
        if name == "cmap_track_add.request":
            handles[len(view)] = cmap.decode_track_reply(reply)[1]
        assert not client.changes
    assert compared > 15


def test_non_utf8_string_value_is_preserved() -> None:
    client = MapClient(cluster(1))
    request = cmap.encode_set(b"site.name", ValueType.STRING, b"K\xf6ln")
    assert decode_status(client.get(request)) == CsError.OK
    reply = cmap.decode_get_reply(client.get(cmap.encode_get(b"site.name", 100)))
    assert reply.value == b"K\xf6ln\0"


def test_tracker_sees_member_leave_and_rejoin() -> None:
    bus = cluster(3)
    client = MapClient(bus)
    client.track(b"runtime.members.")
    bus.form([1, 2], [3])
    bus.settle()
    assert notifications(client) == ["modify> runtime.members.3.status = left"]
    bus.form([1, 2, 3])
    bus.settle()
    assert notifications(client) == [
        "modify> runtime.members.3.join_count = 2",
        "modify> runtime.members.3.status = joined",
    ]


def test_exact_and_newer_trackers_are_notified_first() -> None:
    bus = cluster(1)
    client = MapClient(bus)
    for token, (key, flags) in enumerate(
        [(b"a.", EVERYTHING), (b"", EVERYTHING), (b"a.b", Track.ADD), (b"a.b", EVERYTHING)]
    ):
        assert client.track(key, flags, token)[0] == CsError.OK
    newer = client.track(b"a.", EVERYTHING, 9)
    client.put(b"a.b", ValueType.UINT8, 1)
    assert [token for token, _ in client.changes] == [2, 3, 9, 0, 1]
    client.changes.clear()
    assert client.get(cmap.encode_track_delete(newer[1]))
    client.put(b"a.b", ValueType.UINT8, 1)  # same value, so no event
    client.put(b"a.b", ValueType.UINT8, 2)
    assert [token for token, _ in client.changes] == [3, 0, 1]


def test_tracker_sees_change_of_provided_key() -> None:
    bus = cluster(1)
    node, client = bus.nodes[NodeId(1)], MapClient(bus)
    values = [5]
    node.engine.cmap.provide("my.", lambda: [("my.value", ValueType.UINT32, values[-1])])
    client.track(b"my.")
    values.append(6)
    node.tell(KeysChanged("my."))
    assert notifications(client) == ["modify> my.value = 6"]


def test_request_for_one_key_visits_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    bus = cluster(1)
    client = MapClient(bus)
    client.track(b"t.")
    monkeypatch.delattr(type(bus.nodes[NodeId(1)].engine.cmap), "read")
    assert client.put(b"t.a", ValueType.UINT8, 1) == CsError.OK
    assert client.put(b"t.a", ValueType.UINT8, 2) == CsError.OK
    assert cmap.decode_get_reply(client.get(cmap.encode_get(b"t.a", 1))).value == b"\x02"
    assert client.delete(b"t.a") == CsError.OK
    assert [change.event for _, change in client.changes] == [Track.ADD, Track.MODIFY, Track.DELETE]


def test_trackers_are_removed_on_disconnect() -> None:
    bus = cluster(1)
    one, other = MapClient(bus), MapClient(bus)
    one.track(b"")
    handle = one.track(b"x.")[1]
    assert decode_status(other.get(cmap.encode_track_delete(handle))) == CsError.BAD_HANDLE
    assert one.track(b"x.")[0] == CsError.EXIST
    one.die()
    other.put(b"x.y", ValueType.UINT8, 1)
    assert one.changes == []


def test_trackers_are_limited_per_client() -> None:
    client = MapClient(cluster(1))
    errors = [client.track(b"", token=n)[0] for n in range(CMAP_TRACKERS_PER_CLIENT_MAX + 1)]
    assert errors[-2:] == [CsError.OK, CsError.NO_RESOURCES]


def test_trackers_are_limited_per_user() -> None:
    bus = cluster(1)
    clients = [guest_of(bus) for _ in range(CMAP_TRACKERS_PER_USER_MAX // 32)]
    for client in clients:
        assert {client.track(b"", token=n)[0] for n in range(32)} == {CsError.OK}
    assert guest_of(bus).track(b"")[0] == CsError.NO_RESOURCES
    assert MapClient(bus).track(b"")[0] == CsError.OK
    clients[0].die()
    assert guest_of(bus).track(b"")[0] == CsError.OK


def test_iteration_entries_are_limited_per_user(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bus = cluster(1)
    one, other, root = guest_of(bus), guest_of(bus), MapClient(bus)
    for name in (b"my.a", b"my.b", b"my.c"):
        root.put(name, ValueType.UINT8, 1)
    monkeypatch.setattr("unisono.engine.services.cmap.CMAP_LISTED_KEYS_PER_USER_MAX", 5)

    def begin(client: MapClient) -> tuple[int, int]:
        return cmap.decode_iter_init_reply(client.get(cmap.encode_iter_init(b"my.")))

    handle = begin(one)[1]
    assert begin(other)[0] == CsError.NO_RESOURCES
    assert begin(root)[0] == CsError.OK
    one.get(cmap.encode_iter_next(handle))
    assert begin(other)[0] == CsError.OK  # 2 + 3 entries
    assert begin(one)[0] == CsError.NO_RESOURCES
    one.get(cmap.encode_iter_finalize(handle))
    assert begin(one)[0] == CsError.NO_RESOURCES
    other.die()
    assert begin(one)[0] == CsError.OK


def guest_of(bus: Bus) -> MapClient:
    """Return an unprivileged client that root has granted access, as pacemakerd does."""
    root = MapClient(bus)
    assert root.put(b"uidgid.uid.%d" % GUEST, ValueType.UINT8, 1) == CsError.OK
    return MapClient(bus, uid=GUEST)


def admits(node: Node, uid: int, gid: int) -> bool:
    credentials = Credentials(Pid(1), uid, gid)
    return is_allowed(credentials, Service.CPG, Role.WRITE, node.engine.access, owner=0)


def test_uidgid_key_grants_access_until_deleted() -> None:
    bus = cluster(1)
    node, root = bus.nodes[NodeId(1)], MapClient(bus)
    assert not admits(node, 1, 106)
    assert root.put(b"uidgid.gid.106", ValueType.UINT8, 1) == CsError.OK
    assert admits(node, 1, 106)
    assert not admits(node, 106, 1)
    assert root.delete(b"uidgid.gid.106") == CsError.OK
    assert not admits(node, 1, 106)
    assert root.delete(b"uidgid.gid.106") == CsError.NOT_EXIST


@pytest.mark.parametrize(
    "key", ["uidgid.uid.1", "totem.token", "quorum.x", "runtime.blackbox.dump_state", "stats.x"]
)
def test_privileged_key_requires_admin_role(key: str) -> None:
    guest = guest_of(cluster(1))
    assert guest.put(key.encode(), ValueType.STRING, "1") == CsError.ACCESS
    assert guest.put(b"my.key", ValueType.STRING, "1") == CsError.OK


@in_one_test(
    "key",
    [
        b"nodelist.node.0.nodeid",
        b"totem.version",
        b"uidgid.config.x",
        b"resources.watchdog_device",
        b"resources.system.memory_used.max",
        b"resources.system.load_15min.state",
    ],
)
def test_read_only_key_cannot_be_set_or_deleted(key: bytes) -> None:
    root = MapClient(cluster(1))
    assert root.put(key, ValueType.UINT32, 5) == CsError.ACCESS
    assert root.delete(key) in {CsError.ACCESS, CsError.NOT_EXIST}


def test_write_quota_applies_per_user() -> None:
    bus = cluster(1)
    guest = guest_of(bus)
    errors = {guest.put(b"my.%d" % n, ValueType.UINT8, 1) for n in range(CMAP_KEYS_PER_USER_MAX)}
    assert errors == {CsError.OK}
    assert guest.put(b"my.more", ValueType.UINT8, 1) == CsError.NO_SPACE
    assert guest.put(b"my.1", ValueType.UINT8, 2) == CsError.OK
    assert guest.delete(b"my.1") == CsError.OK
    assert guest.put(b"my.more", ValueType.UINT8, 1) == CsError.OK
    assert MapClient(bus).put(b"my.root", ValueType.UINT8, 1) == CsError.OK
    for n in range(2, 2 + CMAP_BYTES_PER_USER_MAX // 16_000):
        if (error := guest.put(b"my.%d" % n, ValueType.STRING, "x" * 16_000)) != CsError.OK:
            break
    assert error == CsError.NO_SPACE
    assert guest.put(b"my.long", ValueType.STRING, "x" * 20_000) == CsError.INVALID_PARAM


def answer(node: Node, changes: Changes | None, *problems: str) -> None:
    node.tell(ConfigurationRead(node.pending_reads.pop(0), changes, problems))


def test_setting_is_validated_before_reply() -> None:
    bus = cluster(1)
    node, root = bus.nodes[NodeId(1)], MapClient(bus)
    token = cmap.encode_set(b"totem.token", ValueType.UINT32, (2000).to_bytes(4, "little"))
    assert root.ask(token) is None
    assert node.written == [{"totem.token": "2000"}]
    answer(node, Changes(settings(1, 1, version=9)))
    assert decode_status(memoryview(root.replies[-1])) == CsError.OK
    assert node.engine.settings.config_version == 9
    # Overrides accumulate, and a rejected one is not kept.
    debug = cmap.encode_set(b"logging.debug", ValueType.STRING, b"maybe")
    assert root.ask(debug) is None
    assert node.written[-1] == {"totem.token": "2000", "logging.debug": "maybe"}
    answer(node, None, "logging.debug cannot be 'maybe'")
    assert decode_status(memoryview(root.replies[-1])) == CsError.INVALID_PARAM
    assert root.ask(cmap.encode_delete(b"totem.cluster_name")) is not None
    assert root.put(b"totem.token", ValueType.STRING, "2000") == CsError.INVALID_PARAM


def test_key_write_does_not_pick_up_file_edits() -> None:
    bus = cluster(1)
    node, root = bus.nodes[NodeId(1)], MapClient(bus)
    debug = cmap.encode_set(b"logging.debug", ValueType.STRING, b"on")
    before, after = ConfigTexts("before", ()), ConfigTexts("after", ())
    node.engine._context.settings = replace(settings(1, 1), texts=before)
    assert root.ask(debug) is None
    node.tell(ReloadRequested())
    bus.settle()
    assert node.texts == [before, None]  # None means a read from disk
    written, late = node.pending_reads.pop(0), replace(settings(1, 1, version=9), texts=before)
    answer(node, Changes(replace(settings(1, 1, version=8), texts=after)))
    bus.settle()
    node.tell(ConfigurationRead(written, Changes(late)))
    assert node.engine.settings.config_version == 8
    assert node.texts[2:] == [after]
    answer(node, Changes(replace(settings(1, 1, version=8), texts=after)))
    assert decode_status(memoryview(root.replies[-1])) == CsError.OK


def test_reload_reports_reverted_override_as_change() -> None:
    bus = cluster(1)
    node, root = bus.nodes[NodeId(1)], MapClient(bus)
    node.tell(ReloadRequested())
    bus.settle()
    assert root.ask(cmap.encode_set(b"totem.config_version", ValueType.UINT64, bytes(8))) is None
    node.tell(ConfigurationRead(node.pending_reads.pop(), Changes(settings(1, 1, version=9))))
    answer(node, Changes(settings(1, 1)))
    bus.settle()
    (change,) = node.changed[-1].applied
    assert change == ("totem.config_version", "9", "7")


def test_force_gather_key_triggers_gather() -> None:
    bus = cluster(1)
    node, root = bus.nodes[NodeId(1)], MapClient(bus)
    assert guest_of(bus).put(b"runtime.force_gather", ValueType.STRING, "yes") == CsError.ACCESS
    assert not node.is_forced_to_gather
    assert root.put(b"runtime.force_gather", ValueType.STRING, "yes") == CsError.OK
    assert node.is_forced_to_gather
    assert node.engine.status()["members"] == [1]
    reply = root.get(cmap.encode_get(b"runtime.force_gather", 3))
    assert cmap.decode_get_reply(reply).value == b"no\0"


def test_dump_is_answered_after_it_is_written() -> None:
    bus = cluster(1)
    node, root = bus.nodes[NodeId(1)], MapClient(bus)
    order = cmap.encode_set(b"runtime.blackbox.dump_flight_data", ValueType.STRING, b"1")
    assert root.ask(order) is None
    (asked,) = [item for item in node.effects if isinstance(item, DumpRequested)]
    node.tell(DumpReport(asked.client, asked.request, CsError.OK, b"/state/fdata"))
    assert decode_status(memoryview(root.replies[-1])) == CsError.OK
    assert value(root, b"runtime.blackbox.dump_flight_data") == (11, "no")


def test_reload_overrides_written_keys() -> None:
    bus = cluster(1)
    node, root = bus.nodes[NodeId(1)], MapClient(bus)
    assert root.put(b"quorum.provider", ValueType.STRING, "none") == CsError.OK
    assert value(root, b"quorum.provider") == (11, "none")
    assert root.delete(b"quorum.provider") == CsError.OK
    assert root.put(b"my.key", ValueType.INT32, -1) == CsError.OK
    node.tell(ReloadRequested())
    bus.settle()
    answer(node, Changes(settings(1, 1)))
    bus.settle()
    assert value(root, b"quorum.provider") == (11, "corosync_votequorum")
    assert value(root, b"my.key") == (5, -1)
