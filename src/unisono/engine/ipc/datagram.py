"""The libqb socket transport, which sends each message as one datagram.

It follows libqb's lib/ipc_socket.c and uses the abstract sockets `<base>-request`, `-response`,
`-event-tx` and `-event`. The set-up stream serves only to detect a disconnect.

A request is accepted only if the kernel reports the same uid and gid as for the peer that
connected. Nothing is sent before the first such request, which proves that the client has bound its
own socket names.
"""

import os
import socket
from contextlib import suppress
from mmap import MAP_PRIVATE, mmap
from typing import Final

from unisono._base.control import Credentials
from unisono._base.ids import ClientId
from unisono._base.log_events import LogEvent
from unisono._os.linux.endpoint import (
    abstract_address,
    datagram_socket,
    pass_credentials,
    receive_with_credentials,
)
from unisono.engine.ipc.connection import ConnectionOwner, QbConnection
from unisono.engine.ipc.directory import ConnectionDirectory, owner_of
from unisono.engine.ipc.shm import REQUESTS_PER_BATCH_MAX
from unisono.engine.ipc.shm_ring import create_file
from unisono.engine.wire.ipc import qb
from unisono.engine.wire.ipc.shm import CONTROL, CONTROL_FLOW_OFFSET, FLOW_CRITICAL, FLOW_OPEN

REQUEST_BYTES_PER_BATCH_MAX: Final = 1024 * 1024
"""Maximum bytes read from one client per loop iteration, so that it cannot starve others."""


class DatagramConnection(QbConnection):
    """A libqb connection over datagram sockets."""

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
            self._control_fd = create_file(self._directory.fd, name, CONTROL.size, files_owner)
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
        try:
            data = self.stream.recv(64)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self.fail(LogEvent.CLIENT_GONE, "client closed the connection")

    def _on_request(self) -> None:
        try:
            budget = REQUEST_BYTES_PER_BATCH_MAX
            for _ in range(REQUESTS_PER_BATCH_MAX):
                size = self._receive_request()
                budget -= size
                if not size or budget <= 0:
                    break
        finally:
            self.owner.end_batch()

    def _receive_request(self) -> int:
        """Receive and submit one request. Return its size, or 0 if none can be read now."""
        if not self.may_serve():
            return 0
        try:
            data, sender = receive_with_credentials(self._request, self._buffer)
        except BlockingIOError:
            return 0
        except OSError as error:
            self.fail(LogEvent.CLIENT_GONE, str(error))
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
