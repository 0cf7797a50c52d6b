"""Fuzz tests: malformed input from peers or clients must never raise an exception."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.engine.services.bus import Bus, Client, cluster
from tests.engine.wire.extra_codecs import (
    encode_iteration_finalize,
    encode_partial_mcast,
    encode_ringreenable,
)
from tests.support.cases import in_one_test
from unisono._base.ids import NodeId, Pid, Seq
from unisono._base.log_events import LogEvent
from unisono.engine.ipc_interface import Service
from unisono.engine.ring_interface import Delivered
from unisono.engine.wire import stream_protocol as stream
from unisono.engine.wire.ipc import cfg as cfg_ipc
from unisono.engine.wire.ipc import cmap, quorum
from unisono.engine.wire.ipc import cpg as cpg_ipc
from unisono.engine.wire.service import cfg, cpg, extension, sync, votequorum
from unisono.engine.wire.service import cmap as cmap_wire
from unisono.engine.wire.service.header import (
    GROUP_EXTENSION,
    GROUP_SERVICES,
    GROUP_SYNC,
    HEADER,
    make_id,
)

HEADERS = cpg.McastHeaders(b"g", 77, 2)


def messages(bus: Bus) -> dict[str, tuple[bytes, bytes]]:
    """Return a valid (group, payload) pair for every message handler."""
    ring = bus.nodes[NodeId(1)].ring
    assert ring is not None
    services = {
        "cmap": cmap_wire.encode_config_version(7, 0),
        "ringreenable": encode_ringreenable(2),
        "killnode": cfg.encode_killnode(cfg.KillNode(NodeId(2), b"why")),
        "shutdown": cfg.encode_shutdown(),
        "reload": cfg.encode_reload_config(2),
        "crypto": cfg.encode_crypto_reconfig(1),
        "procjoin": cpg.encode_procjoin(b"g", 77, 1),
        "procleave": cpg.encode_procleave(b"g", 77, 2),
        "joinlist": cpg.encode_joinlist([cpg.Process(b"g", Pid(77))]),
        "downlist": cpg.encode_downlist(2, [1]),
        "mcast": HEADERS.header(5) + b"hello",
        "partial": HEADERS.partial_header(5, 5, 1) + b"hello",
        "nodeinfo": votequorum.encode_nodeinfo(votequorum.NodeInfo(NodeId(2), 1, 3, 1)),
        "reconfigure": votequorum.encode_reconfigure(votequorum.Reconfigure(NodeId(2), 1, 2)),
        "qdevice_reg": votequorum.encode_qdevice_reg(votequorum.QdeviceReg(1, b"x")),
        "qdevice_rename": votequorum.encode_qdevice_reconfigure(
            votequorum.QdeviceReconfigure(b"x", b"y")
        ),
    }
    found = {name: (GROUP_SERVICES, payload) for name, payload in services.items()}
    found["barrier"] = GROUP_SYNC, sync.encode_barrier(ring)
    found["service_build"] = GROUP_SYNC, sync.encode_service_build(ring, [0, 2])
    found["hello"] = (
        GROUP_EXTENSION,
        extension.encode_hello(extension.Hello(ring, extension.SettingsFingerprints(1))),
    )
    found["batch"] = GROUP_EXTENSION, extension.encode_batch(b"g", 77, b"\x01\0\0\0\x01\0\0\0x")
    return found


def ready() -> Bus:
    """Return two nodes with three group members: libcpg and stream on node 1, libcpg on 2."""
    bus = cluster(2)
    reader = bus.stream_client(1)
    reader.decodes_batches = False
    for client in (bus.libcpg(1), reader, bus.libcpg(2, pid=77)):
        client.join(b"g")
    bus.settle()
    return bus


BUS = ready()
MESSAGES = messages(BUS)


def feed(bus: Bus, group: bytes, payload: bytes, origin: int = 2) -> None:
    node = bus.nodes[NodeId(1)]
    assert node.ring is not None
    node.take(Delivered(NodeId(origin), group, memoryview(payload), node.ring, Seq(1)))


@in_one_test("name", MESSAGES)
def test_truncated_message_is_logged_as_malformed(name: str) -> None:
    bus = ready()
    group, payload = messages(bus)[name]
    step = 1 if len(payload) < 400 else 11
    for length in range(0, len(payload), step):
        feed(bus, group, payload[:length])
    counters = bus.nodes[NodeId(1)].engine._context.counters
    assert counters[LogEvent.SERVICE_MESSAGE_MALFORMED] > 0
    feed(bus, group, payload)


@given(
    name=st.sampled_from(sorted(MESSAGES)),
    changes=st.lists(st.tuples(st.integers(0, 1 << 16), st.integers(0, 255)), max_size=8),
    origin=st.sampled_from([1, 2, 3, 0, 0xFFFF_FFFF]),
    cut=st.booleans(),
)
def test_corrupted_message_does_not_raise(
    name: str, changes: list[tuple[int, int]], origin: int, cut: bool
) -> None:
    bus = ready()
    group, payload = messages(bus)[name]
    corrupted = bytearray(payload)
    for at, byte in changes:
        corrupted[at % len(corrupted)] = byte
    if cut:
        bus.form([1, 2])
        bus.steps(6)
    feed(bus, group, bytes(corrupted), origin)
    feed(bus, group, bytes(corrupted), origin)


@given(
    st.binary(max_size=600), st.sampled_from([GROUP_SERVICES, GROUP_SYNC, GROUP_EXTENSION, b"x"])
)
def test_random_message_does_not_raise(payload: bytes, group: bytes) -> None:
    feed(BUS, group, payload)


@pytest.mark.parametrize(
    "handler_id",
    [make_id(2, 7), make_id(2, 4), make_id(4, 0), make_id(6, 1), make_id(40, 0)],
)
def test_unknown_message_id_is_counted(handler_id: int) -> None:
    bus = ready()
    counters = bus.nodes[NodeId(1)].engine._context.counters
    feed(bus, GROUP_SERVICES, HEADER.pack(handler_id, 16))
    assert counters[LogEvent.SERVICE_MESSAGE_UNKNOWN] == 1


REQUESTS: dict[Service, list[bytes]] = {
    Service.CPG: [
        cpg_ipc.encode_join(b"g", 1001),
        cpg_ipc.encode_leave(b"g", 1001),
        cpg_ipc.encode_mcast(b"hello"),
        cpg_ipc.encode_membership_get(b"g"),
        cpg_ipc.encode_iteration_initialize(3),
        cpg_ipc.encode_iteration_initialize(2, b"g"),
        cpg_ipc.encode_iteration_next(1),
        encode_iteration_finalize(1),
        encode_partial_mcast(cpg_ipc.PartialMcast(2, 5, 1, memoryview(b"hello"))),
    ],
    Service.CFG: [
        cfg_ipc.encode_killnode(2, b"why"),
        cfg_ipc.encode_get_node_addrs(1),
        cfg_ipc.encode_tryshutdown(0),
    ],
    Service.CMAP: [
        cmap.encode_get(b"totem.version", 16),
        cmap.encode_iter_init(b"t"),
        cmap.encode_iter_next(1),
        cmap.encode_set_current_map(1),
    ],
    Service.QUORUM: [quorum.encode_trackstart(3), quorum.encode_model_gettype(1)],
    Service.VOTEQUORUM: [quorum.encode_trackstart(3)],
    Service.STREAM: [
        stream.encode_join(b"g", rings=True),
        stream.encode_send(b"\x01\0\0\0\x01\0\0\0x"),
        stream.encode_query(1, 2, b"g"),
        stream.encode_hello(),
        stream.encode_leave(),
    ],
}


@pytest.mark.parametrize("service", REQUESTS)
@given(data=st.data())
def test_corrupted_request_does_not_raise(service: Service, data: st.DataObject) -> None:
    class SilentClient(Client):
        def on_event(self, message: bytes) -> None: ...

    SilentClient.service = service
    client = SilentClient(BUS, BUS.nodes[NodeId(1)])
    for _ in range(data.draw(st.integers(1, 4))):
        request = bytearray(data.draw(st.sampled_from(REQUESTS[service])))
        for at, byte in data.draw(
            st.lists(st.tuples(st.integers(0, 1 << 16), st.integers(0, 255)), max_size=5)
        ):
            request[at % len(request)] = byte
        if data.draw(st.booleans()):
            request = request[: data.draw(st.integers(0, len(request)))]
        client.ask(request)
    client.die()
    BUS.settle()
