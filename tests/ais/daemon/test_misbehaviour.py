"""Tests that a malformed, slow or greedy client affects only itself."""

import os
import socket
from random import Random

import pytest

from tests.ais.daemon.serving import Services, request_frame
from tests.ais.services.samples import mutated, sample
from unisono import ais
from unisono._base.errors import CsError
from unisono._base.levels import Levels
from unisono._base.limits import MIB
from unisono._base.version import VERSION
from unisono.ais.daemon import client_connection
from unisono.ais.limits import AIS_ROOT_QUOTA_FACTOR, AIS_UNREAD_BYTES_SLOW
from unisono.ais.services import delivery_queue
from unisono.ais.wire.ckpt import (
    CheckpointAttributes,
    OpenCheckpoint,
    Overwrite,
    Range,
    Read,
    SectionsChanged,
)
from unisono.ais.wire.evt import Filter, FilterKind, OpenChannel, Publish, Subscribe
from unisono.ais.wire.messages import MESSAGES, encode_message
from unisono.ais.wire.msg import (
    CreateGroup,
    Get,
    GroupPolicy,
    GroupTrack,
    OpenQueue,
    QueueFlag,
    TrackGroup,
)
from unisono.ais.wire.objects import Close, Done, GetLimits, Kind, Limits, Unlink
from unisono.ais.wire.stream import HEADER, FrameKind, Hello, decode_body, encode_frame
from unisono.ais.wire.versions import CLIENT_LEVELS

LARGE = CheckpointAttributes(1, 400_000, 0, 1, 400_000, 0)
HELLO = encode_frame(FrameKind.HELLO, Hello())


@pytest.mark.long
@pytest.mark.parametrize("count", [3, pytest.param(1_600, marks=pytest.mark.slow)])
async def test_at_50_every_random_request_gets_a_response(services: Services, count: int) -> None:
    """An admitted client sends every record type, with random mutations."""
    await services.start(1)
    random = Random(count)
    for kind in MESSAGES.values():
        for start in range(0, count, 100):
            client = await services.connect(1)
            for _ in range(min(100, count - start)):
                await client.begin_raw(mutated(encode_message(sample(kind, random)), random))
            await client.ask(OpenCheckpoint(b"", 0))
            assert len(client.responses) == client.sequence - 1
            assert not client.goodbye
            client.close()
    other = await services.connect(1)
    assert await other.ask(Read(1, ())) == CsError.BAD_HANDLE
    await services.agree()


MALFORMED = [
    b"\0" * 100,
    b"GET / HTTP/1.0\r\n\r\n",
    request_frame(b"x", 1),
    HELLO + HELLO,
    HELLO + request_frame(b"x", 2),
    HELLO + encode_frame(FrameKind.CONFIRMED, sequence=9),
    HELLO + HEADER.pack(1 << 31, FrameKind.REQUEST, bytes(3), 1),
]


async def test_protocol_error_disconnects_only_the_offender(services: Services) -> None:
    await services.start(1)
    good = await services.connect(1)
    for data in MALFORMED:
        bad = await services.connect(1, data)
        await bad.until_end()
        assert bad.goodbye, data
        assert bad.goodbye.reason
        assert await good.ask(Read(1, ())) == CsError.BAD_HANDLE


async def test_client_level_is_negotiated_or_refused(services: Services) -> None:
    await services.start(1)
    high = CLIENT_LEVELS.high
    newer = await services.connect(1, encode_frame(FrameKind.HELLO, Hello(Levels(high, high + 1))))
    await newer.until(lambda: newer.frames)
    assert decode_body(newer.frames[0]).version == high
    client = await services.connect(1, encode_frame(FrameKind.HELLO, Hello(Levels(98, 99), b"9.0")))
    await client.until_end()
    assert client.goodbye and client.goodbye.code == CsError.VERSION
    assert b"(release 9.0) uses" in client.goodbye.reason
    assert f"(release {VERSION}) supports level {CLIENT_LEVELS}".encode() in client.goodbye.reason


async def test_at_43_silent_clients_time_out(
    services: Services, monkeypatch: pytest.MonkeyPatch
) -> None:
    await services.start(1)
    good = await services.connect(1)
    await good.until(lambda: good.frames)
    monkeypatch.setattr(client_connection, "HANDSHAKE_SECONDS_MAX", 0.01)
    silent = [await services.connect(1, HELLO[:count]) for count in range(10)]
    assert await good.ask(Read(1, ())) == CsError.BAD_HANDLE
    for client in silent:
        await client.until_end()
    assert await good.ask(Read(1, ())) == CsError.BAD_HANDLE


