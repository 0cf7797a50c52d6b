"""Clients that are slow, greedy or malicious. Time is virtual, and so is the CPU time."""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any, NamedTuple

import pytest
from msgspec import msgpack

import unisono
from tests.client.remote.simulation import Members
from unisono import ClusterError, CsError, UsageError
from unisono.replicated import Counter, Dict, Put, Replicated, command
from unisono.replicated._client.remote import wire
from unisono.replicated._client.remote.dial import dialer
from unisono.replicated._client.remote.link import Link
from unisono.replicated._levels import LEVELS
from unisono.replicated._limits import CLIENT_COMMANDS_PER_BATCH_MAX
from unisono.replicated._server.gateway import connection, limits
from unisono.replicated._server.gateway.server import Gateway
from unisono.replicated._state import object_state
from unisono.replicated._state.history import DIGEST_BYTES, Verdict
from unisono.replicated._state.operations import (
    Attach,
    Batch,
    Detach,
    ImageChunk,
    Open,
    Override,
    RequestImage,
    Vote,
    encode_operation,
)
from unisono.replicated._state.plain_values import encode
from unisono.replicated._state.program import Program, describe_program
from unisono.testing import Cluster

ADDRESS = "node1:7000"
_secrets = count(1)
_cpu = [0.0]


class Work(Replicated):
    def __init__(self) -> None:
        self.done = 0

    @command
    def burn(self, seconds: float) -> int:
        _cpu[0] += seconds
        self.done += 1
        return self.done


class Rogue:
    """Speaks the protocol by hand. The rogues of one simulated process share an identity."""

    def __init__(self) -> None:
        self.received: list[wire.FromMember] = []
        self._numbers = count(1)
        self.link: Link

    @classmethod
    async def connect(cls, *, says_hello: bool = True) -> "Rogue":
        dial, self = dialer.get(), cls()
        assert dial is not None
        self.link = Link(await dial(ADDRESS), self._on_input, lambda _: None)
        _rogues.append(self)
        if says_hello:
            secret = next(_secrets).to_bytes(wire.SECRET_BYTES)
            self.send(wire.Hello(wire.VERSION, secret, 1, 1, "", LEVELS, ""))
            await until(lambda: self.count(wire.Welcome) or not self.link.is_open)
        return self

    def send(self, *messages: wire.FromClient | bytes) -> None:
        for each in messages:
            self.link.core.queue(each if isinstance(each, bytes) else wire.encode_frame(each))
        self.link.flush()

    def submit(self, *operations: Any) -> None:
        self.send(*(wire.Submit(next(self._numbers), encode_operation(op)) for op in operations))

    def count(self, kind: type) -> int:
        return sum(isinstance(each, kind) for each in self.received)

    def _on_input(self) -> None:
        while (frame := self.link.core.decoder.next()) is not None:
            self.received.append(wire.decode_from_member(frame))


_rogues: list[Rogue] = []


async def until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.005)


def batch(name: bytes, command: str, width: int, arguments: list[Any], number: int = 1) -> Batch:
    return Batch(name, None, number, 0, 0, 0, encode([[command, width, arguments]]))


class Scene(NamedTuple):
    cluster: Cluster
    gateway: Gateway
    client: unisono.Client
    patch: pytest.MonkeyPatch


def beside_a_good_client(
    test: Callable[[Scene], Awaitable[None]],
) -> Callable[[pytest.MonkeyPatch], None]:
    """Run a test, and check that a client of another identity stayed connected throughout."""

    def run(monkeypatch: pytest.MonkeyPatch) -> None:
        cluster = Cluster(1)
        members = Members(cluster, {"work": Work})

        async def open_client(_process: object) -> unisono.Client:
            await (client := unisono.client(ADDRESS)).open()
            await client.replicated("canary", Counter)
            return client

        async def main() -> None:
            members.start()
            await members.wait_until_synced()
            gateway = members.gateways[1]
            gateway.cpu_time = lambda: _cpu[0]
            client = await cluster.spawn(1, open_client).wait()
            (good,) = gateway.connections
            try:
                await test(Scene(cluster, gateway, client, monkeypatch))
                assert await (await client.replicated("after", Counter)).add() == 1
                assert good in gateway.connections
            finally:
                await client.close()
                while _rogues:
                    _rogues.pop().link.close("")

        cluster.run(main(), hours=0.1)

    run.__name__, run.__doc__ = test.__name__, test.__doc__
    return run


async def time_of(call: Awaitable[object]) -> float:
    started_at = (now := asyncio.get_running_loop().time)()
    await call
    return now() - started_at


