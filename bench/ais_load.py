"""Load for `bench.ais`: one client of one node, which speaks the service's own protocol.

    ais_load.py MODE NODE SECONDS COUNT ARGUMENT

All clients are equally thin: they keep COUNT requests on their way, made beforehand, and count the
answers. So what is measured are the servers, and no library.

Interface:   prints "ready", waits for a line, works for SECONDS, and prints JSON: the number of
             answers, and how long they took.
See also:    RFC 9113 (HTTP/2), which gRPC uses; the client protocol of NATS.
"""

import json
import socket
import sys
import time
from collections.abc import Callable, Iterator
from struct import Struct
from typing import Final, TypeVar

from unisono.ais._wire.ckpt import (
    CheckpointAttributes,
    CreateSection,
    OpenCheckpoint,
    Overwrite,
    SectionName,
)
from unisono.ais._wire.evt import OpenChannel, Publish
from unisono.ais._wire.lck import Lock, Locked, LockMode, OpenResource, Unlock
from unisono.ais._wire.messages import DONE_RESPONSE, decode_message, encode_message
from unisono.ais._wire.objects import Done, Opened
from unisono.ais._wire.stream import (
    HEADER,
    FrameKind,
    FrameReader,
    Hello,
    decode_body,
    encode_frame,
    encode_results,
)

DATA: Final = bytes(range(100))
KEYS: Final = 100
"""Each client writes these in turn."""
READ_BYTES: Final = 1 << 20
Result = TypeVar("Result")


class Client:
    """What all have in common: `request` makes the next one, `count` finds answers."""

    stream: socket.socket

    def send(self, data: bytes) -> None:
        self.stream.sendall(data)

    def requests(self, count: int) -> bytes:
        """The next ones."""
        raise NotImplementedError

    def count(self, data: bytes) -> int:
        """Answers in what was read."""
        raise NotImplementedError

    def flood(self, seconds: float, window: int) -> tuple[int, float]:
        """Answers, and the time that they took."""
        begin = time.monotonic()
        end, done, waiting = begin + seconds, 0, 0
        while (now := time.monotonic()) < end:
            if waiting <= window // 2:
                self.send(self.requests(window - waiting))
                waiting = window
            found = self.count(self.stream.recv(READ_BYTES))
            waiting -= found
            done += found
        return done, now - begin

    def acquire(self) -> None:
        """Wait for the lock."""
        raise NotImplementedError

    def release(self) -> None:
        """Give it to the next one."""
        raise NotImplementedError

    def take_turns(self, seconds: float) -> tuple[int, float]:
        """How often the client had the lock."""
        begin, done = time.monotonic(), 0
        while (now := time.monotonic()) < begin + seconds:
            self.acquire()
            self.release()
            done += 1
        return done, now - begin


# -- unisono-aisd ----------------------------------------------------------------------------------


class Unisono(Client):
    """The stream protocol of the AIS services."""

    def __init__(self, path: str) -> None:
        self.stream = socket.socket(socket.AF_UNIX)
        self.stream.connect(path)
        self.reader = FrameReader()
        self.last = 0
        self.answered = 0
        self.body = b""
        self.rest = b""
        self.send(encode_frame(FrameKind.HELLO, Hello()))

    def ask(self, request: object, kind: type[Result]) -> Result:
        """One request, and its result."""
        confirmed = encode_frame(FrameKind.CONFIRMED, None, self.answered)
        self.last += 1
        self.send(confirmed + encode_frame(FrameKind.REQUEST, request, self.last))
        while True:
            for frame in self.reader.feed(self.stream.recv(READ_BYTES)):
                if frame.kind == FrameKind.RESULT and frame.sequence == self.last:
                    answer = decode_body(frame)
                    assert answer.code == 1, answer
                    self.answered = self.last
                    result = decode_message(answer.body)
                    assert isinstance(result, kind)
                    return result

    def write(self, node: int) -> None:
        """Sections of a checkpoint."""
        attributes = CheckpointAttributes(1, 100_000, 0, KEYS, 1000, 10)  # it goes with the client
        name = b"bench%d.%d" % (node, time.time_ns())
        handle = self.ask(OpenCheckpoint(name, 7, attributes), Opened).handle
        for key in range(KEYS):
            self.ask(CreateSection(handle, b"%d" % key), SectionName)
        self.bodies = [encode_message(Overwrite(handle, b"%d" % key, DATA)) for key in range(KEYS)]
        self.result_bytes = len(encode_results(1, (DONE_RESPONSE,)))

    def publish(self, node: int) -> None:
        """Events on one channel."""
        handle = self.ask(OpenChannel(b"bench", 7), Opened).handle
        self.bodies = [encode_message(Publish(handle, (b"bench",), DATA))]
        self.result_bytes = len(encode_results(1, (DONE_RESPONSE,)))

    def requests(self, count: int) -> bytes:
        frames = [encode_frame(FrameKind.CONFIRMED, None, self.answered)]
        for _ in range(count):
            self.last += 1
            body = self.bodies[self.last % len(self.bodies)]
            head = HEADER.pack(HEADER.size + len(body), FrameKind.REQUEST, bytes(3), self.last)
            frames += head, body
        return b"".join(frames)

    def count(self, data: bytes) -> int:
        data = self.rest + data
        size = self.result_bytes
        found = len(data) // size
        self.rest = data[found * size :]
        for at in range(0, found * size, size):  # all are as long as the first, and good
            length, kind, _, self.answered = HEADER.unpack_from(data, at)
            assert (length, kind, data[at + HEADER.size]) == (size, FrameKind.RESULT, 1)
        return found

    def lock(self, _node: int) -> None:
        """One resource."""
        self.resource = self.ask(OpenResource(b"bench", True), Opened).handle

    def acquire(self) -> None:
        self.held = self.ask(Lock(self.resource, LockMode.EXCLUSIVE), Locked).lock

    def release(self) -> None:
        self.ask(Unlock(self.held), Done)