async def test_slow_reader_has_its_requests_held_back(
    services: Services,
) -> None:
    await services.start(1)
    greedy, good = await services.connect(1), await services.connect(1)
    greedy.stream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    handle = (await greedy.ask(OpenCheckpoint(b"x", 7, LARGE))).handle
    assert await greedy.ask(Overwrite(handle, b"", bytes(400_000))) == Done()
    numbers = [await greedy.begin(Read(handle, (Range(b""),))) for _ in range(12)]
    for _ in range(20):
        assert await good.ask(Read(1, ())) == CsError.BAD_HANDLE
    (most,) = {max(client.unread_bytes for client in services.services[1]._clients.values())}
    assert AIS_UNREAD_BYTES_SLOW < most < 2 * AIS_UNREAD_BYTES_SLOW
    await greedy.until(lambda: len(greedy.responses) == len(numbers))
    assert {response.code for response in greedy.responses.values()} == {CsError.OK}


async def test_flood_of_notifications_does_not_disconnect_a_slow_client(
    services: Services, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_connection, "AIS_UNREAD_BYTES_MAX", 2 * AIS_UNREAD_BYTES_SLOW)
    await services.start(1)
    client = await services.connect(1)
    await client.ask(GetLimits())
    (connection,) = services.services[1]._clients.values()
    for _ in range(40):
        connection.notify(SectionsChanged(1, (bytes(100_000),)))
    assert connection.is_open
    await client.until(lambda: SectionsChanged(1, ()) in client.notifications)


@pytest.mark.long
async def test_at_17_slow_subscribers_use_bounded_memory(
    services: Services, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The bound applies per user, regardless of the number of connections."""
    monkeypatch.setattr(delivery_queue, "AIS_EVENT_BYTES_WAITING_MAX", MIB // 2)
    monkeypatch.setattr(client_connection, "AIS_UNREAD_BYTES_PER_USER_MAX", 4 * MIB)
    await services.start(1)
    everything = (Filter(FilterKind.PASS_ALL),)
    for number in range(2):
        sender, silent = await services.connect(1), await services.connect(1)
        handle = (await sender.ask(OpenChannel(b"%d" % number, 7))).handle
        await silent.ask(
            Subscribe((await silent.ask(OpenChannel(b"%d" % number, 2))).handle, 1, everything)
        )
        for _ in range(20):
            assert (await sender.ask(Publish(handle, (b"p",), bytes(64_000)))).event
        (backlog,) = services.services[1]._backlogs.values()
        assert backlog.event_bytes < MIB // 2 + 100_000
        assert backlog.output_bytes < 5 * MIB
    assert backlog.event_bytes > MIB // 4
    for client in services.clients:
        client.close()
    await services.until(lambda: not services.services[1].status()["ais"]["programs"])
    assert (backlog.event_bytes, backlog.output_bytes) == (0, 0)


async def test_at_44_flooding_client_does_not_starve_others(
    services: Services,
) -> None:
    await services.start(1)
    greedy, good = await services.connect(1), await services.connect(1)
    handles = [
        (await item.ask(OpenCheckpoint(name, 7, LARGE))).handle
        for item, name in ((greedy, b"x"), (good, b"y"))
    ]
    for _ in range(10):
        await greedy.begin(Overwrite(handles[0], b"", bytes(100_000)))
    assert await good.ask(Overwrite(handles[1], b"", b"data")) == Done()
    await greedy.until(lambda: len(greedy.responses) == 10)


async def test_at_43_connection_quota_is_enforced(
    services: Services,
) -> None:
    await services.start(1, sections="quota {\n connections_per_user: 2\n}")
    most = 2 * (AIS_ROOT_QUOTA_FACTOR if os.geteuid() == 0 else 1)
    clients = [await services.connect(1) for _ in range(most)]
    assert await clients[-1].ask(Read(1, ())) == CsError.BAD_HANDLE
    last = await services.connect(1)
    await last.until_end()
    assert last.goodbye
    assert last.goodbye.code == CsError.NO_RESOURCES
    clients[0].close()
    await clients[-1].ask(Read(1, ()))
    assert await (await services.connect(1)).ask(Read(1, ())) == CsError.BAD_HANDLE


async def test_aborted_waits_do_not_count_as_invalid_handles(
    services: Services, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_connection, "AIS_INVALID_HANDLES_MAX", 1)
    await services.start(1)
    client = await services.connect(1)
    for _ in range(3):
        queue = (await client.ask(OpenQueue(b"q", QueueFlag.CREATE, ais.QUEUE))).handle
        waiting = await client.begin(Get(queue))
        assert await client.ask(Close(queue)) == Done()
        assert client.responses.pop(waiting).code == CsError.BAD_HANDLE
    await client.ask(CreateGroup(b"g", GroupPolicy.ROUND_ROBIN))
    group = (await client.ask(TrackGroup(b"g", GroupTrack.CHANGES))).handle
    await client.ask(Unlink(Kind.GROUP, b"g"))
    for _ in range(3):
        assert await client.ask(Close(group)) == CsError.BAD_HANDLE
    assert isinstance(await client.ask(GetLimits()), Limits)
