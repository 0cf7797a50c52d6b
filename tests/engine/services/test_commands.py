"""Tests of configuration versions, CFG requests, CMAP reads and access control."""

from collections.abc import Callable
from dataclasses import replace
from ipaddress import ip_address

from tests.engine.services.bus import Bus, Client, Node, cluster, settings
from tests.engine.wire.extra_codecs import encode_ringreenable
from tests.support.cases import in_one_test
from unisono._base.config.value_type import ValueType
from unisono._base.errors import CsError
from unisono._base.ids import Credentials, NodeId, Pid
from unisono._base.log_events import LogEvent
from unisono.engine.config.changes import Changes, ConfigurationRead, ReloadRequested
from unisono.engine.config.settings import KNET, AccessSettings, KnetSettings, TransportSettings
from unisono.engine.ipc_interface import Service, ShutDown
from unisono.engine.limits import ITERATIONS_PER_CLIENT_MAX
from unisono.engine.ring_interface import Guarantee, LinkState, Multicast
from unisono.engine.services import Role, ServiceManager, is_allowed
from unisono.engine.services.cmap import Cmap
from unisono.engine.services.service import ServiceContext
from unisono.engine.wire.ipc import cfg, cmap
from unisono.engine.wire.ipc import cfg as cfg_ipc
from unisono.engine.wire.ipc.qb import decode_status, encode_request
from unisono.engine.wire.service import cfg as wire
from unisono.engine.wire.service import cmap as cmap_wire
from unisono.engine.wire.service.header import GROUP_SERVICES


def multicast_from(bus: Bus, origin: int, payload: bytes) -> None:
    bus.nodes[NodeId(origin)].queue.append(Multicast(GROUP_SERVICES, payload))
    bus.settle()


class RequestClient(Client):
    """A client that sends requests and expects no events."""

    def __init__(self, bus: Bus, node_id: int, service: Service, uid: int = 0) -> None:
        self.service, self.uid = service, uid or self.uid
        super().__init__(bus, bus.nodes[NodeId(node_id)])

    def get(self, request: bytes) -> memoryview:
        reply = self.ask(request)
        assert reply is not None
        return memoryview(reply)


# -- configuration versions ------------------------------------------------------------------------


@in_one_test(
    ("versions", "losers"),
    [
        ((7, 7, 7), []),
        ((7, 6, 7), [2]),
        ((0, 7, 7), []),
        ((0, 0, 0), []),
        ((1, 2, 3), [1, 2]),
    ],
)
def test_nodes_with_lower_version_shut_down(versions: tuple[int, ...], losers: list[int]) -> None:
    bus = cluster(3, version=lambda one: versions[one - 1])
    down = [node.id for node in bus.nodes.values() if node.shut_down is not None]
    assert down == losers
    for one in losers:
        shut_down = bus.nodes[NodeId(one)].shut_down
        assert shut_down is not None
        assert (shut_down.clean, shut_down.status) == (True, 255)
    marked = [
        node.id for node in bus.nodes.values() if node.logged(LogEvent.CONFIG_VERSION_MISMATCH)
    ]
    assert bool(marked) == bool(losers)


def test_outdated_node_shuts_down_on_joining_ring() -> None:
    """Corosync checks only at the next change, because the newcomer has no survivors."""
    bus = cluster(3)
    bus.crash(3, ServiceManager(settings(3, 3, version=6)))
    bus.form([1, 2, 3])
    bus.settle()
    assert [node.shut_down is None for node in bus.nodes.values()] == [True, True, False]


