"""Tests for the AIS daemon on a single node."""

import os
import threading

import pytest

from tests.ais.daemon.serving import Services, Users
from unisono._base.errors import CsError
from unisono.ais.daemon import client_connection
from unisono.ais.limits import AIS_REQUEST_BYTES_MAX
from unisono.ais.wire.ckpt import (
    CheckpointAttributes,
    CreateSection,
    OpenCheckpoint,
    Overwrite,
    Part,
    Range,
    Read,
    Write,
)
from unisono.ais.wire.clm import ClusterNode, GetNode
from unisono.ais.wire.messages import encode_message
from unisono.ais.wire.objects import Done, Entry, GetLimits, Limits
from unisono.ais.wire.stream import FrameKind, encode_frame

ONE_SECTION = CheckpointAttributes(1, 1000, 0, 1, 1000, 0)


async def test_client_reads_its_own_write(services: Services) -> None:
    await services.start(1)
    client = await services.connect(1)
    opened = await client.ask(OpenCheckpoint(b"x", 7, ONE_SECTION))
    assert await client.ask(Overwrite(opened.handle, b"", b"data")) == Done()
    assert (await client.ask(Read(opened.handle, (Range(b""),)))).data == (b"data",)
    assert await client.ask(Read(1, (Range(b""),))) == CsError.BAD_HANDLE
    while (node := await client.ask(GetNode())) == CsError.TRY_AGAIN:
        pass  # the node lookup has not finished yet
    assert isinstance(node, ClusterNode)
    assert (node.node, node.is_member) == (1, True)
    assert services.audit("op=create", "res=allow", "obj=x")


async def test_requests_are_answered_across_turns(
    services: Services, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_connection, "TURN_SECONDS", -1)
    await services.start(1)
    client = await services.connect(1)
    handle = (await client.ask(OpenCheckpoint(b"x", 7, ONE_SECTION))).handle
    requests = [Overwrite(handle, b"", b"data"), Read(handle, (Range(b""),)), GetNode(7)] * 20
    first = client.sequence + 1
    frames = (
        encode_frame(FrameKind.REQUEST, request, at) for at, request in enumerate(requests, first)
    )
    await client.send(b"".join(frames))
    client.sequence += len(requests)
    assert (await client.ask(Read(handle, (Range(b""),)))).data == (b"data",)
    assert len(client.responses) == len(requests)


async def test_request_size_limit_is_exact(
    services: Services,
) -> None:
    await services.start(1)
    client = await services.connect(1)
    two = CheckpointAttributes(1, 2**20, 0, 2, 2**19, 1)
    handle = (await client.ask(OpenCheckpoint(b"x", 7, two))).handle
    for name in (b"a", b"b"):
        await client.ask(CreateSection(handle, name))
    data = bytes(2**16)  # large enough for the widest length field
    overhead = len(encode_message(Write(handle, (Part(b"a", 0, data),) * 2))) - 2 * len(data)
    space = AIS_REQUEST_BYTES_MAX - overhead
    for more, result in ((0, Done(2)), (1, CsError.TOO_BIG)):
        parts = Part(b"a", 0, bytes(space // 2)), Part(b"b", 0, bytes(space - space // 2 + more))
        assert await client.ask(Write(handle, parts)) == result


async def test_reload_disconnects_only_clients_no_longer_admitted(
    services: Services,
) -> None:
    me = os.geteuid()
    users = {1: {"me": me, "other": me + 1, "root": 0}}
    await services.start(1, keys="admit: uid=me", sections="node {\n users: names\n}", users=users)
    service = services.services[1]
    client = await services.connect(1)
    await client.ask(GetLimits())
    settings = service._settings
    service.configure(settings)
    assert isinstance(await client.ask(GetLimits()), Limits)
    everybody_else = (Entry(0, uid=me, denies=True), Entry(0, everybody=True))
    service.configure(settings._replace(admitted=everybody_else))
    await client.until_end()
    assert client.goodbye
    assert client.goodbye.code == CsError.ACCESS


async def test_client_excluded_during_name_lookup_is_rejected(
    services: Services, monkeypatch: pytest.MonkeyPatch
) -> None:
    me, is_found = os.geteuid(), threading.Event()
    users = Users({"me": me})
    monkeypatch.setattr(users, "name", lambda _: "me" if is_found.wait(60) else "")
    services.prepare(1, "admit: uid=me", "node {\n users: names\n}", users)
    await services.until(lambda: services.services[1].status()["ais"]["serves"])
    service = services.services[1]
    client = await services.connect(1)
    await services.until(lambda: service._names._tasks)
    service.configure(service._settings._replace(admitted=(Entry(0, uid=me, denies=True),)))
    is_found.set()
    await client.until_end()
    assert client.goodbye
    assert client.goodbye.code == CsError.ACCESS
