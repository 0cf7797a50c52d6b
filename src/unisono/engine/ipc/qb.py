"""The libqb server, which performs the handshake and creates each client's transport.

The handshake consists of a 24-byte connect request and a 12328-byte reply, as in libqb's
lib/ipc_setup.c. The client's credentials come from the kernel together with the bytes of its
request. The requested message size is clamped to our limits, and the reply discloses no memory
address.
"""

import os
import socket
from collections.abc import Callable
from errno import EACCES, EMFILE, EPERM
from typing import Final

from unisono._base.control import Credentials
from unisono._base.errors import WireError
from unisono._base.limits import HANDSHAKE_SECONDS_MAX, IPC_MESSAGE_BYTES_MAX, IPC_MESSAGE_BYTES_MIN
from unisono._base.log_events import Log
from unisono._os.linux.endpoint import Endpoint, pass_credentials, receive_with_credentials
from unisono.engine.ipc.clients import Clients
from unisono.engine.ipc.datagram import DatagramConnection
from unisono.engine.ipc.handler import Handler, ignore_log
from unisono.engine.ipc.server import Handshake, Server
from unisono.engine.ipc.shm import ShmConnection
from unisono.engine.ipc.zero_copy import ZeroCopyBuffers
from unisono.engine.ipc_interface import Service
from unisono.engine.wire.ipc import qb

SHM: Final = "shm"
SOCKET: Final = "socket"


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
