"""The libqb server, which performs the handshake and creates each client's transport.

The handshake consists of a 24-byte connect request and a 12328-byte reply, as in libqb's
lib/ipc_setup.c. The client's credentials come from the kernel together with the bytes of its
request. The requested message size is clamped to our limits, and the reply discloses no memory
address.

The transport is either the `ShmConnection` of the module `shm`, or a `DatagramConnection`.
"""

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from errno import EACCES, EMFILE, EPERM
from mmap import MAP_PRIVATE, mmap
from typing import Final

from unisono._base.errors import WireError
from unisono._base.ids import ClientId, Credentials
from unisono._base.limits import HANDSHAKE_SECONDS_MAX, IPC_MESSAGE_BYTES_MAX, IPC_MESSAGE_BYTES_MIN
from unisono._base.log_events import Log, LogEvent
from unisono._os.linux.endpoint import (
    Endpoint,
    abstract_address,
    datagram_socket,
    pass_credentials,
    receive_with_credentials,
)
from unisono._os.peer_guard import PeerGuard
from unisono.engine.ipc.connection import (
    ConnectionOwner,
    Handler,
    QbConnection,
    ZeroCopyBuffers,
    ignore_log,
)
from unisono.engine.ipc.directory import ConnectionDirectory, owner_of
from unisono.engine.ipc.server import Clients, Handshake, Server
from unisono.engine.ipc.shm import REQUESTS_PER_BATCH_MAX, ShmConnection
from unisono.engine.ipc.shm_ring import create_file
from unisono.engine.ipc_interface import Service
from unisono.engine.wire.ipc import qb
from unisono.engine.wire.ipc.qb import CONTROL_FILE, CONTROL_FLOW_OFFSET, FLOW_CRITICAL, FLOW_OPEN

SHM: Final = "shm"
SOCKET: Final = "socket"
REQUEST_BYTES_PER_BATCH_MAX: Final = 1024 * 1024
"""Maximum bytes read from one client per loop iteration, so that it cannot starve others."""


class QbHandshake(Handshake):
    """A libqb peer whose connect request has not yet arrived in full."""

    __slots__ = ("_data", "credentials", "requested_size")

    def __init__(self, stream: socket.socket) -> None:
        super().__init__(stream)
        self.credentials: Credentials | None = None
        self.requested_size = 0
        self._data = b""

    def read(self) -> bool:
        """Read more of the connect request and return True once it is complete.

        Raises:
            WireError: If the peer disconnects or its credentials change.
        """
        space = qb.CONNECT_REQUEST.size - len(self._data)
        data, peer = receive_with_credentials(self.stream, bytearray(space))
        if not data or peer is None or peer != (self.credentials or peer):
            raise WireError("peer disconnected or changed its credentials during the handshake")
        self.credentials = peer
        self._data += data
        if len(self._data) < qb.CONNECT_REQUEST.size:
            return False
        self.requested_size = qb.decode_connect_request(memoryview(self._data))
        return True