def test_running_nodes_tolerate_newer_peer() -> None:
    """This allows a new version to be rolled out one node at a time."""
    bus = cluster(3)
    bus.crash(3, ServiceManager(settings(3, 3, version=8)))
    bus.form([1, 2, 3])
    bus.settle()
    assert [node.shut_down is None for node in bus.nodes.values()] == [True, True, True]
    assert bus.nodes[NodeId(1)].logged(LogEvent.CONFIG_VERSION_MISMATCH)
    assert all(node.engine.status()["config_versions_differ"] for node in bus.nodes.values())
    bus.nodes[NodeId(1)].tell(ReloadRequested())  # every node now has the new file
    bus.settle()
    for node in bus.nodes.values():
        changes = Changes(settings(node.id, 3, version=8))
        node.tell(ConfigurationRead(node.pending_reads.pop(0), changes))
    bus.settle()
    assert not any(node.engine.status()["config_versions_differ"] for node in bus.nodes.values())


def test_runtime_version_change_is_recorded_without_shutdown() -> None:
    bus = cluster(2)
    multicast_from(bus, 2, cmap_wire.encode_config_version(8, cmap_wire.REASON_NEW_CONFIG_VERSION))
    assert bus.nodes[NodeId(1)].shut_down is None
    entries = bus.nodes[NodeId(1)].engine._context.find(Cmap).records
    assert entries[NodeId(2)].config_version == 8


# -- commands ----------------------------------------------------------------------------------


def test_killnode_stops_only_target() -> None:
    bus = cluster(3)
    client = RequestClient(bus, 1, Service.CFG)
    assert decode_status(client.get(cfg_ipc.encode_killnode(9, b"why"))) == CsError.NOT_EXIST
    assert decode_status(client.get(cfg_ipc.encode_killnode(3, b"why"))) == CsError.OK
    assert [one.guarantee for one in client.node.queue] == [Guarantee.SAFE]
    bus.settle()
    assert bus.nodes[NodeId(1)].shut_down is bus.nodes[NodeId(2)].shut_down is None
    assert bus.nodes[NodeId(3)].shut_down == ShutDown("Killed by node 1 : why", False, 255)
    assert all(node.logged(LogEvent.NODE_KILLED) for node in bus.nodes.values())


def test_admitted_user_cannot_kill_a_node() -> None:
    bus = cluster(2)
    grant = cmap.encode_set(b"uidgid.uid.1001", ValueType.UINT8, b"\1")
    assert decode_status(RequestClient(bus, 1, Service.CMAP).get(grant)) == CsError.OK
    user = RequestClient(bus, 1, Service.CFG, uid=1001)
    assert decode_status(user.get(cfg_ipc.encode_killnode(2, b"why"))) == CsError.ACCESS
    bus.settle()
    assert bus.nodes[NodeId(2)].shut_down is None


def test_shutdown_message_stops_only_sender() -> None:
    bus = cluster(2)
    multicast_from(bus, 2, wire.encode_shutdown())
    assert bus.nodes[NodeId(1)].shut_down is None
    shut_down = bus.nodes[NodeId(2)].shut_down
    assert shut_down is not None
    assert (shut_down.clean, shut_down.status) == (True, 0)


@in_one_test(
    "payload",
    [
        encode_ringreenable(2),
        wire.encode_crypto_reconfig(1),
    ],
)
def test_inapplicable_command_is_logged_and_ignored(payload: bytes) -> None:
    bus = cluster(2)
    multicast_from(bus, 2, payload)
    assert bus.nodes[NodeId(1)].logged(LogEvent.SERVICE_ORDER_IGNORED)


# -- CFG queries -------------------------------------------------------------------------------


def test_local_get_returns_node_id() -> None:
    client = RequestClient(cluster(2), 2, Service.CFG)
    assert cfg_ipc.decode_local_get_reply(client.get(cfg_ipc.encode_local_get())) == (1, 2)


@in_one_test(
    ("node_id", "error", "addresses"),
    [(0, CsError.OK, ["10.77.0.1"]), (2, CsError.OK, ["10.77.0.2"]), (9, CsError.NOT_EXIST, [])],
)
def test_get_node_addrs_returns_configured_addresses(
    node_id: int, error: CsError, addresses: list[str]
) -> None:
    client = RequestClient(cluster(2), 1, Service.CFG)
    reply = cfg_ipc.decode_get_node_addrs_reply(client.get(cfg_ipc.encode_get_node_addrs(node_id)))
    assert reply.error == error
    assert reply.addresses == [ip_address(one).packed for one in addresses]


