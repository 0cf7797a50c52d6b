"""Fake hosts for the agent tests, one for each transport."""

import os
import select
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from unisono.fencing.wire import protocol as fv

GROUP = "225.0.0.12"
KEY = b"unisono-throwaway-test-key-0032!"
SHA256 = 2
HANG_SECONDS = 60
"""Timeout that only ends a test that hangs."""
_hosts_running: set[object] = set()


def authenticate(connection: Any, key: bytes = KEY, auth: int = SHA256) -> bool:
    """Run the host's side of the handshake and return True if the agent has the key."""
    if auth == 0:
        return True
    challenge = os.urandom(fv.BLOCK_BYTES)
    try:
        connection.sendall(fv.answer_challenge(auth, key, receive(connection, fv.BLOCK_BYTES)))
        connection.sendall(challenge)
        return receive(connection, fv.BLOCK_BYTES) == fv.answer_challenge(auth, key, challenge)
    except ConnectionError:  # a rejection arrives as EOF or as a reset, depending on timing
        return False


def receive(connection: Any, count: int) -> bytes:
    """Read `count` bytes, or fewer if the connection closes."""
    data = b""
    while len(data) < count and (more := connection.recv(count - len(data))):
        data += more
    return data


@contextmanager
def running(work: Callable[[], None]) -> Iterator[None]:
    """Run `work` in a thread during the block, then join it and re-raise its exception."""
    failures: list[BaseException] = []

    def body() -> None:
        try:
            work()
        except BaseException as error:  # noqa: BLE001  shown by the test's own thread
            failures.append(error)
        finally:
            _hosts_running.discard(thread)

    thread = threading.Thread(target=body)
    _hosts_running.add(thread)
    thread.start()
    try:
        yield
    finally:
        thread.join()
        if failures:
            raise failures[0]


def is_host_running() -> bool:
    """Return True while a function passed to `running` has not returned."""
    return bool(_hosts_running)


def _bind_free_port() -> tuple[socket.socket, socket.socket]:
    """Return a UDP socket for the group, and a TCP socket that reserves the same port number.

    The agent listens on that TCP port as a fallback. SO_REUSEADDR lets it do so, while the kernel
    no longer picks the port for other sockets.
    """
    for _ in range(100):
        with ExitStack() as stack:
            udp = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
            tcp = stack.enter_context(socket.socket())
            tcp.bind(("", 0))
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                udp.bind((GROUP, tcp.getsockname()[1]))
            except OSError:
                continue
            stack.pop_all()
            return udp, tcp
    raise OSError("no port is free for both UDP and TCP")


class MulticastHost:
    """Receives multicast requests on the loopback interface and records them in `requests`."""

    def __init__(self) -> None:
        self.requests: list[fv.Request] = []
        self.datagrams: list[tuple[bytes, tuple[str, int]]] = []
        self._socket, self._reservation = _bind_free_port()
        here = socket.inet_aton(GROUP) + socket.inet_aton("127.0.0.1")
        self._socket.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, here)
        self._socket.settimeout(HANG_SECONDS)
        self.port: int = self._socket.getsockname()[1]

    def close(self) -> None:
        self._socket.close()
        self._reservation.close()

    def receive_request(self) -> fv.Request:
        """Wait for the next request and return it."""
        data, source = self._socket.recvfrom(1000)
        self.datagrams.append((data, source))
        self.requests.append(fv.decode_request(data))
        return self.requests[-1]

    def call_back(self, source: str = "127.0.0.1") -> socket.socket:
        """Connect from `source` to the callback address of the last request."""
        request = self.requests[-1]
        target = socket.inet_ntoa(request.address), request.port
        return socket.create_connection(target, HANG_SECONDS, (source, 0))

    def serve(self, answer: bytes, key: bytes = KEY, auth: int = SHA256) -> None:
        """Receive one request, call back and send the given response."""
        self.receive_request()
        with self.call_back() as connection:
            if authenticate(connection, key, auth):
                connection.sendall(answer)


def serve_tcp(listener: socket.socket, answer: bytes, key: bytes = KEY) -> fv.Request:
    """Accept one connection, send the given response and return the request."""
    listener.settimeout(HANG_SECONDS)
    connection, _ = listener.accept()
    with connection:
        connection.settimeout(HANG_SECONDS)
        data = receive(connection, fv.REQUEST_BYTES)
        if fv.is_signed(data, key, SHA256) and authenticate(connection, key):
            connection.sendall(answer)
    return fv.decode_request(data)


def serve_channel(connection: Any, answer: bytes) -> fv.Request:
    """Respond to one request on a VM channel or serial port, and return the request."""
    request = fv.decode_serial_request(receive(connection, fv.SERIAL_REQUEST_BYTES))
    connection.sendall(answer)
    return request


class Terminal:
    """The host's end of a pseudo-terminal that stands in for a serial line."""

    def __init__(self) -> None:
        self._master, slave = os.openpty()
        self.path = os.ttyname(slave)
        self._slave = slave

    def recv(self, count: int) -> bytes:
        ready, _, _ = select.select([self._master], [], [], HANG_SECONDS)
        return os.read(self._master, count) if ready else b""

    def sendall(self, data: bytes) -> None:
        os.write(self._master, data)

    def close(self) -> None:
        os.close(self._master)
        os.close(self._slave)
