"""Short connections to a member.

Each one opens a session, adds to a counter and takes a lock. Every fourth uses TLS, and every third
vanishes with its lock instead of closing its session.
"""

import os
import socket
import ssl
from typing import BinaryIO, Final, NamedTuple

from unisono.replication.levels import LEVELS
from unisono.store.wire import messages, tls
from unisono.store.wire.payloads import Failure, decode_results
from unisono.store.wire.plain_values import encode

TIMEOUT_SECONDS: Final = 60.0
_HELLO: Final = messages.Hello(messages.VERSION, bytes(messages.SECRET_BYTES), 1, 1, "", LEVELS, "")


class Doors(NamedTuple):
    """The two ways to reach a member."""

    path: str
    address: tuple[str, int]
    context: ssl.SSLContext


def visit(doors: Doors, number: int, lease_seconds: float) -> None:
    """Make one short connection, whose kind depends on `number`."""
    lock = b"lock %d" % number
    commands: list[tuple[str, bytes, list[object]]] = [
        ("Counter", b"visits", ["add", 1, [1]]),
        ("locks", lock, ["enter", 5, [1, 1, False, b"", True]]),
    ]
    if number % 3:
        commands += [("locks", lock, ["leave", 1, [1]]), ("leases", b"", ["close", 0, [None]])]
    writes = [
        messages.Write(order, order, 0, (), kind, name, encode([run]))
        for order, (kind, name, run) in enumerate(commands, 1)
    ]
    opening = messages.OpenSession(1, os.urandom(messages.SECRET_BYTES), lease_seconds)
    with _connect(doors, is_remote=not number % 4) as stream, stream.makefile("rb") as reader:
        stream.sendall(messages.encode_frame(_HELLO) + messages.encode_frame(opening))
        _receive(reader)
        stream.sendall(b"".join(map(messages.encode_frame, writes)))
        for _ in writes:
            if isinstance(result := decode_results(_receive(reader))[0], Failure):
                raise result.error


def _connect(doors: Doors, *, is_remote: bool) -> socket.socket:
    stream = socket.socket(socket.AF_INET if is_remote else socket.AF_UNIX)
    stream.settimeout(TIMEOUT_SECONDS)
    stream.connect(doors.address if is_remote else doors.path)
    if is_remote:
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        stream = doors.context.wrap_socket(stream)
        stream.recv(len(tls.ACCEPTED))
    return stream


def _receive(reader: BinaryIO) -> bytes:
    while True:
        head = reader.read(messages.LENGTH_BYTES)
        frame = head + reader.read(int.from_bytes(head, "little"))
        message = messages.take_from_member(bytearray(frame))
        if isinstance(message, messages.Reply):
            return message.value
        if not isinstance(message, messages.Status):
            raise ConnectionError(f"unexpected answer: {message}")