def test_ring_and_node_status_match_corosync_layout() -> None:
    bus = cluster(2)
    client = RequestClient(bus, 1, Service.CFG)
    rings = client.get(encode_request(cfg_ipc.Request.RINGSTATUSGET))
    assert len(rings) == 10_272
    assert bytes(rings[32:44]) == b"0 10.77.0.1\0"
    assert bytes(rings[2080:2083]) == b"OK\0"
    node = client.get(cfg.encode_node_status_get(2))
    assert len(node) == 4_200
    assert node[32] == 1
    assert bytes(node[48 : 48 + 512]).rstrip(b"\0") == b"10.77.0.1"
    bus.form([1])
    bus.settle()
    assert client.get(cfg.encode_node_status_get(2))[32] == 0
    unknown = client.get(cfg.encode_node_status_get(99))
    assert (len(unknown), decode_status(unknown)) == (32, CsError.FAILED_OPERATION)
    later = client.get(cfg.encode_node_status_get(1, 2))
    assert (len(later), decode_status(later)) == (32, CsError.NOT_SUPPORTED)


@in_one_test("is_member", [False, True])
def test_link_with_heartbeats_is_reported_regardless_of_membership(is_member: bool) -> None:
    """An excluded peer is reachable, and a member may just have lost its last link."""
    bus, is_up = cluster(2), not is_member
    bus.form([1, 2] if is_member else [1])
    bus.settle()
    engine = bus.nodes[NodeId(1)].engine
    knet = TransportSettings(KNET, "10.77.0.1", knet=KnetSettings())
    engine._context.settings = replace(engine.settings, transport=knet)
    engine.cfg.link_states = lambda: {NodeId(2): {0: LinkState(is_up, 1397)}}
    client = RequestClient(bus, 1, Service.CFG)
    reply = client.get(cfg.encode_node_status_get(2))
    assert bytes(reply[48 + 256 : 48 + 256 + 10]) == b"10.77.0.2\0"
    _, node = cfg.decode_node_status_reply(memoryview(reply))
    assert node is not None and node.reachable == is_up
    assert (node.links[0].connected, node.links[0].mtu) == (is_up, 1397)
    rings = client.get(encode_request(cfg_ipc.Request.RINGSTATUSGET))
    assert bytes(rings[2080:2083]) == (b"n3\0" if is_up else b"n1\0")


def test_link_keeps_number_after_earlier_link_is_removed() -> None:
    bus = cluster(2)
    engine = bus.nodes[NodeId(1)].engine
    nodes = tuple(replace(one, addresses=("", *one.addresses)) for one in engine.settings.nodes)
    engine._context.settings = replace(engine.settings, nodes=nodes)
    reply = RequestClient(bus, 1, Service.CFG).get(cfg.encode_node_status_get(2))
    _, notifications = cfg.decode_node_status_reply(memoryview(reply))
    assert notifications is not None and list(notifications.links) == [1]


@in_one_test(
    ("request_id", "error"),
    [
        (1, CsError.NOT_SUPPORTED),
        (4, CsError.ACCESS),
        (10, CsError.OK),
        (11, CsError.OK),
        (12, CsError.INVALID_PARAM),
    ],
)
def test_remaining_cfg_requests_get_expected_status(request_id: int, error: CsError) -> None:
    client = RequestClient(cluster(1), 1, Service.CFG)
    assert decode_status(client.get(encode_request(request_id, bytes(8)))) == error
    client.die()


# -- CMAP --------------------------------------------------------------------------------------


def value(client: RequestClient, key: bytes) -> object:
    reply = cmap.decode_get_reply(client.get(cmap.encode_get(key, 256)))
    assert reply.error == CsError.OK
    return reply.type, cmap.decode_value(reply.type, reply.value)