class QbServer(Server[QbHandshake]):
    """A libqb server for one service. `kind` selects the transport: "shm" or "socket"."""

    _passes_credentials = True

    def __init__(
        self,
        service: Service,
        endpoint: Endpoint,
        kind: str,
        handler: Handler,
        *,
        clients: Clients | None = None,
        log_events: Callable[[Log], None] = ignore_log,
        handshake_seconds_max: float = HANDSHAKE_SECONDS_MAX,
    ) -> None:
        super().__init__(
            service,
            endpoint,
            handler,
            clients=clients,
            log_events=log_events,
            handshake_seconds_max=handshake_seconds_max,
        )
        self._transport = {SHM: ShmConnection, SOCKET: DatagramConnection}[kind]
        self._client_descriptors = self._transport.descriptors

    def _begin_handshake(self, stream: socket.socket) -> QbHandshake:
        # SO_PASSCRED is inherited from the listener. Setting it here would miss data that arrived
        # before accept() returned.
        return QbHandshake(stream)

    def _finish_handshake(self, handshake: QbHandshake) -> None:
        peer, stream = handshake.credentials, handshake.stream
        assert peer is not None
        code = self._check_admission(handshake, peer)
        if not code and (code := self._connect(stream, peer, handshake.requested_size)):
            self._log_refusal(peer, code)
        if code:
            refusal = qb.ConnectReply(-code, 0, 0, 0, b"", b"", b"")
            _send_whole(stream, qb.encode_connect_reply(refusal))
            stream.close()

    def _connect(self, stream: socket.socket, peer: Credentials, requested_size: int) -> int:
        """Create the connection and send the connect reply. Return 0, or an errno on failure."""
        size = min(max(requested_size, IPC_MESSAGE_BYTES_MIN), IPC_MESSAGE_BYTES_MAX)
        try:
            connection = self._transport(self, stream, self.clients.next_client_id(), peer, size)
        except OSError as reason:
            return EACCES if reason.errno == EPERM else reason.errno or EMFILE
        with PeerGuard(peer, connection.close):
            token = int.from_bytes(os.urandom(8)) >> 1
            answer = qb.ConnectReply(0, connection.kind, size, token, *connection.paths)
            if not _send_whole(stream, qb.encode_connect_reply(answer)):
                connection.close()
                return 0
            pass_credentials(stream, False)
            if self.service is Service.CPG:
                connection.zero_copy = ZeroCopyBuffers(peer.uid, self.clients.budget)
            self._register_connection(connection)
        return 0


def _send_whole(stream: socket.socket, message: bytes) -> bool:
    """Send a connect reply in a single write, as libqb clients expect. Return True on success."""
    try:
        return stream.send(message, socket.MSG_NOSIGNAL) == len(message)
    except OSError:
        return False