@beside_a_good_client
async def test_invalid_messages_end_the_connection(scene: Scene) -> None:
    someone = bytes(20)
    cases: list[Callable[[Rogue], None]] = [
        lambda rogue: rogue.send(b"\xff" * 8),
        lambda rogue: rogue.send(b"\x03\0\0\0abc"),
        lambda rogue: rogue.send(wire.Subscribe(b"x" * 2_000)),
        lambda rogue: rogue.send(wire.Hello(wire.VERSION, bytes(32), 1, 1, "", LEVELS, "")),
        lambda rogue: rogue.submit(Attach(someone, 9, 1)),
        lambda rogue: rogue.submit(Detach(someone, 1, is_final=True)),
        lambda rogue: rogue.submit(Open(b"x" * 2_000, describe_program(Work), False, ())),
        lambda rogue: rogue.submit(Open(b"x", describe_program(Work), True, ())),
        lambda rogue: rogue.submit(Open(b"x", bytes(100_000), False, ())),
    ]
    for misbehave in cases:
        misbehave(rogue := await Rogue.connect())
        await asyncio.sleep(0.1)
        assert isinstance(refusal := rogue.received[-1], wire.Refusal)
        assert (refusal.code, rogue.link.is_open) == (CsError.MESSAGE_ERROR, False)
    assert scene.gateway.member.count_clients()["malformed_messages"] == len(cases)


@beside_a_good_client
async def test_silent_clients_are_disconnected(scene: Scene) -> None:
    mute, idle = await Rogue.connect(says_hello=False), await Rogue.connect()
    await asyncio.sleep(limits.HELLO_SECONDS_MAX + 2)
    assert (mute.link.is_open, idle.link.is_open) == (False, True)
    await asyncio.sleep(limits.SILENCE_SECONDS_MAX)
    assert scene.gateway.counters["silent_clients"] == 2