@in_one_test(
    ("key", "kind", "expected"),
    [
        (b"totem.version", 6, 2),
        (b"totem.cluster_name", 11, "totlab"),
        (b"totem.transport", 11, "udpu"),
        (b"totem.config_version", 8, 7),
        (b"nodelist.node.1.nodeid", 6, 2),
        (b"nodelist.node.1.name", 11, "node2"),
        (b"nodelist.node.1.ring0_addr", 11, "10.77.0.2"),
        (b"runtime.blackbox.dump_state", 11, "no"),
        (b"internal_configuration.service.1.name", 11, "corosync_cfg"),
        (b"runtime.services.cpg.service_id", 4, 2),
        (b"nodelist.local_node_pos", 6, 0),
        (b"runtime.config.totem.token", 6, 3000),
        (b"runtime.config.totem.consensus", 6, 3600),
        (b"runtime.members.2.ip", 11, "r(0) ip(10.77.0.2) "),
        (b"runtime.members.2.join_count", 6, 1),
        (b"runtime.members.2.status", 11, "joined"),
        (b"runtime.members.2.config_version", 8, 7),
        (b"runtime.votequorum.this_node_id", 6, 1),
        (b"quorum.provider", 11, "corosync_votequorum"),
    ],
)
def test_key_types_and_values_match_corosync(key: bytes, kind: int, expected: object) -> None:
    assert value(RequestClient(cluster(2), 1, Service.CMAP), key) == (kind, expected)


def test_member_keys_follow_leave_and_rejoin() -> None:
    bus = cluster(2)
    client = RequestClient(bus, 1, Service.CMAP)
    bus.form([1], [2])
    bus.settle()
    assert value(client, b"runtime.members.2.status") == (11, "left")
    bus.form([1, 2])
    bus.settle()
    assert value(client, b"runtime.members.2.status") == (11, "joined")
    assert value(client, b"runtime.members.2.join_count") == (6, 2)


def test_restart_within_one_change_counts_as_join() -> None:
    bus = cluster(2)
    client = RequestClient(bus, 1, Service.CMAP)
    bus.crash(2, ServiceManager(settings(2, 2)))
    bus.form([1, 2])
    bus.settle()
    assert value(client, b"runtime.members.2.join_count") == (6, 2)


def test_get_handles_buffer_sizes_like_corosync() -> None:
    client = RequestClient(cluster(1), 1, Service.CMAP)
    probe = client.get(cmap.encode_get(b"totem.cluster_name", 0))
    assert (len(probe), cmap.decode_get_reply(probe).value_bytes) == (40, 7)
    exact = client.get(cmap.encode_get(b"totem.cluster_name", 64))
    assert (len(exact), cmap.decode_get_reply(exact).value) == (104, b"totlab\0")
    short = client.get(cmap.encode_get(b"totem.cluster_name", 2))
    assert (len(short), decode_status(short[:40])) == (40, CsError.INVALID_PARAM)
    missing = client.get(cmap.encode_get(b"no.such.key", 64))
    assert (len(missing), decode_status(missing)) == (40, CsError.NOT_EXIST)


def iterate(client: RequestClient, prefix: bytes) -> list[bytes]:
    _, handle = cmap.decode_iter_init_reply(client.get(cmap.encode_iter_init(prefix)))
    keys = []
    for _ in range(1_000):
        entry = cmap.decode_iter_next_reply(client.get(cmap.encode_iter_next(handle)))
        if entry.error != CsError.OK:
            assert entry.error == CsError.NO_SECTIONS
            break
        keys.append(entry.key)
    for error in (CsError.OK, CsError.BAD_HANDLE):
        assert decode_status(client.get(cmap.encode_iter_finalize(handle))) == error
    last = cmap.decode_iter_next_reply(client.get(cmap.encode_iter_next(handle)))
    assert last.error == CsError.BAD_HANDLE
    return keys