class DatagramConnection(QbConnection):
    """A libqb connection over the socket transport, which sends each message as one datagram.

    It follows libqb's lib/ipc_socket.c and uses the abstract sockets `<base>-request`, `-response`,
    `-event-tx` and `-event`. The set-up stream serves only to detect a disconnect.

    A request is accepted only if the kernel reports the same uid and gid as for the peer that
    connected. Nothing is sent before the first such request, which proves that the client has bound
    its own socket names.
    """

    descriptors = 6  # stream, pidfd, directory, two sockets, control file

    __slots__ = (
        "_base",
        "_buffer",
        "_control_fd",
        "_directory",
        "_is_connected",
        "_request",
        "_sockets",
        "_transmit",
    )

    def __init__(
        self,
        owner: ConnectionOwner,
        stream: socket.socket,
        client: ClientId,
        credentials: Credentials,
        message_bytes_max: int,
    ) -> None:
        """Create the sockets and the control file. On OSError, nothing is left behind."""
        super().__init__(owner, stream, client, credentials, message_bytes_max)
        self._is_connected = False
        self._buffer = mmap(-1, message_bytes_max, MAP_PRIVATE)  # unused pages cost nothing
        self._control_fd = -1
        files_owner = owner_of(credentials)
        self._directory = ConnectionDirectory(credentials, stream.fileno())
        self._base = f"{self._directory.path}/qb-{owner.service.name.lower()}"
        self._sockets: list[socket.socket] = []
        try:
            for _ in range(2):
                self._sockets.append(datagram_socket(message_bytes_max))
            self._request, self._transmit = self._sockets
            pass_credentials(self._request, True)
            self._request.bind(abstract_address(f"{self._base}-request"))
            self._transmit.bind(abstract_address(f"{self._base}-event-tx"))
            name = self._control_path.rpartition("/")[2]
            self._control_fd = create_file(self._directory.fd, name, CONTROL_FILE.size, files_owner)
            self._directory.hand_over(files_owner)
        except OSError:
            self._release()
            raise

    @property
    def kind(self) -> int:
        return qb.SOCKET

    @property
    def paths(self) -> tuple[bytes, bytes, bytes]:
        """The control file's path, the prefix of the socket names, and an empty field."""
        return self._control_path.encode(), self._base.encode(), b""

    @property
    def _control_path(self) -> str:
        return f"{self._directory.path}/qb-control-{self.owner.service.name.lower()}"

    def start(self) -> None:
        """Start reading requests and watching the stream for a disconnect."""
        self.owner.loop.add_reader(self._request, self._on_request)
        self.owner.loop.add_reader(self.stream, self._on_stream)
        self._set_flow(FLOW_OPEN)

    def stop(self) -> None:
        """Stop reading and raise the flow-control level, so that libcpg rejects multicasts."""
        self.owner.loop.remove_reader(self._request)
        self._set_flow(FLOW_CRITICAL)

    def flush(self) -> None:
        """Send queued events, then replies, until the sockets would block."""
        if not self._is_connected:
            return
        while self.events:
            try:
                self._transmit.sendmsg(self.events[0][1], [], socket.MSG_NOSIGNAL)
            except BlockingIOError:
                self.watch_writable(self._transmit, True)
                break
            self.pop_sent(self.events, 1)
        else:
            self.watch_writable(self._transmit, False)
        while self.replies:
            try:
                self._request.sendmsg(self.replies[0][1], [], socket.MSG_NOSIGNAL)
            except BlockingIOError:
                self.owner.retry(self)
                return
            self.pop_sent(self.replies, 1)

    def close(self) -> None:
        """Close the sockets and remove the control file."""
        loop = self.owner.loop
        loop.remove_reader(self.stream)
        loop.remove_reader(self._request)
        loop.remove_writer(self._transmit)
        self._release()
        self.stream.close()

    # -- internals ---------------------------------------------------------------------------------

    def _release(self) -> None:
        if self.zero_copy is not None:
            self.zero_copy.close()
        for sock in self._sockets:
            sock.close()
        if self._control_fd >= 0:
            os.close(self._control_fd)
        self._buffer.close()
        self._directory.remove()

    def _set_flow(self, level: int) -> None:
        with suppress(OSError):
            os.pwrite(self._control_fd, level.to_bytes(4, "little"), CONTROL_FLOW_OFFSET)

    def _on_stream(self) -> None:
        with self.guard():
            try:
                data = self.stream.recv(64)
            except BlockingIOError:
                return
            if not data:
                self.fail(LogEvent.CLIENT_GONE, "client closed the connection")

    def _on_request(self) -> None:
        with self.guard():
            budget = REQUEST_BYTES_PER_BATCH_MAX
            for _ in range(REQUESTS_PER_BATCH_MAX):
                size = self._receive_request()
                budget -= size
                if not size or budget <= 0:
                    break
        self.owner.end_batch()

    def _receive_request(self) -> int:
        """Receive and submit one request. Return its size, or 0 if none can be read now."""
        if not self.may_serve():
            return 0
        try:
            data, sender = receive_with_credentials(self._request, self._buffer)
        except BlockingIOError:
            return 0
        if not self._is_from_client(sender):
            self.owner.on_log(LogEvent.CLIENT_FOREIGN_DATAGRAM, self, "")
        elif self._is_connected or self._connect_to_client():
            self.submit(memoryview(data))
        return max(1, len(data))

    def _is_from_client(self, sender: Credentials | None) -> bool:
        expected = self.credentials
        return sender is not None and (sender.uid, sender.gid) == (expected.uid, expected.gid)

    def _connect_to_client(self) -> bool:
        """Connect to the client's sockets, after which the kernel rejects all other senders."""
        try:
            self._request.connect(abstract_address(f"{self._base}-response"))
            self._transmit.connect(abstract_address(f"{self._base}-event"))
        except OSError as error:
            self.fail(LogEvent.CLIENT_MALFORMED, f"cannot connect to the client's sockets: {error}")
            return False
        self._is_connected = True
        self.flush_or_drop()
        return self.alive
