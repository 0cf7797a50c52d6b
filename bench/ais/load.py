"""Load generator for `bench.ais` that speaks each service's wire protocol directly.

    load.py MODE NODE SECONDS WINDOW ADDRESS

Every client keeps up to WINDOW pre-encoded requests in flight and only counts the responses, so
that the results reflect the servers rather than their client libraries. The program prints "ready",
waits for a line on standard input and runs for SECONDS. It then prints the number of responses and
the elapsed time as JSON.

The etcd client implements a subset of gRPC over HTTP/2 (RFC 9113).
"""

import json
import socket
import sys
import time
from collections.abc import Callable, Iterator
from struct import Struct
from typing import Final, TypeVar

from unisono.ais.wire.ckpt import (
    CheckpointAttributes,
    CreateSection,
    OpenCheckpoint,
    Overwrite,
    SectionName,
)
from unisono.ais.wire.evt import OpenChannel, Publish
from unisono.ais.wire.lck import Lock, Locked, LockMode, OpenResource, Unlock
from unisono.ais.wire.messages import decode_message, encode_message
from unisono.ais.wire.objects import Done, Opened
from unisono.ais.wire.stream import (
    HEADER,
    FrameKind,
    FrameReader,
    Hello,
    decode_body,
    encode_frame,
)

DATA: Final = bytes(range(100))
KEYS: Final = 100
"""Number of keys that each client cycles through."""
READ_BYTES: Final = 1 << 20
Result = TypeVar("Result")


class Client:
    """Base class for load clients. Subclasses encode requests and count responses."""

    stream: socket.socket

    def send(self, data: bytes) -> None:
        self.stream.sendall(data)

    def requests(self, count: int) -> bytes:
        """Return the next `count` requests, encoded."""
        raise NotImplementedError

    def count(self, data: bytes) -> int:
        """Consume received bytes and return the number of responses that they complete."""
        raise NotImplementedError

    def run_pipelined(self, seconds: float, window: int) -> tuple[int, float]:
        """Pipeline requests for `seconds` and return the response count and the elapsed time."""
        begin = time.monotonic()
        end, done, in_flight = begin + seconds, 0, 0
        while (now := time.monotonic()) < end:
            if in_flight <= window // 2:
                self.send(self.requests(window - in_flight))
                in_flight = window
            responses = self.count(self.stream.recv(READ_BYTES))
            in_flight -= responses
            done += responses
        return done, now - begin

    def acquire(self) -> None:
        """Block until the lock is acquired."""
        raise NotImplementedError

    def release(self) -> None:
        """Release the lock."""
        raise NotImplementedError

    def run_lock_loop(self, seconds: float) -> tuple[int, float]:
        """Acquire and release the lock repeatedly; return the count and the elapsed time."""
        begin, done = time.monotonic(), 0
        while (now := time.monotonic()) < begin + seconds:
            self.acquire()
            self.release()
            done += 1
        return done, now - begin


# -- unisono-aisd ----------------------------------------------------------------------------------


class Unisono(Client):
    """A client for the stream protocol of `unisono-aisd`."""

    def __init__(self, path: str) -> None:
        self.stream = socket.socket(socket.AF_UNIX)
        self.stream.connect(path)
        self.reader = FrameReader()
        self.last_id = 0
        self.acknowledged = 0
        self.body = b""
        self.buffer = b""
        self.send(encode_frame(FrameKind.HELLO, Hello()))

    def call(self, request: object, result_type: type[Result]) -> Result:
        """Send a request and return its result, which must be of type `result_type`."""
        confirmed = encode_frame(FrameKind.CONFIRMED, None, self.acknowledged)
        self.last_id += 1
        self.send(confirmed + encode_frame(FrameKind.REQUEST, request, self.last_id))
        while True:
            for frame in self.reader.feed(self.stream.recv(READ_BYTES)):
                if frame.kind == FrameKind.RESULT and frame.sequence == self.last_id:
                    response = decode_body(frame)
                    assert response.code == 1, response
                    self.acknowledged = self.last_id
                    result = decode_message(response.body)
                    assert isinstance(result, result_type)
                    return result

    def prepare_writes(self, node: int) -> None:
        """Create a checkpoint and prepare requests that overwrite its sections."""
        # Deleted when the client exits.
        attributes = CheckpointAttributes(1, 100_000, 0, KEYS, 1000, 10)
        name = b"bench%d.%d" % (node, time.time_ns())
        handle = self.call(OpenCheckpoint(name, 7, attributes), Opened).handle
        for key in range(KEYS):
            self.call(CreateSection(handle, b"%d" % key), SectionName)
        self.bodies = [encode_message(Overwrite(handle, b"%d" % key, DATA)) for key in range(KEYS)]

    def prepare_events(self, node: int) -> None:
        """Open an event channel and prepare the publish request."""
        handle = self.call(OpenChannel(b"bench", 7), Opened).handle
        self.bodies = [encode_message(Publish(handle, (b"bench",), DATA))]

    def requests(self, count: int) -> bytes:
        frames = [encode_frame(FrameKind.CONFIRMED, None, self.acknowledged)]
        for _ in range(count):
            self.last_id += 1
            body = self.bodies[self.last_id % len(self.bodies)]
            header = HEADER.pack(HEADER.size + len(body), FrameKind.REQUEST, bytes(3), self.last_id)
            frames += header, body
        return b"".join(frames)

    def count(self, data: bytes) -> int:
        data = self.buffer + data
        size = max(HEADER.size, int.from_bytes(data[:4], "little"))
        responses = len(data) // size
        self.buffer = data[responses * size :]
        for offset in range(
            0, responses * size, size
        ):  # Every successful result has the same size.
            length, kind, _, self.acknowledged = HEADER.unpack_from(data, offset)
            assert (length, kind, data[offset + HEADER.size + 1]) == (size, FrameKind.RESULT, 1)
        return responses

    def prepare_locks(self, _node: int) -> None:
        """Open the lock resource that all clients compete for."""
        self.resource = self.call(OpenResource(b"bench", True), Opened).handle

    def acquire(self) -> None:
        self.held = self.call(Lock(self.resource, LockMode.EXCLUSIVE), Locked).lock

    def release(self) -> None:
        self.call(Unlock(self.held), Done)


