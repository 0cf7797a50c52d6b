"""Sends a request over one of the five transports and waits for the response.

Every wait has a timeout, and an incomplete response is treated as no response. Corresponds to
tcp.c, vsock.c, serial.c and vmchannel.c in fence-agents' agents/virt/client.
"""

from __future__ import annotations

import os
from time import monotonic

from unisono.fencing.agent.exchange import (
    AUTH_FAILED,
    Exchange,
    SerialExchange,
    error_message,
    make_request,
    new_seqno,
)
from unisono.fencing.wire.protocol import BLOCK_BYTES, FAIL, encode_request, encode_serial_request

TYPE_CHECKING = False
if TYPE_CHECKING:
    from _socket import socket
    from typing import Any, Final, TypeAlias

    from unisono.fencing.agent.multicast import EventHook
    from unisono.fencing.agent.options import Options
    from unisono.fencing.agent.serial_port import SerialPort

    Connection: TypeAlias = socket | SerialPort


MULTICAST, TCP, VSOCK, SERIAL, CHANNEL = "multicast", "tcp", "vsock", "serial", "channel"
AUTHENTICATED_TRANSPORTS: Final = (MULTICAST, TCP, VSOCK)
"""Transports that authenticate with the shared key."""
READ_BYTES: Final = 65_536
CONNECT_SECONDS: Final = 3.0
AF_VSOCK: Final = 40


class Response:
    """The outcome of a request: a result code (-1 if there is none) and an error message."""

    __slots__ = ("explanation", "host", "machines", "failure_reason", "result")

    def __init__(
        self, result: int, failure_reason: str = "", exchange: Exchange | None = None
    ) -> None:
        self.result = result
        self.failure_reason = failure_reason
        self.machines = exchange.machines if exchange else []
        self.explanation = exchange.explanation if exchange else ""
        self.host = exchange.host if exchange else ""
        """Address of the responding host, if it called back."""


def send_request(options: Options, transport: str, key: bytes, on_event: EventHook) -> Response:
    """Send one request and return the first host's response."""
    connection: Connection
    exchange: Exchange
    opening = b""
    request = make_request(options, new_seqno())
    try:
        if transport == MULTICAST:
            from unisono.fencing.agent.multicast import accept_callbacks

            callbacks = accept_callbacks(options, key, on_event)
            try:
                connection, exchange = next(callbacks)
            finally:
                callbacks.close()
        elif transport in AUTHENTICATED_TRANSPORTS:
            connection = _open(transport, options)
            exchange = Exchange(options.auth, key, os.urandom(BLOCK_BYTES))
            opening = encode_request(request, key) + exchange.begin()
        else:
            connection = _open(transport, options)
            exchange = SerialExchange()
            opening = encode_serial_request(request)
    except TimeoutError as error:
        return Response(FAIL, str(error))
    except OSError as error:
        return Response(FAIL if transport in (TCP, VSOCK) else -1, error_message(error))
    return _finish(connection, exchange, opening, options.timeout)


def send_request_to_all(
    options: Options, transport: str, key: bytes, on_event: EventHook
) -> list[Response]:
    """Send a read-only request and return the responses of all hosts that call back."""
    if transport != MULTICAST:
        return [send_request(options, transport, key, on_event)]
    from unisono.fencing.agent.multicast import accept_callbacks

    responses = []
    try:
        for connection, exchange in accept_callbacks(options, key, on_event):
            responses.append(_finish(connection, exchange, b"", options.timeout))
    except OSError as error:
        responses.append(Response(-1, error_message(error)))
    return responses


def _finish(connection: Connection, exchange: Exchange, opening: bytes, seconds: float) -> Response:
    """Send the opening bytes, run the exchange to completion and close the connection."""
    deadline = monotonic() + seconds
    try:
        connection.settimeout(seconds)
        if opening:
            connection.sendall(opening)
        while not exchange.is_complete:
            connection.settimeout(max(deadline - monotonic(), 0.001))
            data = connection.recv(READ_BYTES)
            if not data:
                raise ConnectionError(
                    "the host closed the connection before sending a complete response"
                )
            if reply := exchange.receive(data):
                connection.sendall(reply)
    except (OSError, ValueError) as error:
        if exchange.is_authenticated:
            return Response(-1, error_message(error))
        return Response(
            FAIL, f"{AUTH_FAILED}\n{error_message(error)}".removesuffix(f"\n{AUTH_FAILED}")
        )
    finally:
        connection.close()
    return Response(exchange.result, "", exchange)


def _open(transport: str, options: Options) -> Connection:
    """Open the serial port or connect to the configured host; raise ConnectionError on failure."""
    if transport == SERIAL:
        from unisono.fencing.agent.serial_port import SerialPort

        return SerialPort(options.serial_device, options.serial_params)
    host: str | int = options.ipaddr if transport == TCP else options.channel_address
    if transport == VSOCK:
        host = options.vsock
    try:
        return _connect(host, options.ipport)
    except OSError as error:
        endpoint = f"{host}:{options.ipport}"
        raise ConnectionError(
            f"Unable to connect to fence_virtd host {endpoint} {error_message(error)}"
        ) from None


def _connect(host: str | int, port: int) -> Connection:
    """Connect to an IP address, a host name or a vsock context ID; raise OSError on failure."""
    from _socket import SOCK_STREAM, getaddrinfo, socket

    targets: list[tuple[int, Any]] = [(AF_VSOCK, (host, port))]
    if isinstance(host, str):  # the daemon may listen on only one of the name's addresses
        targets = [(row[0], row[4]) for row in getaddrinfo(host, port, 0, SOCK_STREAM)]
    failure_reason = OSError("the host name resolves to no address")
    for family, target in targets:
        connection = socket(family, SOCK_STREAM)
        try:
            connection.settimeout(CONNECT_SECONDS)
            connection.connect(target)
        except OSError as error:
            connection.close()
            failure_reason = error
        else:
            return connection
    raise failure_reason
