"""Capture what real programs send, where the products' own recordings have only its layout.

A capture has one file for each packet. Its facts say what the recording release decoded from each.
"""

import dataclasses
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Final
from unittest.mock import patch

from tests.rigs.processes.daemons import UNISONOD
from tests.rigs.processes.programs import running, wait_for_log
from tests.upgrade.programs import SECONDS_MAX, Node, query
from unisono import ais, blocking
from unisono.ais.wire import stream
from unisono.cli.demo.local_cluster import PORT, configuration
from unisono.engine.limits import CARGO_BYTES_MAX
from unisono.engine.totem import wire
from unisono.engine.wire.announcement import RING_LEVELS

ETH_P_IP: Final = 0x0800
UDP_PAYLOAD_OFFSET: Final = 28
NODES: Final = (1, 2, 3)


def describe(value: Any) -> Any:
    """Return a decoded message as JSON, with the names of its fields."""
    if dataclasses.is_dataclass(value):
        names = [field.name for field in dataclasses.fields(value)]
    else:
        names = getattr(value, "_fields", None) or getattr(value, "__struct_fields__", None)
    if names is not None:
        return {name: describe(getattr(value, name)) for name in names}
    if isinstance(value, list | tuple):
        return [*map(describe, value)]
    if isinstance(value, set | frozenset):
        return sorted(map(describe, value))
    return value.hex() if isinstance(value, bytes | memoryview) else value


def _classify(datagram: bytes) -> str:
    message = wire.decode(datagram)
    if isinstance(message, wire.Token):
        size = sum(len(each.datagram) for each in message.cargo)
        if size:
            return "Token-wide-cargo" if size > 2 * CARGO_BYTES_MAX else "Token-cargo"
    return type(message).__name__


@contextmanager
def _sniffing(packets: dict[str, bytes]) -> Iterator[None]:
    """Keep the latest datagram of each kind that the ring sends on loopback."""

    def receive() -> None:
        while not is_done.is_set():
            with suppress(TimeoutError):
                packet = sniffer.recv(2**17)
                datagram = packet[UDP_PAYLOAD_OFFSET:]
                is_ring = packet[9] == socket.IPPROTO_UDP and packet[22:24] == PORT.to_bytes(2)
                if is_ring and datagram.startswith(wire.MAGIC.to_bytes(2, "little")):
                    packets[_classify(datagram)] = datagram

    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_IP)) as sniffer:
        sniffer.settimeout(0.1)
        is_done, thread = threading.Event(), threading.Thread(target=receive)
        thread.start()
        try:
            yield
        finally:
            is_done.set()
            thread.join()


def capture_ring(node: Node) -> tuple[dict[str, bytes], Any]:
    """Capture three daemons that form a ring, take turns to send and fall idle, in the clear."""
    file = node.directory / "corosync.conf"
    text = configuration(len(NODES), "127.0.0.", node.key)
    file.write_text(text.replace(f"keyfile: {node.key}", "transport: udpu\nnetmtu: 9000"))
    packets: dict[str, bytes] = {}
    with ExitStack() as stack, _sniffing(packets):
        for n in NODES:
            options = "-f", "-c", file, "--node-id", n, "--instance", node.directory / str(n)
            log = node.directory / f"{n}.log"
            daemon = stack.enter_context(running(*UNISONOD, *options, fork=True, log=log))
            stack.callback(daemon.wait, SECONDS_MAX)
            stack.callback(daemon.terminate)
            wait_for_log(daemon, log, rf"(?s)Members\[{n}\].*ready to provide service")
        status = query("status", "--seconds", "0", "--instance", node.directory / "1")
        assert status["ring_level"] == RING_LEVELS.high, status
        clients = [stack.enter_context(blocking.connect(node.directory / str(n))) for n in NODES]
        groups = [stack.enter_context(client.group("group")) for client in clients]
        for kind, size in ("Token-cargo", 10), ("Token-wide-cargo", 3 * CARGO_BYTES_MAX):
            deadline = time.monotonic() + SECONDS_MAX
            while kind not in packets:
                assert time.monotonic() < deadline, f"no {kind} among {[*packets]}"
                for group in groups:
                    group.send(b"m" * size)
                time.sleep(0.001)
        time.sleep(3)  # so that the latest plain token is that of an idle ring
    return packets, {name: describe(wire.decode(data)) for name, data in packets.items()}


def decode_ais(data: bytes) -> tuple[stream.Frame, Any]:
    frame = stream.decode_frame(memoryview(data))
    return frame, stream.decode_body(frame)


def describe_ais(data: bytes) -> Any:
    frame, body = decode_ais(data)
    return [frame.kind, frame.sequence, type(body).__name__, describe(body)]


def capture_ais(node: Node) -> tuple[dict[str, bytes], Any]:
    """Capture both directions of a session that uses each AIS service."""
    streams = {"sent": bytearray(), "received": bytearray()}
    sendmsg, recv_into = socket.socket.sendmsg, socket.socket.recv_into

    def send(connection: socket.socket, buffers: list[bytes], *arguments: Any) -> int:
        count = sendmsg(connection, buffers, *arguments)
        streams["sent"] += b"".join(buffers)[:count]
        return count

    def receive(connection: socket.socket, buffer: memoryview) -> int:
        count = recv_into(connection, buffer)
        streams["received"] += buffer[:count]
        return count

    with (
        node.unisonod(),
        node.aisd(),
        patch.multiple(socket.socket, sendmsg=send, recv_into=receive),
        ais.blocking.connect(node.directory, timeout=SECONDS_MAX) as session,
        session.checkpoint("checkpoint") as checkpoint,
        session.queue("queue") as queue,
        session.channel("channel") as channel,
        channel.subscribe("topic") as events,
        session.lock("lock"),
    ):
        checkpoint.set("section", b"data")
        checkpoint.get("section")
        checkpoint.get("missing")
        session.send("queue", b"message")
        queue.get()
        channel.publish(b"event", "topic")
        events.next()
        session.view()
    frames = {}
    for direction, data in streams.items():
        assert data, f"nothing was {direction}"
        while data:
            length = stream.HEADER.unpack_from(data)[0]
            frames[f"{len(frames):03}-{direction}"] = bytes(data[:length])
            del data[:length]
    return frames, {name: describe_ais(data) for name, data in frames.items()}