# -- etcd ------------------------------------------------------------------------------------------

_FRAME: Final = Struct(">HBBBI")
"""The first two bytes of the length, the third, type, flags, stream (RFC 9113, section 4.1)."""
_SETTINGS, _PING, _WINDOW, _HEADERS, _DATA = 4, 6, 8, 1, 0
_ACK, _END, _END_HEADERS = 1, 1, 4


def _field(number: int, value: bytes | int) -> bytes:
    """Of a message of protocol buffers; numbers below 2^63."""
    if isinstance(value, bytes):
        return bytes([number << 3 | 2]) + _varint(len(value)) + value
    return bytes([number << 3]) + _varint(value)


def _varint(value: int) -> bytes:
    digits = []
    while value > 127:
        digits.append(value & 127 | 128)
        value >>= 7
    return bytes([*digits, value])


def _read_fields(data: bytes) -> Iterator[tuple[int, bytes | int]]:
    at = 0

    def varint() -> int:
        nonlocal at
        value = shift = 0
        while True:
            byte = data[at]
            value |= (byte & 127) << shift
            shift, at = shift + 7, at + 1
            if byte < 128:
                return value

    while at < len(data):
        key = varint()
        if key & 7 == 2:
            length = varint()
            yield key >> 3, data[at : at + length]
            at += length
        else:
            yield key >> 3, varint()


