"""Transports: how a request reaches a host, and the answer comes back.

Interface:   `ask`, one request from the first byte to the last.
Corosync:    fence-agents agents/virt/client/tcp.c, vsock.c, serial.c, vmchannel.c.
Invariants:  every wait ends; nothing of an answer counts before all of it is there.
"""

from __future__ import annotations

import os
from time import monotonic

from unisono._fencing.agent.exchange import (
    BAD_PROOF,
    Exchange,
    SerialExchange,
    make_request,
    new_seqno,
    reason_of,
)
from unisono._fencing.wire.protocol import (
    BLOCK_BYTES,
    FAIL,
    encode_request,
    encode_serial_request,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from _socket import socket
    from typing import Any, Final, TypeAlias

    from unisono._fencing.agent.multicast import Note
    from unisono._fencing.agent.options import Options
    from unisono._fencing.agent.serial_port import SerialPort

    Connection: TypeAlias = socket | SerialPort


MULTICAST, TCP, VSOCK, SERIAL, CHANNEL = "multicast", "tcp", "vsock", "serial", "channel"
KEYED: Final = (MULTICAST, TCP, VSOCK)
"""Transports that use the key."""
READ_BYTES: Final = 65_536
CONNECT_SECONDS: Final = 3.0
AF_VSOCK: Final = 40


class Answer:
    """What came of a request: a result of the protocol or -1 for none, and what went wrong."""

    __slots__ = ("host", "machines", "problem", "result")

    def __init__(self, result: int, problem: str = "", exchange: Exchange | None = None) -> None:
        self.result = result
        self.problem = problem
        self.machines = exchange.machines if exchange else []
        self.host = exchange.host if exchange else ""
        """Who has answered."""


def ask(options: Options, transport: str, key: bytes, note: Note) -> Answer:
    """Make one request and wait for its answer."""
    connection: Connection
    exchange: Exchange
    hello = b""
    request = make_request(options, new_seqno())
    try:
        if transport == MULTICAST:
            from unisono._fencing.agent.multicast import calls

            callers = calls(options, key, note)
            try:
                connection, exchange = next(callers)
            finally:
                callers.close()
        elif transport in KEYED:
            connection = _open(transport, options)
            exchange = Exchange(options.auth, key, os.urandom(BLOCK_BYTES))
            hello = encode_request(request, key) + exchange.begin()
        else:
            connection = _open(transport, options)
            exchange = SerialExchange()
            hello = encode_serial_request(request)
    except TimeoutError as error:
        return Answer(FAIL, str(error))
    except OSError as error:
        return Answer(FAIL if transport in (TCP, VSOCK) else -1, reason_of(error))
    return _finish(connection, exchange, hello, options.timeout)


def ask_every(options: Options, transport: str, key: bytes, note: Note) -> list[Answer]:
    """The same from every host that hears a multicast request: for questions only."""
    if transport != MULTICAST:
        return [ask(options, transport, key, note)]
    from unisono._fencing.agent.multicast import calls

    answers = []
    try:
        for connection, exchange in calls(options, key, note):
            answers.append(_finish(connection, exchange, b"", options.timeout))
    except OSError as error:
        answers.append(Answer(-1, reason_of(error)))
    return answers


def _finish(connection: Connection, exchange: Exchange, hello: bytes, seconds: float) -> Answer:
    """Say the first words, then exchange bytes until the answer is complete."""
    deadline = monotonic() + seconds
    try:
        connection.settimeout(seconds)
        if hello:
            connection.sendall(hello)
        while not exchange.is_complete:
            connection.settimeout(max(deadline - monotonic(), 0.001))
            data = connection.recv(READ_BYTES)
            if not data:
                raise ConnectionError("the host closed the connection")
            if reply := exchange.receive(data):
                connection.sendall(reply)
    except (OSError, ValueError) as error:
        if exchange.is_proven:
            return Answer(-1, reason_of(error))
        return Answer(FAIL, f"{BAD_PROOF}\n{reason_of(error)}".removesuffix(f"\n{BAD_PROOF}"))
    finally:
        connection.close()
    return Answer(exchange.result, "", exchange)


def _open(transport: str, options: Options) -> Connection:
    """Connect to the one host that is meant. OSError."""
    if transport == SERIAL:
        from unisono._fencing.agent.serial_port import SerialPort

        return SerialPort(options.serial_device, options.serial_params)
    host: str | int = options.ipaddr if transport == TCP else options.channel_address
    if transport == VSOCK:
        host = options.vsock
    try:
        return _connect(host, options.ipport)
    except OSError as error:
        place = f"{host}:{options.ipport}"
        raise ConnectionError(
            f"Unable to connect to fence_virtd host {place} {reason_of(error)}"
        ) from None


def _connect(host: str | int, port: int) -> Connection:
    """Connect to an address, a name, or the context id of a vsock. OSError."""
    from _socket import SOCK_STREAM, getaddrinfo, socket

    targets: list[tuple[int, Any]] = [(AF_VSOCK, (host, port))]
    if isinstance(host, str):  # a name can have several, and the host listen at one of them
        targets = [(row[0], row[4]) for row in getaddrinfo(host, port, 0, SOCK_STREAM)]
    problem = OSError("no address")
    for family, target in targets:
        connection = socket(family, SOCK_STREAM)
        try:
            connection.settimeout(CONNECT_SECONDS)
            connection.connect(target)
        except OSError as error:
            connection.close()
            problem = error
        else:
            return connection
    raise problem
