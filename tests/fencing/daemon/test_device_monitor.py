"""Tests for the answer to `monitor`."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from unisono.fencing.agent.exchange import Exchange
from unisono.fencing.agent.main import report
from unisono.fencing.agent.options import Options
from unisono.fencing.agent.transports import Response
from unisono.fencing.core.access import Access, Source
from unisono.fencing.core.backend import Inventory, Machine, Outcome, Result
from unisono.fencing.core.schema import GroupSettings
from unisono.fencing.daemon.hypervisors.hypervisor import NullHypervisor
from unisono.fencing.daemon.responder import Responder, Statistics
from unisono.fencing.daemon.standalone import StandaloneBackend
from unisono.fencing.wire.protocol import DEVSTATUS, FAIL, HOSTLIST, SUCCESS, Request

AGENT = Source("192.0.2.1")
MACHINES = (Machine("a", "uuid-a", True), Machine("b", "uuid-b", True))
B_IS_LOST = "b cannot be fenced: lost"


@pytest.fixture(autouse=True)
def no_grace(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("unisono.fencing.daemon.responder.MONITOR_GRACE_SECONDS", 0)
    monkeypatch.setattr("unisono.fencing.daemon.responder.MONITOR_POLL_SECONDS", 0)


def make_backend(lost: str, error: str = "") -> Any:
    return SimpleNamespace(
        execute=AsyncMock(return_value=Result(Outcome.FAILED if error else Outcome.DONE, error)),
        inventory=AsyncMock(return_value=Inventory(MACHINES)),
        find_unfenceable=lambda: dict.fromkeys(lost, "lost"),
        find_conflicts=dict,
    )


def make_responder(backend: Any, group: str = "") -> Responder:
    groups = [GroupSettings("", frozenset([AGENT.address]), machines=frozenset(group))]
    access = Access(groups if group else None)
    return Responder(backend, access, "silent", Mock(), Statistics(), lambda: 0)


@pytest.mark.parametrize(
    ("lost", "error", "group", "target", "status", "text"),
    [
        ("", "", "", "", SUCCESS, ""),
        ("b", "", "", "", SUCCESS, B_IS_LOST),
        ("b", "b hangs", "", "", SUCCESS, f"{B_IS_LOST}; b hangs"),
        ("ab", "", "", "", FAIL, f"a cannot be fenced: lost; {B_IS_LOST}"),
        ("b", "", "", "a", SUCCESS, ""),
        ("b", "", "", "UUID-B", FAIL, B_IS_LOST),
        ("b", "", "b", "", FAIL, B_IS_LOST),
        ("b", "b hangs", "a", "b", SUCCESS, "a hypervisor is not responding"),
    ],
)
async def test_monitor_fails_only_if_none_of_the_devices_vms_can_be_fenced(
    capsys: pytest.CaptureFixture[str],
    lost: str,
    error: str,
    group: str,
    target: str,
    status: int,
    text: str,
) -> None:
    responder = make_responder(make_backend(lost, error), group)
    response = await responder.respond(Request(DEVSTATUS, target), AGENT, "tcp", 0)
    assert response.result == status
    exchange, options = Exchange(0, b"", b""), Options()
    options.action = DEVSTATUS
    exchange.receive(bytes([status]) + response.warning)
    assert report(Response(exchange.result, "", exchange), options) == status
    assert capsys.readouterr().err.partition("\n")[0] == text


@pytest.mark.parametrize(
    ("lost", "text"), [("", "keys differ"), ("b", f"{B_IS_LOST}; keys differ")]
)
async def test_warning_of_the_backend_does_not_fail_the_device(lost: str, text: str) -> None:
    backend = make_backend(lost)
    backend.execute.return_value = Result(Outcome.DONE, "keys differ")
    response = await make_responder(backend).respond(Request(DEVSTATUS, ""), AGENT, "tcp", 0)
    assert (response.result, response.warning) == (SUCCESS, f"{text}\n".encode())


async def test_monitor_outlasts_a_brief_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("unisono.fencing.daemon.responder.MONITOR_GRACE_SECONDS", 600)
    backend = make_backend("")
    backend.inventory.return_value = Inventory((), ("restarting",))
    backend.execute.side_effect = [Result(Outcome.FAILED, "restarting"), Result(Outcome.DONE)]
    response = await make_responder(backend).respond(Request(DEVSTATUS, ""), AGENT, "tcp", 0)
    assert response.result == SUCCESS


@pytest.mark.parametrize("action", [DEVSTATUS, HOSTLIST])
async def test_broken_host_leaves_the_answer_to_its_neighbours(
    monkeypatch: pytest.MonkeyPatch, action: int
) -> None:
    backend = StandaloneBackend([NullHypervisor("a")])
    responder, request = make_responder(backend), Request(action, "")
    backend.shares_requests = True
    assert await responder.should_respond(request, AGENT)
    assert not await responder.should_respond(Request(DEVSTATUS, "b"), AGENT)
    monkeypatch.setattr(backend, "inventory", AsyncMock(return_value=Inventory((), ("down",))))
    assert not await responder.should_respond(request, AGENT)
    backend.shares_requests = False
    assert await responder.should_respond(request, AGENT)
