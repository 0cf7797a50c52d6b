"""Random sequences of well-formed requests and ring changes must leave all nodes consistent.

Malformed requests are covered by test_malformed.py.
"""

from collections.abc import Callable
from random import Random

import pytest

from tests.engine.services.bus import Bus, Client, Node, cluster
from tests.engine.wire.extra_codecs import (
    encode_adjust_int,
    encode_cpg_finalize,
    encode_device_update,
    encode_iteration_finalize,
    encode_master_wins,
    encode_partial_mcast,
    encode_poll,
    encode_quorum_trackstop,
    encode_reply_to_shutdown,
    encode_votequorum_trackstart,
)
from tests.support.cases import examples, fuzzed
from unisono._base.ids import SECOND, NodeId
from unisono.engine.config.settings import QuorumSettings
from unisono.engine.ipc_interface import Service
from unisono.engine.services.cpg import Cpg
from unisono.engine.services.stream import Stream
from unisono.engine.wire import stream_protocol as stream
from unisono.engine.wire.ipc import cfg, cmap, cpg, quorum, votequorum
from unisono.engine.wire.ipc.qb import encode_request
from unisono.engine.wire.stream_protocol import encode_batch

RUNS = examples(25)
STEPS = 250
OPTIONS = (
    None,
    QuorumSettings(),
    QuorumSettings(votequorum=True, wait_for_all=True),
    QuorumSettings(votequorum=True, device_model="net", device_votes=1),
)
NAMES = (b"g", b"g", b"h", b"", b"x" * 128)
KEYS = (
    b"", b"site.name", b"totem.token", b"quorum.expected_votes", b"uidgid.uid.5", b"runtime.x",
    b"nodelist.node.0.nodeid", b"quorum.cancel_wait_for_all", b"cfg.shutdown_timeout",
    b"stats.clear.all", b"runtime.force_gather", b"runtime.votequorum.this_node_id",
)  # fmt: skip
RINGS = ([[1, 2, 3]], [[1], [2, 3]], [[1, 2], [3]], [[1], [2], [3]])


class SilentClient(Client):
    """A client of any service that discards its events."""

    def __init__(self, bus: Bus, node: Node, service: Service, random: Random) -> None:
        self.service = service
        self.uid = random.choice((0, 1000))
        super().__init__(bus, node, random.choice((None, 500, 501)))

    def on_event(self, message: bytes) -> None:
        assert message


def ask_cpg(random: Random, client: SilentClient) -> list[bytes]:
    name, handle = random.choice(NAMES), random.randrange(3)
    part = cpg.PartialMcast(2, 10, random.randint(1, 3), memoryview(bytes(random.randrange(11))))
    return [
        *[cpg.encode_join(name, client.pid, random.randrange(2))] * 3,
        cpg.encode_leave(name, client.pid),
        *[cpg.encode_mcast(bytes(random.randrange(50)), random.randrange(4))] * 3,
        encode_partial_mcast(part),
        cpg.encode_membership_get(name),
        cpg.encode_iteration_initialize(random.randint(1, 3), name),
        cpg.encode_iteration_next(handle),
        encode_iteration_finalize(handle),
        encode_cpg_finalize(),
    ]


def ask_stream(random: Random, _client: SilentClient) -> list[bytes]:
    name, some = random.choice(NAMES), [b"x"] * random.randrange(4)
    return [
        *[stream.encode_hello()] * 2,
        *[stream.encode_join(name, rings=random.random() < 0.5)] * 2,
        stream.encode_leave(),
        *[stream.encode_send(encode_batch(some), safe=random.random() < 0.3)] * 3,
        stream.encode_query(1, random.randint(1, 4), name),
    ]


def ask_cmap(random: Random, _client: SilentClient) -> list[bytes]:
    key, handle = random.choice(KEYS), random.randrange(3)
    value = random.randbytes(random.choice((0, 1, 2, 4, 8, 9)))
    return [
        cmap.encode_set(key, random.randrange(14), value),
        cmap.encode_delete(key),
        cmap.encode_get(key, random.choice((0, 1, 100))),
        encode_adjust_int(key, random.choice((1, -1, 1 - 2**31))),
        cmap.encode_iter_init(key[:3]),
        cmap.encode_iter_next(handle),
        cmap.encode_iter_finalize(handle),
        cmap.encode_track_add(key, random.randrange(17), 5),
        cmap.encode_track_delete(handle),
        cmap.encode_set_current_map(handle),
    ]


