"""The agent as clusters call it, against hosts that answer what Debian's did."""

import json
import socket
from pathlib import Path
from typing import Any

import pytest

from tests.fencing.agent.conftest import Run, xvm
from tests.fencing.agent.host import (
    HANG_SECONDS,
    KEY,
    MulticastHost,
    Terminal,
    running,
    serve_channel,
    serve_tcp,
)
from tests.support.cases import in_one_test
from unisono._fencing.wire import protocol as fv

VECTORS = Path(__file__).parents[2] / "vectors" / "fence-virt" / "exchanges.jsonl"
EXCHANGES = {e["name"]: e for e in map(json.loads, VECTORS.read_text().splitlines())}


def answered(exchange: dict[str, Any]) -> bytes:
    """What the host said after the handshake."""
    (steps,) = exchange["steps"]
    return b"".join(
        bytes.fromhex(data)
        for step, _, data in steps
        if step in ("result", "response", "host_state", "trailing")
    )


def expected(exchange: dict[str, Any]) -> tuple[int, str, str]:
    """Errors went to standard output; ours go where later versions of fence_virt write them."""
    text = exchange["stdout"]
    if exchange["name"] == "mcast4-list-many":  # a name that ran into its UUID
        text = text.replace("L333333333-3333-4333-8333-333333333333 ", "L ")
    is_error = exchange["exit"] not in (0, 2)
    return exchange["exit"], "" if is_error else text, text if is_error else ""


def captured(*names: str) -> list[str]:
    """Exchanges that a host has answered."""
    return [n for n, e in EXCHANGES.items() if n.startswith(names) and answered_all(e)]


def answered_all(exchange: dict[str, Any]) -> bool:
    return any(
        step in ("result", "response") for c in exchange.get("steps", []) for step, _, _ in c
    )


@in_one_test("name", captured("mcast4", "multi", "qemu"))
def test_multicast_when_host_answers_as_captured_then_output_and_status_are_the_same(
    name: str, run: Run, host: MulticastHost
) -> None:
    exchange = EXCHANGES[name]
    auth = fv.HASH_NAMES.index(exchange["auth"])
    words = exchange["argv"][1:]
    if exchange["stdin"]:
        words = [f"--{line}" for line in exchange["stdin"].split() if line[0] in "ap"]
    with running(lambda: host.serve(answered(exchange), auth=auth)):
        assert run(*xvm(host, *words)) == expected(exchange)
    request = host.requests[-1]
    theirs = fv.decode_request(bytes.fromhex(exchange["datagrams"][0]))
    same = ("action", "hash_type", "flags", "domain", "family", "unused")
    assert [getattr(request, f) for f in same] == [getattr(theirs, f) for f in same]
    assert fv.is_signed(host.datagrams[-1][0], KEY, request.hash_type)


@in_one_test("name", captured("tcp4"))
def test_tcp_when_host_answers_as_captured_then_output_and_status_are_the_same(
    name: str, run: Run
) -> None:
    exchange = EXCHANGES[name]
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(HANG_SECONDS)
        port = str(listener.getsockname()[1])
        words = [word.replace("192.168.77.1", "127.0.0.1") for word in exchange["argv"]]
        with running(lambda: serve_tcp(listener, answered(exchange)) and None):
            assert run(*words, "-p", port) == expected(exchange)


@in_one_test("name", captured("vmchannel"))
def test_channel_when_host_answers_as_captured_then_output_and_status_are_the_same(
    name: str, run: Run
) -> None:
    exchange = EXCHANGES[name]

    def serve() -> None:
        connection, _ = listener.accept()
        with connection:
            connection.settimeout(HANG_SECONDS)
            serve_channel(connection, b"login: " + answered(exchange))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(HANG_SECONDS)
        port = str(listener.getsockname()[1])
        with running(serve):
            assert run(*exchange["argv"], "-p", port) == expected(exchange)


@in_one_test("name", captured("serial"))
def test_serial_when_host_answers_as_captured_then_output_and_status_are_the_same(
    name: str, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("unisono._fencing.agent.serial_port._HANG_UP_SECONDS", 0)
    exchange = EXCHANGES[name]
    terminal = Terminal()
    try:
        with running(lambda: serve_channel(terminal, answered(exchange)) and None):
            words = [terminal.path if word == "PTY" else word for word in exchange["argv"]]
            assert run(*words) == expected(exchange)
    finally:
        terminal.close()
