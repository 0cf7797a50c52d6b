"""Tests that an exception in one connection of unisono-aisd ends only that connection."""

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from tests.ais.daemon.conftest import services_on
from tests.ais.daemon.serving import Services, request_frame
from unisono._os.peer_guard import PEER_KEY
from unisono.ais.daemon import admission, client_connection, main, service
from unisono.ais.daemon.client_connection import ClientConnection
from unisono.ais.daemon.facilities import Names
from unisono.ais.daemon.service import AisService
from unisono.ais.services.state import State
from unisono.ais.wire.evt import Filter, FilterKind, OpenChannel, Publish, Subscribe
from unisono.ais.wire.messages import encode_message
from unisono.ais.wire.objects import GetLimits, Limits
from unisono.ais.wire.stream import FrameKind, Hello, encode_frame
from unisono.replication.driver import ReplicaDriver

HELLO = encode_frame(FrameKind.HELLO, Hello())
QUERY = request_frame(encode_message(GetLimits()), 1)


@pytest.fixture
async def services(tmp_path: Path) -> AsyncIterator[Services]:
    async with services_on(tmp_path, 1) as created:
        await created.start(1, sections="node {\n users: names\n}", users={1: {"me": os.geteuid()}})
        yield created


@pytest.fixture
async def errors(monkeypatch: pytest.MonkeyPatch) -> list[dict[str, Any]]:
    """The calls of the event loop's exception handler."""
    found: list[dict[str, Any]] = []
    monkeypatch.setattr(asyncio.get_running_loop(), "call_exception_handler", found.append)
    return found


def fail(*_: object) -> None:
    raise KeyError("injected")


def check_report(errors: list[dict[str, Any]]) -> None:
    (error,) = errors
    assert error["exception"].args == ("injected",)
    assert error[PEER_KEY] == f"pid {os.getpid()} uid {os.geteuid()}"


@pytest.mark.parametrize(
    ("owner", "name"),
    [
        (admission, "describe_peer"),
        (Names, "describe"),
        (service, "ClientConnection"),
        (client_connection, "receive_with_credentials"),
        (AisService, "on_handshake"),
        (State, "check_bounds"),
        (ClientConnection, "send_response"),
        (ClientConnection, "_write"),
    ],
)
async def test_exception_closes_only_its_connection(
    services: Services, errors: list[dict[str, Any]], owner: object, name: str
) -> None:
    """The request follows the HELLO in the same read, and is handled in a later turn."""
    bystander, daemon = await services.connect(1), services.services[1]
    await bystander.ask(GetLimits())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(client_connection, "TURN_SECONDS", -1)
        patch.setattr(owner, name, fail)
        await (await services.connect(1, HELLO + QUERY)).until_end()
    check_report(errors)
    assert isinstance(await bystander.ask(GetLimits()), Limits)
    assert daemon._admission
    assert daemon._admission._connections_by_uid.total() == 1
    await services.until(lambda: len(services.state(1).connections) == 1)


async def test_exception_in_notification_closes_only_the_recipient(
    services: Services, errors: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    publisher, subscriber = await services.connect(1), await services.connect(1)
    handle = (await subscriber.ask(OpenChannel(b"x", 7))).handle
    await subscriber.ask(Subscribe(handle, 1, (Filter(FilterKind.PASS_ALL),)))
    handle = (await publisher.ask(OpenChannel(b"x", 7))).handle
    monkeypatch.setattr(ClientConnection, "notify", fail)
    assert (await publisher.ask(Publish(handle, (b"p",)))).event
    await subscriber.until_end()
    check_report(errors)


async def test_exception_in_the_log_is_not_confined_to_the_connection(
    services: Services, errors: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    client = await services.connect(1)
    await client.ask(GetLimits())
    monkeypatch.setattr(ReplicaDriver, "submit", fail)
    await client.begin(OpenChannel(b"x", 7))
    await services.until(lambda: errors)
    assert PEER_KEY not in errors[0]


async def test_exception_outside_a_connection_stops_the_daemon() -> None:
    process = main._Process(Mock(serve=asyncio.Event().wait), Mock(), Mock())
    process.stop("Stopping: injected", status=1, clean=False)
    assert process._stopped.done()
    assert await process.run() == 1
