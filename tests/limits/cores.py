"""How to reach the limits of flow control, links and the catalog, which need no I/O."""

from collections.abc import Callable
from math import inf

import pytest

import unisono
from tests.engine.ipc import test_connection
from tests.engine.net.links import paths
from tests.engine.services.test_readers import Node
from tests.limits.checks import Scene
from tests.store.state.test_lock_table import Table
from tests.store.state.test_requests import NAME, Client, Log
from tests.store.support.lab import Requests
from unisono import testing
from unisono._base.ids import MS
from unisono._base.limits import KIB, MIB
from unisono.contrib import _django
from unisono.engine import limits as engine
from unisono.engine.config.settings import LinkSettings
from unisono.engine.ipc_interface import Service
from unisono.engine.services.readers import Readers
from unisono.store import limits
from unisono.store.state.lock_table import TICKET_BYTES
from unisono.store.state.operations import Evict, Expire, SetQuota

STALL_NS = engine.CLIENT_STALL_MS * MS
HALF = bytes(512 * KIB - 256)
"""A value that takes just under half a MiB with its overhead."""
TICKET = 2 * KIB


# -- Unread messages -------------------------------------------------------------------------------


def with_backlogs(*sizes: int) -> Node:
    node = Node(*sizes)
    node.readers = Readers(node._find, lambda _: "worker")
    return node


def leave_messages_unread(_scene: Scene) -> None:
    limit = engine.CLIENT_OUTPUT_BYTES_SLOW
    node = with_backlogs(limit, limit + 1, 25 * limit)
    assert node.poll() == node.poll(STALL_NS - 1) == {1, 2}
    assert not node.poll(1)
    assert not node.evicted
    for service in Service.CMAP, Service.QUORUM, Service.VOTEQUORUM, Service.CFG:
        test_connection.test_output_limit_depends_on_service(service, limit)


def read_slowly(_scene: Scene) -> None:
    least = engine.CLIENT_PROGRESS_BYTES_MIN
    for size, stalls in (100 * least, False), (least, False), (least - 1, True), (0, True):
        node = with_backlogs(100 * MIB)
        node.poll()
        node.clients[0].read(size)
        node.poll(STALL_NS - 1)
        assert node.poll(1) == (set() if stalls else {0})
        assert bool(node.readers.stalled) is stalls
        assert not node.evicted


def flood_slow_reader(_scene: Scene) -> None:
    """The sender offers 100 MiB a second for a minute."""
    (client,) = (node := with_backlogs(0)).clients
    peak = 0
    for step in range(6_000):
        client.read(engine.CLIENT_PROGRESS_BYTES_MIN if step % 40 == 39 else 0)
        if not node.poll(10 * MS):
            client.output_bytes += MIB
        peak = max(peak, client.output_bytes)
    assert 0 <= peak - engine.CLIENT_OUTPUT_BYTES_PACED <= 2 * engine.CLIENT_OUTPUT_BYTES_SLOW
    assert not node.evicted