@pytest.mark.parametrize("limit", ["BACKLOG_BYTES_MAX", "BUFFER_BYTES_MAX"])
def test_client_that_does_not_read_is_dropped(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    @beside_a_good_client
    async def run(scene: Scene) -> None:
        files, rogue = await scene.client.replicated("files", Dict), await Rogue.connect()
        rogue.send(wire.Subscribe(b"files"))
        rogue.link.set_reading(is_reading=False)
        for _round in range(8):
            assert await time_of(files.set("a", bytes(100_000))) < 0.1
        await asyncio.sleep(1)
        assert (len(scene.gateway.connections), scene.gateway.counters["slow_clients"]) == (1, 1)

    monkeypatch.setattr(limits, limit, 400_000)
    run(monkeypatch)


@beside_a_good_client
async def test_slow_reader_gets_everything_and_delays_nobody(scene: Scene) -> None:
    files, slow = await scene.client.replicated("files", Dict), await Rogue.connect()
    slow.send(wire.Subscribe(b"files"))
    slow.link.set_reading(is_reading=False)
    for _round in range(10):
        assert await time_of(files.set("a", bytes(100_000))) < 0.1
    while slow.count(wire.Applied) < 10:  # this takes longer than a client may be silent
        await asyncio.sleep(3)
        slow.link._read()
    assert len(scene.gateway.connections) == 2


@pytest.mark.long
@beside_a_good_client
async def test_unread_pings_take_no_memory(scene: Scene) -> None:
    rogue = await Rogue.connect()
    rogue.link.set_reading(is_reading=False)
    rogue.send(wire.encode_frame(wire.Ping()) * 12_000)
    await asyncio.sleep(0.3)
    assert 0 < sum(each.own_bytes + each.stalled_bytes for each in scene.gateway.connections) < 100


@pytest.mark.parametrize(("rogues", "share"), [(1, "CONNECTION_SHARE"), (8, "IDENTITY_SHARE")])
def test_costly_commands_get_a_share_of_the_loop(
    rogues: int, share: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    @beside_a_good_client
    async def run(scene: Scene) -> None:
        visits, before = await scene.client.replicated("visits", Counter), _cpu[0]
        for rogue in [await Rogue.connect() for _ in range(rogues)]:
            rogue.submit(*(batch(b"work", "burn", 1, [0.05], number) for number in range(200)))
        for _round in range(20):
            await asyncio.sleep(1)
            assert await time_of(visits.add()) < 0.1
        rate, burst = getattr(limits, share)
        in_flight = rogues * limits.REQUESTS_IN_FLIGHT_MAX * 0.05
        assert 0.9 * 20 * rate < _cpu[0] - before < 1.1 * 20 * rate + burst + in_flight
        assert scene.gateway.counters["throttled_requests"]

    run(monkeypatch)


@beside_a_good_client
async def test_oversized_batch_is_not_executed(scene: Scene) -> None:
    work, rogue = await scene.client.replicated("work", Work), await Rogue.connect()
    sizes = CLIENT_COMMANDS_PER_BATCH_MAX + 1, CLIENT_COMMANDS_PER_BATCH_MAX
    rogue.submit(*(batch(b"work", "burn", 1, [0] * size) for size in sizes))
    await until(lambda: rogue.count(wire.Ack) == 2)
    assert (await work.latest()).done == CLIENT_COMMANDS_PER_BATCH_MAX


@beside_a_good_client
async def test_batch_with_too_many_items_does_not_reach_the_log(scene: Scene) -> None:
    work, rogue = await scene.client.replicated("work", Work), await Rogue.connect()
    for argument in ([0] * 70_000, [[0] * 100] * 700, [[]] * 40_000):
        with pytest.raises(unisono.ClusterError, match="too many items"):
            await work.burn(argument)
    await work.burn(0)
    rogue.submit(batch(b"work", "burn", 1, [[[0] * 100] * 700]))
    await until(lambda: not rogue.link.is_open)
    assert not rogue.count(wire.Ack)


@beside_a_good_client
async def test_largest_dict_commands_fit_into_a_batch(scene: Scene) -> None:
    keys = await scene.client.replicated("keys", Dict)
    await keys.update({str(number): number for number in range(10_000)})
    await keys.transaction(put={str(number): Put(0, ttl=1_000 + number) for number in range(2_000)})
    assert (len(keys), keys["1999"]) == (10_000, 0)


@beside_a_good_client
async def test_one_identity_cannot_take_all_connections(scene: Scene) -> None:
    scene.gateway.connections_max = 6
    rogues = [await Rogue.connect() for _ in range(8)]
    assert [each.link.is_open for each in rogues] == [True] * 5 + [False] * 3
    assert (await scene.cluster.spawn(1, lambda _: Rogue.connect()).wait()).count(wire.Welcome)
    assert [each.link.is_open for each in rogues[3:5]] == [True, False]


@beside_a_good_client
async def test_one_identity_cannot_fill_the_session_table(scene: Scene) -> None:
    scene.patch.setattr(connection, "REMOTE_SESSIONS_MAX", 12)
    scene.patch.setattr(limits, "SESSIONS_GUARANTEED", 3)
    for _ in range(20):
        (await Rogue.connect()).link.close("")
    assert scene.gateway.member.catalog.remote_clients.attached == 7
    await asyncio.sleep(11)
    assert (await Rogue.connect()).count(wire.Welcome)


@beside_a_good_client
async def test_client_cannot_disrupt_a_hosted_class(scene: Scene) -> None:
    """It forges verdicts, an image and a fork, and claims that the class has no commands."""
    work, rogue = await scene.client.replicated("work", Work), await Rogue.connect()
    target = scene.gateway.member.catalog.objects[b"work"]
    rogue.submit(Open(b"work", describe_program(type("Work", (Replicated,), {})), False, ()))
    for expected in range(1, 6):
        assert await work.burn(0) == expected
        state = target.state
        rogue.submit(
            Vote(b"work", state.verified, b"evil" * (state.position - state.verified), True),
            ImageChunk(b"work", state.position, 0, b"\x04\0\0\0evil"),
            ImageChunk(b"work", state.position, 1, b""),
            Override(b"work"),
        )
        await asyncio.sleep(0.01)
    assert (await work.latest()).done == scene.gateway.member.catalog.export("work")["done"] == 5
    assert target.observer is not None
    assert rogue.link.is_open


@beside_a_good_client
async def test_client_cannot_shorten_the_ballots_of_members(scene: Scene) -> None:
    work, rogue = await scene.client.replicated("work", Work), await Rogue.connect()
    target = scene.gateway.member.catalog.objects[b"work"]
    rogue.submit(Open(b"work", describe_program(Work), False, ()))
    await work.latest()
    while target.state.position < target.state.verified + 3:
        await work.burn(0)
    rogue.submit(Vote(b"work", start := target.state.verified, b"evil", False))
    await until(lambda: target.state.verified > start)
    assert target.history is not None
    assert type(verdict := target.history.steps[-1]) is Verdict
    assert len(verdict.digests) == 3 * DIGEST_BYTES


@pytest.mark.parametrize("stays", [False, True])
def test_clients_cannot_grow_a_class_without_bound(
    stays: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    @beside_a_good_client
    async def run(scene: Scene) -> None:
        state, rogue = scene.gateway.member.catalog.objects[b"work"].state, await Rogue.connect()
        for number in range(12):
            names = ["a" * 500, "b" * number] if stays else [f"{number:500}"]
            program = msgpack.encode(Program("Work", None, False, dict.fromkeys(names, ())))
            (await Rogue.connect() if stays else rogue).submit(Open(b"work", program, False, ()))
        await asyncio.sleep(0.5)
        assert 1_000 < state.program_bytes < 3_000
        assert await (await scene.client.replicated("work", Work)).burn(0) == 1
        other = type("Work", (Work,), {"c" * 500: command(lambda _self: None)})
        async with unisono.client(ADDRESS) as client:
            with pytest.raises(UsageError, match="too many different releases"):
                await client.replicated("work", other)

    monkeypatch.setattr(object_state, "RELEASES_BYTES_MAX", 2_000)
    run(monkeypatch)


@beside_a_good_client
async def test_requests_for_images_are_charged(scene: Scene) -> None:
    size = scene.gateway.member.catalog.objects[b"work"].charged_bytes
    scene.patch.setattr(limits, "IMAGE_SECONDS_PER_BYTE", 0.1 / size)
    (rogue := await Rogue.connect()).submit(*[RequestImage(b"work", -1)] * 40)
    await asyncio.sleep(4)
    assert 0 < rogue.count(wire.Ack) <= 4 * limits.CONNECTION_SHARE.rate / 0.1 + 8


@beside_a_good_client
async def test_unfinished_snapshots_are_bounded_per_identity(scene: Scene) -> None:
    scene.patch.setattr(limits, "LARGE_OBJECT_BYTES", 500_000)
    scene.patch.setattr(limits, "LARGE_SNAPSHOTS_MAX", 2)
    files = await scene.client.replicated("files", Dict)
    await files.update({str(number): bytes(40_000) for number in range(20)})
    machine = scene.gateway.member.catalog.objects[b"files"].machine
    assert machine is not None
    images = machine.object._link.journal.images
    rogues = [await Rogue.connect() for _ in range(6)]
    for rogue in rogues:
        rogue.send(wire.Subscribe(b"files"))
        rogue.link.set_reading(is_reading=False)
        await asyncio.sleep(0.05)
    assert max(map(len, images.values())) == 2

    async def load(_process: object) -> int:
        async with unisono.client(ADDRESS) as client:
            return len(await client.replicated("files", Dict))

    assert await scene.cluster.spawn(1, load).wait() == 20
    for rogue in rogues[:3]:  # two of them have a turn, and one is waiting for it
        rogue.link.close("")
    for rogue in rogues[3:]:
        rogue.link.set_reading(is_reading=True)
    await until(lambda: all(wire.SnapshotChunk(b"files", b"") in x.received for x in rogues[3:]))


@beside_a_good_client
async def test_client_keeps_its_place_in_the_queue_for_snapshots(scene: Scene) -> None:
    scene.patch.setattr(limits, "LARGE_OBJECT_BYTES", 0)
    async with unisono.client(ADDRESS, "node1:7001") as client:
        visits = await client.replicated("visits", Counter)
        *_, first = scene.gateway.connections
        first.identity.large_snapshots.set_held(is_held=True)
        first._link.set_reading(is_reading=False)
        added = visits.add()
        await asyncio.sleep(0.1)
        first.close("")
        await asyncio.sleep(1)
        *_, second = scene.gateway.connections
        await asyncio.sleep(25)
        assert second in scene.gateway.connections
        second.identity.large_snapshots.set_held(is_held=False)
        assert await added == 1


@beside_a_good_client
async def test_shared_backlog_counts_for_each_follower(scene: Scene) -> None:
    """The frames are shared, but each connection has its own list of them."""
    scene.patch.setattr(limits, "BUFFER_BYTES_MAX", 1_000_000)
    for rogue in [await Rogue.connect() for _ in range(20)]:
        rogue.link.set_reading(is_reading=False)
    for each in [*scene.gateway.connections][1:]:
        each._link.core.queue(b"\0")  # as if the socket were full
        for _ in range(10_000):
            each.send(b"")
    await asyncio.sleep(1)
    assert 0 < scene.gateway.counters["slow_clients"] < 20


@beside_a_good_client
async def test_refused_request_is_not_resent_forever(scene: Scene) -> None:
    scene.patch.setattr(limits, "PROGRAM_BYTES_MAX", 10)
    async with unisono.client(ADDRESS) as client:
        with pytest.raises(ClusterError, match="class too large"):
            await client.replicated("large", Work)
    scene.patch.undo()
