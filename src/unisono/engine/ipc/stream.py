"""The server for Unisono's framed stream protocol.

Each frame has an 8-byte header: u32 total length, u8 kind, u8 flags and u16 zero. Frames are passed
to the handler whole and uninterpreted, and an invalid length closes the connection. A full socket
is the only back-pressure applied to a client.
"""

import os
import socket
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from errno import EACCES, EAGAIN, EMFILE, ENOSYS
from itertools import islice
from struct import Struct
from typing import Final, TypeAlias

from unisono._base.errors import CsError, WireError
from unisono._base.framing import FrameDecoder
from unisono._base.ids import Buffer, ClientId, Credentials
from unisono._base.log_events import LogEvent
from unisono._os.linux.endpoint import peer_credentials
from unisono._os.portable import SEND_FLAGS
from unisono.engine.ipc.connection import ConnectionOwner, SocketConnection
from unisono.engine.ipc.server import Handshake, Server
from unisono.engine.ipc_interface import ClientRequest
from unisono.engine.limits import BUSY_READ_BYTES
from unisono.engine.wire import stream_protocol
from unisono.engine.wire.stream_protocol import DATAGRAM_KIND, KIND_OFFSET

FRAME: Final = Struct("<IBBH")
"""Frame header: total length, kind, flags and a zero field."""
assert FRAME.size == 8
RECEIVE_BYTES: Final = 256 * 1024
"""Maximum number of bytes read from one client per event-loop iteration."""
GATHER_PIECES_MAX: Final = 512
"""Maximum number of buffers passed to one `sendmsg` call. IOV_MAX is 1024."""
OnDatagram: TypeAlias = Callable[[ClientId, memoryview], None]
_REFUSALS: Final = {
    EAGAIN: CsError.TRY_AGAIN,
    EACCES: CsError.ACCESS,
    EMFILE: CsError.NO_RESOURCES,
    ENOSYS: CsError.NOT_SUPPORTED,
}


class StreamHandshake(Handshake):
    """A stream peer whose first frame has not yet arrived in full."""

    __slots__ = ("credentials", "decoder", "first")

    def __init__(self, stream: socket.socket, credentials: Credentials) -> None:
        super().__init__(stream)
        self.credentials = credentials
        self.decoder = FrameDecoder()
        self.first: memoryview | None = None

    def read(self) -> bool:
        """Read available data and return True once the first frame is complete."""
        data = self.stream.recv(RECEIVE_BYTES)
        if not data:
            raise WireError("peer disconnected during the handshake")
        self.decoder.feed(data)
        self.first = self.decoder.next()
        return self.first is not None


class StreamConnection(SocketConnection):
    """A connection that exchanges frames over a Unix stream socket."""

    __slots__ = ("_decoder", "_first", "_is_busy", "_output", "_relay")

    def __init__(
        self,
        owner: ConnectionOwner,
        handshake: StreamHandshake,
        client: ClientId,
        credentials: Credentials,
        relay: OnDatagram | None,
    ) -> None:
        super().__init__(owner, handshake.stream, client, credentials)
        self._decoder = handshake.decoder
        self._first = handshake.first
        self._output: deque[Buffer] = deque()
        self._is_busy = False
        self._relay = relay

    def start(self) -> None:
        """Resume reading, starting with frames that were buffered before `stop`."""
        self.owner.loop.add_reader(self.stream, self._on_readable)
        self.owner.loop.call_soon(self._serve)

    def stop(self) -> None:
        """Stop reading, so that the client blocks once its socket is full."""
        self.owner.loop.remove_reader(self.stream)

    def reply(self, message: Buffer) -> None:
        self._output.append(message)
        self.count_output(len(message))
        self.flush_or_drop()

    def notify(self, pieces: Sequence[Buffer]) -> None:
        length = sum(map(len, pieces))
        self._output.extend(self.copy_if_backlogged(pieces, length))
        self.count_output(length)

    def flush(self) -> None:
        """Send queued output until the socket would block."""
        output = self._output
        while output:
            fits_in_one_call = len(output) <= GATHER_PIECES_MAX
            batch = output if fits_in_one_call else list(islice(output, GATHER_PIECES_MAX))
            try:
                count = self.stream.sendmsg(batch, (), SEND_FLAGS)
            except BlockingIOError:
                self.watch_writable(self.stream, True)
                return
            self.taken_bytes += count
            self.output_bytes -= count
            if not self.output_bytes:
                output.clear()
                break
            while output and count >= len(output[0]):
                count -= len(output.popleft())
            if count:
                output[0] = memoryview(output[0])[count:]
        if self.is_behind:
            self.watch_writable(self.stream, False)

    def close(self) -> None:
        self.owner.loop.remove_reader(self.stream)
        self.owner.loop.remove_writer(self.stream)
        self.stream.close()

    def _on_readable(self) -> None:
        if self._is_busy:
            os.sched_yield()
        with self.guard():
            try:
                data = self.stream.recv(RECEIVE_BYTES)
            except BlockingIOError:
                return
            if not data:
                self.fail(LogEvent.CLIENT_GONE, "client closed the connection")
                return
            self._is_busy = len(data) >= BUSY_READ_BYTES
            frame = (
                self._decoder.single_frame(data)
                if self._first is None and self.may_serve()
                else None
            )
            if frame is None:
                self._decoder.feed(data)
                self._serve()
            elif frame[KIND_OFFSET] == DATAGRAM_KIND and self._relay:
                self._relay(self.client, frame)
            else:
                self.owner.handler.submit(ClientRequest(self.client, frame))
                self.owner.end_batch()

    def _serve(self) -> None:
        """Submit buffered frames until none is complete or the client may no longer be served."""
        submit = self.owner.handler.submit
        with self.guard():
            while self.may_serve():
                frame = self._first or self._decoder.next()
                if frame is None:
                    break
                self._first = None
                if frame[KIND_OFFSET] == DATAGRAM_KIND and self._relay:
                    self._relay(self.client, frame)
                else:
                    submit(ClientRequest(self.client, frame))
        self.owner.end_batch()


class StreamServer(Server[StreamHandshake]):
    """The server for clients that use the stream protocol."""

    _passes_credentials = False
    _client_descriptors = 2  # stream, pidfd
    relay: OnDatagram | None = None
    """If set, it receives the DATAGRAM frames in place of the handler."""

    def _begin_handshake(self, stream: socket.socket) -> StreamHandshake:
        return StreamHandshake(stream, peer_credentials(stream))

    def _finish_handshake(self, handshake: StreamHandshake) -> None:
        peer, stream = handshake.credentials, handshake.stream
        code = self._check_admission(handshake, peer)
        if not code:
            self._register_connection(
                StreamConnection(self, handshake, self.clients.next_client_id(), peer, self.relay)
            )
            return
        error = _REFUSALS.get(code, CsError.LIBRARY)
        with suppress(OSError):
            stream.send(stream_protocol.encode_reply(stream_protocol.Kind.HELLO, error), SEND_FLAGS)
        stream.close()
