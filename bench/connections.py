"""Measure a member's memory as short connections come and go.

Run `python -m bench.connections`. Each connection opens a session, adds to a counter and takes a
lock. Every fourth uses TLS, and every third vanishes with its lock instead of closing its session.
The clients speak the protocol directly, so that the member sets the pace.
"""

import argparse
import os
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import BinaryIO, Final, NamedTuple

from unisono import blocking
from unisono.replication.levels import LEVELS
from unisono.store.server.certificates import NEVER, Authority
from unisono.store.wire import messages, tls
from unisono.store.wire.payloads import Failure, decode_results
from unisono.store.wire.plain_values import encode

COUNTS: Final = (5_000, 20_000)
THREADS: Final = 16
LEASE_SECONDS: Final = 3.0
TIMEOUT_SECONDS: Final = 60.0
_HELLO: Final = messages.Hello(messages.VERSION, bytes(messages.SECRET_BYTES), 1, 1, "", LEVELS, "")


class Doors(NamedTuple):
    """The two ways to reach a member."""

    path: str
    address: tuple[str, int]
    context: ssl.SSLContext


def visit(doors: Doors, number: int, lease_seconds: float = LEASE_SECONDS) -> None:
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
        message = messages.decode_from_member(memoryview(frame))
        if isinstance(message, messages.Reply):
            return message.value
        if not isinstance(message, messages.Status):
            raise ConnectionError(f"unexpected answer: {message}")


@contextmanager
def _run_member(directory: Path) -> Iterator[tuple[int, Doors]]:
    key = os.urandom(128)
    for name, data in ("key", key), ("web.pem", Authority(key).issue_client("web", NEVER)):
        (directory / name).touch(0o600)
        (directory / name).write_bytes(data)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        host, port = probe.getsockname()
    doors = Doors(f"{directory}/m.sock", (host, port), tls.load_credentials(directory / "web.pem"))
    options = ["--key-file=key", "--data-dir=data", "--serve", f"unix:{doors.path}"]
    command = [sys.executable, "-m", "unisono", "member", *options, f"{host}:{port}"]
    quiet = subprocess.DEVNULL
    with subprocess.Popen(command, cwd=directory, stdout=quiet, stderr=quiet) as member:
        try:
            yield member.pid, doors
        finally:
            member.terminate()


def measure(counts: Sequence[int] = COUNTS) -> Iterator[int]:
    """Yield the member's resident bytes after each total number of connections."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory()))
        pid, doors = stack.enter_context(_run_member(directory))
        pool = stack.enter_context(ThreadPoolExecutor(THREADS))
        url = "tls://{}:{}".format(*doors.address)  # the member opens this address last
        client = blocking.connect(url, credentials=directory / "web.pem", timeout=TIMEOUT_SECONDS)
        cluster = stack.enter_context(client)
        cluster.ready(TIMEOUT_SECONDS)
        for start, end in zip([0, *counts], counts, strict=False):
            [*pool.map(partial(visit, doors), range(start, end))]
            time.sleep(LEASE_SECONDS)
            while cluster.admin.locks():
                time.sleep(0.5)
            assert cluster.open("visits", blocking.Counter).get() == end
            pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
            yield pages * os.sysconf("SC_PAGE_SIZE")


def main() -> None:
    """Print the memory after each number of connections."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("counts", nargs="*", type=int, default=COUNTS)
    counts = sorted(parser.parse_args().counts)
    for count, size in zip(counts, measure(counts), strict=True):
        print(f"{count:>7,} connections: {size / 2**20:.1f} MiB", flush=True)


if __name__ == "__main__":
    main()