def run_low_on_memory(_scene: Scene) -> None:
    sizes = [MIB] * (engine.CLIENTS_OUTPUT_BYTES_MAX // 2 // MIB - 1) + [512 * KIB] * 2
    assert not with_backlogs(*sizes).poll()
    assert with_backlogs(*sizes, 1).poll() == set(range(len(sizes) - 2))
    test_connection.test_output_limit_depends_on_service(
        Service.CPG, engine.CLIENTS_OUTPUT_BYTES_MAX
    )


def stall_clients(_scene: Scene, size: int) -> int:
    """Return how many are kept, of 8 MiB each."""
    node = with_backlogs(*[8 * MIB] * size)
    node.poll()
    node.poll(STALL_NS)
    return size - len({each.client for each in node.evicted})


# -- Links -----------------------------------------------------------------------------------------


def is_link_up(change: dict[str, int]) -> bool:
    """Return whether a link survives a change of its path. It must be up once that is undone."""
    world = paths.LinksToPeer([LinkSettings(0, 5405, 1, pong_count=2)]).adopt()
    world.run(2)
    world.paths[0] = paths.Path(**change)  # type: ignore[arg-type]  # only its integers
    world.adopt().run(60)
    is_up = world.links.is_up(0)
    world.paths[0] = paths.Path()
    world.adopt().run(60)
    assert world.links.is_up(0)
    return is_up


def narrow_path(_scene: Scene) -> None:
    sizes = engine.PAYLOAD_BYTES_MIN, engine.PAYLOAD_BYTES_MIN - 1, 68
    assert [is_link_up({"carries": each}) for each in sizes] == [True, False, False]


def delay_path(_scene: Scene) -> None:
    timeout = LinkSettings(0, 5405, 1, pong_count=2).ping_timeout_ns
    trips = timeout - MS, timeout + MS, 100 * timeout
    assert [is_link_up({"delay_ns": each // 2}) for each in trips] == [True, False, False]


# -- The store -------------------------------------------------------------------------------------


def cache_large_values(_patch: pytest.MonkeyPatch) -> None:
    from unisono.contrib.django import _DEFAULT_OPTIONS

    with testing.Store() as store, store.connect_blocking(timeout=300) as client:
        cache = _django.Store(client, "cache", _django.Limits(None, _DEFAULT_OPTIONS["MAX_BYTES"]))
        kept = {"small": 1, "largest": bytes(48 * MIB)}
        assert cache.write(kept, inf) == []  # type: ignore[arg-type]  # both types are allowed
        for size in 48 * MIB + 1, 1_024 * MIB:
            assert cache.write({"larger": bytes(size)}, inf) == ["larger"]
        is_intact = cache.get_many([*kept, "larger"]) == kept
        assert is_intact


def end_lease(_scene: Scene, size: int) -> int:
    """Return the most locks that go in one step. Reservations must go last."""
    client, other = Client(log := Log()), Client(log)
    token = other.lock(b"other")
    client.reserve(1)
    for number in range(size):
        client.lock(b"%d" % number, number)
    catalog, steps = client.catalog, list[int]()
    while not steps or catalog.leases.ending:
        before = len(catalog.locks.tickets)
        assert before == 1 or NAME in client.row.holdings
        log.append(Expire(0, ()) if steps else Evict(client.row.id))
        steps.append(before - len(catalog.locks.tickets))
    assert sum(steps) == size
    assert catalog.locks.is_current(token)
    return max(steps)


async def reserve_under_small_quota(scene: Scene) -> None:
    await scene.client.admin.set_quota(8 * MIB)
    await scene.jobs.put(1)
    scene.kept.extend(await scene.jobs.take())


async def watch_changes(scene: Scene, size: int) -> None:
    """Read `size` changes of just under 64 KiB, once all have been made."""
    watch, value = await scene.items.watch("key"), bytes(64 * KIB - 256)
    for _ in range(size):
        await scene.items.set("key", value)
    history = scene.gateway.member.catalog.read_builtin("Dict", b"items").history
    assert history.size_bytes <= limits.WATCH_HISTORY_BYTES_MAX
    for _ in range(size):
        assert (await anext(watch)).value == value


async def outrun_watch(scene: Scene) -> None:
    await watch_changes(scene, size := limits.WATCH_HISTORY_BYTES_MAX // (64 * KIB))
    for each in size + 1, 10 * size:
        with pytest.raises(unisono.Compacted):
            await watch_changes(scene, each)


def fill_histories(_scene: Scene, size: int, quota: int = limits.QUOTA_BYTES) -> int:
    """Return how many of `size` histories of 1 MiB are kept, which must be the latest."""
    (log := Requests()).append(SetQuota(quota))
    names = [b"%d" % number for number in range(size)]
    for name in names:
        for value in HALF, HALF, b"\x01":
            assert type(log.call(("put", "key", value), name=name)[0]) is int
    states = [log.catalogs[0].read_builtin("Dict", name) for name in names]
    kept = [each.history.size_bytes > 2 * len(HALF) for each in states]
    assert kept == sorted(kept)
    return sum(kept)


def leave_results(log: Log, size: int) -> Client:
    client = Client(log)
    for _ in range(size):
        log.append(client.compose("Dict", ("put", "key", HALF), ("pop", "key")))
    return client


def leave_results_of_one_client(_scene: Scene, size: int) -> int:
    modest = leave_results(log := Log(), 1)
    kept = [*leave_results(log, size).row.outcomes]
    assert (kept[-1], len(modest.row.outcomes)) == (size, 1)
    return len(kept)


def leave_results_of_many_clients(_scene: Scene) -> None:
    """Each client has 8 MiB of them."""
    (modest := Client(log := Log())).write("Dict", ("put", "modest", b"\x01"))
    fitting, clients = limits.SESSION_RESULT_BYTES_MAX // (8 * MIB), []
    for number in range(1, 5 * fitting):
        clients.append(leave_results(log, 16))
        assert all(len(each.row.outcomes) == 16 for each in clients) or number > fitting
        assert sum(each.row.outcome_bytes for each in clients) <= limits.SESSION_RESULT_BYTES_MAX
    assert len(modest.row.outcomes) == 1


def request_lock(choose_client: Callable[[int], int], scene: Scene, number: int) -> None:
    """Add a request that takes `TICKET` bytes."""
    if not scene.kept:
        scene.kept.append(Table())
    table, name, client = scene.kept[0], b"%08d" % number, b"client%d" % choose_client(number)
    table.leases.index += 1
    table.leases.open_session(client, 1.0, client.decode())
    value = bytes(TICKET - TICKET_BYTES - len(name))
    table.execute(table.leases.sessions[client], name, "enter", (number, 1, False, value, True))
    table.effects.clear()
