"""Relays a migration to the libvirtd at ADDRESS, and holds it up at STEP until it is released.

Usage: migration_relay.py ADDRESS STEP SECONDS_PER_PAGE. It creates /run/held when the step is
reached, and goes on once /run/hold is gone. It runs as a script on the source host.
"""

import socket
import struct
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

CONTROL_PORT, DATA_PORT, LIBVIRT_PORT = 7002, 7003, 16509
PAGE_BYTES = 4096
STEPS = {(303, 0): "prepare", (303, 1): "perform", (306, 0): "finish", (306, 1): "confirm"}
"""The step that follows a call (0) or a reply (1), by procedure in libvirt's remote_protocol.x."""


def reach(step: str) -> None:
    if step == sys.argv[2]:
        Path("/run/held").touch()
    while Path("/run/held").exists() and Path("/run/hold").exists():
        time.sleep(0.02)


def copy_messages(source: socket.socket, target: socket.socket) -> None:
    while head := source.recv(20, socket.MSG_WAITALL):
        size, _, _, procedure, kind = struct.unpack("!5I", head)
        body = source.recv(size - len(head), socket.MSG_WAITALL)
        reach(STEPS.get((procedure, kind), ""))
        target.sendall(head + body)


def copy_memory(source: socket.socket, target: socket.socket) -> None:
    copied = 0
    while data := source.recv(PAGE_BYTES):
        copied += len(data)
        reach("transfer" if copied > 8 * PAGE_BYTES else "")
        target.sendall(data)
        time.sleep(float(sys.argv[3]))


def serve(
    listener: socket.socket, port: int, copy: Callable[[socket.socket, socket.socket], None]
) -> None:
    def run(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            copy(source, target)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    with listener:
        client = listener.accept()[0]
    with client, socket.create_connection((sys.argv[1], port)) as server:
        replies = threading.Thread(target=run, args=(server, client))
        replies.start()
        run(client, server)
        replies.join()


if __name__ == "__main__":
    control, memory = (socket.create_server(("127.0.0.1", n)) for n in (CONTROL_PORT, DATA_PORT))
    threading.Thread(target=serve, args=(control, LIBVIRT_PORT, copy_messages)).start()
    Path("/run/relaying").touch()
    serve(memory, DATA_PORT, copy_memory)