def test_iteration_returns_prefix_in_ascending_order() -> None:
    client = RequestClient(cluster(2), 1, Service.CMAP)
    keys = iterate(client, b"nodelist.node.")
    assert len(keys) == 6
    assert keys == sorted(keys)
    assert iterate(client, b"nosuchprefix.") == []
    assert set(keys) < set(iterate(client, b""))


def test_set_current_map_switches_or_fails() -> None:
    client = RequestClient(cluster(1), 1, Service.CMAP)
    switch: Callable[[int], int] = lambda which: decode_status(
        client.get(cmap.encode_set_current_map(which))
    )
    _, handle = cmap.decode_iter_init_reply(client.get(cmap.encode_iter_init(b"")))
    assert switch(1) == CsError.BUSY
    client.get(cmap.encode_iter_finalize(handle))
    assert switch(2) == CsError.NOT_EXIST
    assert switch(1) == CsError.OK
    assert iterate(client, b"") == []
    assert switch(0) == CsError.OK
    assert iterate(client, b"totem.version") == [b"totem.version"]


def test_uidgid_rules_appear_in_cmap() -> None:
    context = ServiceContext(replace(settings(1), access=AccessSettings(uids=frozenset([500]))))
    view = Cmap(context)
    assert view.read(cmap.Map.ICMAP, "uidgid.") == {"uidgid.config.uid.500": (2, 1)}


def test_iterations_are_limited_per_client() -> None:
    client = RequestClient(cluster(1), 1, Service.CMAP)
    errors = [
        cmap.decode_iter_init_reply(client.get(cmap.encode_iter_init(b"")))[0]
        for _ in range(ITERATIONS_PER_CLIENT_MAX + 1)
    ]
    assert errors[-2:] == [CsError.OK, CsError.NO_RESOURCES]


def test_overlong_key_is_name_too_long() -> None:
    client = RequestClient(cluster(1), 1, Service.CMAP)
    too_long = (300).to_bytes(2, "little") + bytes(262)
    reply = client.get(encode_request(cmap.Request.GET, too_long + bytes(8)))
    assert decode_status(reply) == CsError.NAME_TOO_LONG
    reply = client.get(encode_request(cmap.Request.ITER_INIT, too_long))
    assert decode_status(reply) == CsError.NAME_TOO_LONG


@in_one_test("key", [b"", b"a", b"ab"])
def test_short_key_is_rejected_as_name_too_long(key: bytes) -> None:
    """Applications depend on Corosync's error codes."""
    client = RequestClient(cluster(1), 1, Service.CMAP)
    setting = cmap.encode_set(key, ValueType.UINT8, b"1")
    assert decode_status(client.get(setting)) == CsError.NAME_TOO_LONG
    assert decode_status(client.get(cmap.encode_get(key, 64))) == CsError.NOT_EXIST


# -- access ----------------------------------------------------------------------------------------


@in_one_test(
    ("uid", "gid", "roles"),
    [
        (0, 1000, "RWA"),
        (700, 1000, "RWA"),
        (1000, 0, "RW"),
        (500, 1000, "RW"),
        (1000, 600, "RW"),
        (1000, 1000, ""),
        (600, 500, ""),
        (1000, 700, ""),
    ],
)
def test_roles_follow_root_owner_and_uidgid_rules(uid: int, gid: int, roles: str) -> None:
    access = AccessSettings(uids=frozenset([500]), gids=frozenset([600]))
    credentials = Credentials(Pid(1), uid, gid)
    allowed = [
        role for role in Role if is_allowed(credentials, Service.CPG, role, access, owner=700)
    ]
    assert "".join(role.name[0] for role in allowed) == roles


def test_status_before_first_ring_is_waiting() -> None:
    status = Node(1, ServiceManager(settings(1))).engine.status()
    assert status["members"] == []
    assert status["sync"] == {"state": "waiting", "service": None, "aborted": 0}