# -- etcd ------------------------------------------------------------------------------------------

_FRAME: Final = Struct(">HBBBI")
"""HTTP/2 frame header: 24-bit length (in two fields), type, flags, stream (RFC 9113, 4.1)."""
_SETTINGS, _PING, _WINDOW, _HEADERS, _DATA = 4, 6, 8, 1, 0
_ACK, _END, _END_HEADERS = 1, 1, 4


def _field(number: int, value: bytes | int) -> bytes:
    """Encode a protobuf field. Integers must be less than 2**63."""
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
    offset = 0

    def varint() -> int:
        nonlocal offset
        value = shift = 0
        while True:
            byte = data[offset]
            value |= (byte & 127) << shift
            shift, offset = shift + 7, offset + 1
            if byte < 128:
                return value

    while offset < len(data):
        key = varint()
        if key & 7 == 2:
            length = varint()
            yield key >> 3, data[offset : offset + length]
            offset += length
        else:
            yield key >> 3, varint()


class Etcd(Client):
    """A gRPC client for etcd. Each request is one HTTP/2 stream."""

    def __init__(self, address: str) -> None:
        host, _, port = address.partition(":")
        self.stream = socket.create_connection((host, int(port)))
        self.stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = b""
        self.open = 0
        """Number of responses whose trailers have not arrived yet."""
        self.last_id = -1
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

    def _set_method(self, method: str) -> None:
        """Encode the headers for subsequent requests, without a dynamic table (RFC 7541)."""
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
        self.last_id += 2
        payload = b"\0" + len(message).to_bytes(4, "big") + message
        return self._frame(_HEADERS, _END_HEADERS, self.last_id, self.headers) + self._frame(
            _DATA, _END, self.last_id, payload
        )

    def call(self, method: str, message: bytes) -> dict[int, bytes | int]:
        """Call a gRPC method and return the response's fields by number."""
        self._set_method(method)
        self.data.clear()
        self.send(self._request(message))
        while not self.data:
            self.count(self.stream.recv(READ_BYTES))
        return dict(_read_fields(self.data.pop()[5:]))

    def prepare_writes(self, node: int) -> None:
        """Prepare Put requests for this node's keys."""
        self._set_method("/etcdserverpb.KV/Put")
        keys = [b"bench%d/%d" % (node, key) for key in range(KEYS)]
        self.messages = [_field(1, key) + _field(2, DATA) for key in keys]

    def requests(self, count: int) -> bytes:
        return b"".join(
            self._request(self.messages[self.last_id // 2 % len(self.messages)])
            for _ in range(count)
        )

    def count(self, data: bytes) -> int:
        data, responses, offset = self.buffer + data, 0, 0
        while len(data) - offset >= 9:
            high, low, kind, flags, _ = _FRAME.unpack_from(data, offset)
            end = offset + 9 + (high << 8 | low)
            if end > len(data):
                break
            if kind == _DATA:
                responses += 1
                self.open += 1
                self.data.append(data[offset + 9 : end])
            elif kind in (_SETTINGS, _PING) and not flags & _ACK:
                payload = data[offset + 9 : end] if kind == _PING else b""
                self.send(self._frame(kind, _ACK, 0, payload))
            elif kind == _HEADERS and flags & _END:
                self.open -= 1
                assert self.open >= 0, "etcd rejected a request"  # Errors have no DATA frame.
            elif kind == 7:
                raise SystemExit(f"etcd closed the connection: {data[offset + 17 : end]!r}")
            offset = end
        self.buffer = data[offset:]
        if len(self.data) > KEYS:
            self.data.clear()
        return responses

    def prepare_locks(self, _node: int) -> None:
        """Obtain a lease up front, so that etcd does not create one for each lock request."""
        lease = self.call("/etcdserverpb.Lease/LeaseGrant", _field(1, 600))[2]
        self.lease = _field(1, b"bench") + _field(2, lease)

    def acquire(self) -> None:
        key = self.call("/v3lockpb.Lock/Lock", self.lease)[2]
        self.held = _field(1, key)

    def release(self) -> None:
        self.call("/v3lockpb.Lock/Unlock", self.held)


# -- NATS ------------------------------------------------------------------------------------------


class Nats(Client):
    """A JetStream client that publishes each event with a reply subject for the acknowledgement."""

    def __init__(self, address: str) -> None:
        host, _, port = address.partition(":")
        self.stream = socket.create_connection((host, int(port)))
        self.buffer = b""
        self.inbox = b"inbox.%d" % time.time_ns()
        options = {"verbose": False, "pedantic": False, "lang": "python", "version": "1"}
        self.send(b"CONNECT %s\r\nSUB %s 1\r\n" % (json.dumps(options).encode(), self.inbox))

    def prepare_events(self, node: int) -> None:
        """Prepare to publish to a stream with three replicas, creating the stream on node 1."""
        if node == 1:
            stream = {"name": "bench", "subjects": ["bench"], "num_replicas": 3}
            self._call(b"$JS.API.STREAM.CREATE.bench", json.dumps(stream).encode())
        while b'"error"' in self._call(b"$JS.API.STREAM.INFO.bench", b""):
            time.sleep(0.1)
        self.event = b"PUB bench %s %d\r\n%s\r\n" % (self.inbox, len(DATA), DATA)

    def _call(self, subject: bytes, data: bytes) -> bytes:
        self.send(b"PUB %s %s %d\r\n%s\r\n" % (subject, self.inbox, len(data), data))
        self.replies: list[bytes] = []
        while not self.replies:
            self.count(self.stream.recv(READ_BYTES))
        return self.replies[0]

    def requests(self, count: int) -> bytes:
        return self.event * count

    def count(self, data: bytes) -> int:
        data, responses, offset = self.buffer + data, 0, 0
        self.replies = []
        while (end := data.find(b"\r\n", offset)) >= 0:
            line = data[offset:end]
            if line.startswith(b"MSG"):
                size = int(line.rpartition(b" ")[2])
                if len(data) < end + size + 4:
                    break
                self.replies.append(data[end + 2 : end + 2 + size])
                responses += 1
                end += size + 2
            elif line == b"PING":
                self.send(b"PONG\r\n")
            elif line.startswith(b"-ERR"):
                raise SystemExit(f"NATS returned an error: {line!r}")
            offset = end + 2
        self.buffer = data[offset:]
        return responses

    def run_pipelined(self, seconds: float, window: int) -> tuple[int, float]:
        result = super().run_pipelined(seconds, window)
        assert all(b'"seq"' in response for response in self.replies), self.replies[:1]
        return result


MODES: Final[dict[str, tuple[Callable[[str], Client], str]]] = {
    "unisono-writes": (Unisono, "prepare_writes"),
    "unisono-events": (Unisono, "prepare_events"),
    "unisono-locks": (Unisono, "prepare_locks"),
    "etcd-writes": (Etcd, "prepare_writes"),
    "etcd-locks": (Etcd, "prepare_locks"),
    "nats-events": (Nats, "prepare_events"),
}


def main() -> None:
    mode, node, seconds, window, address = sys.argv[1:]
    client_class, prepare = MODES[mode]
    client = client_class(address)
    client.stream.settimeout(30)
    getattr(client, prepare)(int(node))
    print("ready", flush=True)
    sys.stdin.readline()
    if mode.endswith("-locks"):
        done, elapsed = client.run_lock_loop(float(seconds))
    else:
        done, elapsed = client.run_pipelined(float(seconds), int(window))
    print(json.dumps({"done": done, "seconds": elapsed}), flush=True)


if __name__ == "__main__":
    main()