class Etcd(Client):
    """gRPC: a request is a stream of HTTP/2 with headers and one piece of data."""

    def __init__(self, address: str) -> None:
        host, _, port = address.partition(":")
        self.stream = socket.create_connection((host, int(port)))
        self.stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.rest = b""
        self.open = 0
        """Answers whose stream has not ended."""
        self.last = -1
        self.data: list[bytes] = []
        window = (1 << 31) - 1 - 65_535
        hello = self._frame(_SETTINGS, 0, 0, b"") + self._frame(
            _WINDOW, 0, 0, window.to_bytes(4, "big")
        )
        self.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + hello)

    @staticmethod
    def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        size = len(payload)
        return _FRAME.pack(size >> 8, size & 255, kind, flags, stream) + payload

    def _use(self, method: str) -> None:
        """Headers of all further requests, which need no table (RFC 7541)."""
        path = method.encode()
        self.headers = b"".join(
            (
                b"\x83\x86",  # POST, http
                b"\x04" + bytes([len(path)]) + path,
                b"\x01\x04etcd",
                b"\x0f\x10\x10application/grpc",
                b"\x00\x02te\x08trailers",
            )
        )

    def _request(self, message: bytes) -> bytes:
        self.last += 2
        payload = b"\0" + len(message).to_bytes(4, "big") + message
        return self._frame(_HEADERS, _END_HEADERS, self.last, self.headers) + self._frame(
            _DATA, _END, self.last, payload
        )

    def ask(self, method: str, message: bytes) -> dict[int, bytes | int]:
        """One request, and the fields of its answer."""
        self._use(method)
        self.data.clear()
        self.send(self._request(message))
        while not self.data:
            self.count(self.stream.recv(READ_BYTES))
        return dict(_read_fields(self.data.pop()[5:]))

    def write(self, node: int) -> None:
        """Keys of one client."""
        self._use("/etcdserverpb.KV/Put")
        keys = [b"bench%d/%d" % (node, key) for key in range(KEYS)]
        self.messages = [_field(1, key) + _field(2, DATA) for key in keys]

    def requests(self, count: int) -> bytes:
        return b"".join(
            self._request(self.messages[self.last // 2 % len(self.messages)]) for _ in range(count)
        )

    def count(self, data: bytes) -> int:
        data, found, at = self.rest + data, 0, 0
        while len(data) - at >= 9:
            high, low, kind, flags, _ = _FRAME.unpack_from(data, at)
            end = at + 9 + (high << 8 | low)
            if end > len(data):
                break
            if kind == _DATA:
                found += 1
                self.open += 1
                self.data.append(data[at + 9 : end])
            elif kind in (_SETTINGS, _PING) and not flags & _ACK:
                payload = data[at + 9 : end] if kind == _PING else b""
                self.send(self._frame(kind, _ACK, 0, payload))
            elif kind == _HEADERS and flags & _END:
                self.open -= 1
                assert self.open >= 0, "etcd refuses a request"  # which has no data then
            elif kind == 7:
                raise SystemExit(f"etcd ends the connection: {data[at + 17 : end]!r}")
            at = end
        self.rest = data[at:]
        if len(self.data) > KEYS:
            self.data.clear()
        return found

    def lock(self, _node: int) -> None:
        """With a lease, so that nothing else is made each time."""
        lease = self.ask("/etcdserverpb.Lease/LeaseGrant", _field(1, 600))[2]
        self.lease = _field(1, b"bench") + _field(2, lease)

    def acquire(self) -> None:
        key = self.ask("/v3lockpb.Lock/Lock", self.lease)[2]
        self.held = _field(1, key)

    def release(self) -> None:
        self.ask("/v3lockpb.Lock/Unlock", self.held)


# -- NATS ------------------------------------------------------------------------------------------


class Nats(Client):
    """JetStream: an event is published with a subject for its answer."""

    def __init__(self, address: str) -> None:
        host, _, port = address.partition(":")
        self.stream = socket.create_connection((host, int(port)))
        self.rest = b""
        self.inbox = b"inbox.%d" % time.time_ns()
        options = {"verbose": False, "pedantic": False, "lang": "python", "version": "1"}
        self.send(b"CONNECT %s\r\nSUB %s 1\r\n" % (json.dumps(options).encode(), self.inbox))

    def publish(self, node: int) -> None:
        """Into a stream with a copy on each node, made by the first client."""
        if node == 1:
            stream = {"name": "bench", "subjects": ["bench"], "num_replicas": 3}
            self._ask(b"$JS.API.STREAM.CREATE.bench", json.dumps(stream).encode())
        while b'"error"' in self._ask(b"$JS.API.STREAM.INFO.bench", b""):
            time.sleep(0.1)
        self.event = b"PUB bench %s %d\r\n%s\r\n" % (self.inbox, len(DATA), DATA)

    def _ask(self, subject: bytes, data: bytes) -> bytes:
        self.send(b"PUB %s %s %d\r\n%s\r\n" % (subject, self.inbox, len(data), data))
        self.answers: list[bytes] = []
        while not self.answers:
            self.count(self.stream.recv(READ_BYTES))
        return self.answers[0]

    def requests(self, count: int) -> bytes:
        return self.event * count

    def count(self, data: bytes) -> int:
        data, found, at = self.rest + data, 0, 0
        self.answers = []
        while (end := data.find(b"\r\n", at)) >= 0:
            line = data[at:end]
            if line.startswith(b"MSG"):
                size = int(line.rpartition(b" ")[2])
                if len(data) < end + size + 4:
                    break
                self.answers.append(data[end + 2 : end + 2 + size])
                found += 1
                end += size + 2
            elif line == b"PING":
                self.send(b"PONG\r\n")
            elif line.startswith(b"-ERR"):
                raise SystemExit(f"NATS refuses: {line!r}")
            at = end + 2
        self.rest = data[at:]
        return found

    def flood(self, seconds: float, window: int) -> tuple[int, float]:
        result = super().flood(seconds, window)
        assert all(b'"seq"' in answer for answer in self.answers), self.answers[:1]
        return result


MODES: Final[dict[str, tuple[Callable[[str], Client], str]]] = {
    "unisono-writes": (Unisono, "write"),
    "unisono-events": (Unisono, "publish"),
    "unisono-locks": (Unisono, "lock"),
    "etcd-writes": (Etcd, "write"),
    "etcd-locks": (Etcd, "lock"),
    "nats-events": (Nats, "publish"),
}


def main() -> None:
    mode, node, seconds, window, where = sys.argv[1:]
    make, prepare = MODES[mode]
    client = make(where)
    client.stream.settimeout(30)
    getattr(client, prepare)(int(node))
    print("ready", flush=True)
    sys.stdin.readline()
    if mode.endswith("-locks"):
        done, took = client.take_turns(float(seconds))
    else:
        done, took = client.flood(float(seconds), int(window))
    print(json.dumps({"done": done, "seconds": took}), flush=True)


if __name__ == "__main__":
    main()