def ask_quorum(random: Random, _client: SilentClient) -> list[bytes]:
    return [
        quorum.encode_getquorate(),
        quorum.encode_trackstart(random.randrange(8)),
        encode_quorum_trackstop(),
        quorum.encode_model_gettype(random.randrange(3)),
    ]


def ask_votequorum(random: Random, client: SilentClient) -> list[bytes]:
    name, other = random.choice((b"A", b"B")), random.choice((b"A", b"B"))
    votes, kinds = random.choice((0, 1, 3, 2**32 - 1)), votequorum.Request
    assert client.node.ring is not None
    poll = votequorum.Poll(name, random.random() < 0.5, client.node.ring)
    return [
        votequorum.encode_getinfo(random.randrange(5)),
        votequorum.encode_setexpected(votes),
        votequorum.encode_setvotes(votes, random.randrange(5)),
        encode_votequorum_trackstart(7, random.randrange(8)),
        votequorum.encode_device_name(kinds.QDEVICE_REGISTER, name),
        votequorum.encode_device_name(kinds.QDEVICE_UNREGISTER, name),
        encode_device_update(name, other),
        encode_poll(poll),
        encode_master_wins(name, allow=random.random() < 0.5),
    ]


def ask_cfg(random: Random, _client: SilentClient) -> list[bytes]:
    return [
        *[encode_request(random.randrange(13), bytes(random.choice((0, 8, 272))))] * 3,
        cfg.encode_tryshutdown(random.randrange(3)),
        encode_reply_to_shutdown(random.randrange(2)),
        cfg.encode_trackstart(),
    ]


ASK: dict[Service, Callable[[Random, SilentClient], list[bytes]]] = {
    Service.CPG: ask_cpg,
    Service.STREAM: ask_stream,
    Service.CMAP: ask_cmap,
    Service.QUORUM: ask_quorum,
    Service.VOTEQUORUM: ask_votequorum,
    Service.CFG: ask_cfg,
}
SERVICES = [*ASK, *[Service.CPG, Service.STREAM] * 3]


def step(random: Random, bus: Bus, clients: list[SilentClient]) -> None:
    """Perform one random action."""
    what = random.random()
    if what < 0.12 or not clients:
        node = bus.nodes[NodeId(random.randint(1, 3))]
        clients.append(SilentClient(bus, node, random.choice(SERVICES), random))
    elif what < 0.78:
        client = random.choice(clients)
        if client.is_dropped or what < 0.18:
            clients.remove(client)
            client.die()
        elif client.service not in (Service.CPG, Service.STREAM) or client.node.engine.accepting:
            client.ask(random.choice(ASK[client.service](random, client)))
    elif what < 0.97:
        bus.steps(random.randrange(6))
    else:
        bus.form(*random.choice(RINGS), tail=random.randrange(3))


@pytest.mark.parametrize("corosync_ids", [(), (3,)])
def test_random_requests_leave_nodes_consistent(
    corosync_ids: tuple[int, ...],
) -> None:
    for seed in fuzzed(range(RUNS)):
        random = Random(seed)
        bus, clients = (
            cluster(3, corosync_ids=corosync_ids, quorum=random.choice(OPTIONS)),
            list[SilentClient](),
        )
        for _ in range(STEPS):
            step(random, bus, clients)
        bus.form([1, 2, 3])
        bus.settle()
        bus.wait(60 * SECOND)  # long enough for a quorum device to time out
        bus.settle()
        here, notifications = set(), []
        for number, node in bus.nodes.items():
            found = node.engine._context.find(Cpg)
            here |= {(name, number, pid) for name, pid in found._local_members}
            notifications.append({(name, *who[:2]) for name, who in found.groups.processes()})
            assert not node.engine._context.find(Stream).in_flight, seed
        assert notifications == [here] * 3, seed
