"""Compares the agent with captures of Debian's agents, given the same host responses."""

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
from unisono.fencing.wire import protocol as fv

VECTORS = Path(__file__).parents[2] / "vectors" / "fence-virt" / "exchanges.jsonl"
EXCHANGES = {e["name"]: e for e in map(json.loads, VECTORS.read_text().splitlines())}


def host_response(exchange: dict[str, Any]) -> bytes:
    """Return the bytes that the host sent after the handshake."""
    (steps,) = exchange["steps"]
    return b"".join(
        bytes.fromhex(data)
        for step, _, data in steps
        if step in ("result", "response", "host_state", "trailing")
    )


def expected(exchange: dict[str, Any]) -> tuple[int, str, str]:
    """Return the captured status and output, with errors on stderr as in newer fence_virt."""
    text = exchange["stdout"]
    if exchange["name"] == "mcast4-list-many":  # the name ran into the UUID
        text = text.replace("L333333333-3333-4333-8333-333333333333 ", "L ")
    is_error = exchange["exit"] not in (0, 2)
    return exchange["exit"], "" if is_error else text, text if is_error else ""


def captured(*names: str) -> list[str]:
    """Return the names of the answered exchanges that start with one of the prefixes."""
    return [n for n, e in EXCHANGES.items() if n.startswith(names) and has_response(e)]


def has_response(exchange: dict[str, Any]) -> bool:
    return any(
        step in ("result", "response") for c in exchange.get("steps", []) for step, _, _ in c
    )


@in_one_test("name", captured("mcast4", "multi", "qemu"))
def test_multicast_output_matches_captures(name: str, run: Run, host: MulticastHost) -> None:
    exchange = EXCHANGES[name]
    auth = fv.HASH_NAMES.index(exchange["auth"])
    arguments = exchange["argv"][1:]
    if exchange["stdin"]:
        arguments = [f"--{line}" for line in exchange["stdin"].split() if line[0] in "ap"]
    with running(lambda: host.serve(host_response(exchange), auth=auth)):
        assert run(*xvm(host, *arguments)) == expected(exchange)
    request = host.requests[-1]
    theirs = fv.decode_request(bytes.fromhex(exchange["datagrams"][0]))
    same = ("action", "hash_type", "flags", "domain", "family", "has_dirty_padding")
    assert [getattr(request, f) for f in same] == [getattr(theirs, f) for f in same]
    assert fv.is_signed(host.datagrams[-1][0], KEY, request.hash_type)


@in_one_test("name", captured("tcp4"))
def test_tcp_output_matches_captures(name: str, run: Run) -> None:
    exchange = EXCHANGES[name]
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(HANG_SECONDS)
        port = str(listener.getsockname()[1])
        arguments = [word.replace("192.168.77.1", "127.0.0.1") for word in exchange["argv"]]
        with running(lambda: serve_tcp(listener, host_response(exchange)) and None):
            assert run(*arguments, "-p", port) == expected(exchange)


@in_one_test("name", captured("vmchannel"))
def test_vm_channel_output_matches_captures(name: str, run: Run) -> None:
    exchange = EXCHANGES[name]

    def serve() -> None:
        connection, _ = listener.accept()
        with connection:
            connection.settimeout(HANG_SECONDS)
            serve_channel(connection, b"login: " + host_response(exchange))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(HANG_SECONDS)
        port = str(listener.getsockname()[1])
        with running(serve):
            assert run(*exchange["argv"], "-p", port) == expected(exchange)


@in_one_test("name", captured("serial"))
def test_serial_output_matches_captures(
    name: str, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("unisono.fencing.agent.serial_port._HANG_UP_SECONDS", 0)
    exchange = EXCHANGES[name]
    terminal = Terminal()
    try:
        with running(lambda: serve_channel(terminal, host_response(exchange)) and None):
            arguments = [terminal.path if word == "PTY" else word for word in exchange["argv"]]
            assert run(*arguments) == expected(exchange)
    finally:
        terminal.close()
