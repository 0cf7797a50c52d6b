"""Listener for agents that connect over TCP or vsock.

An idle connection is closed after one second and never delays others. Corresponds to tcp.c and
vsock.c in fence-agents' agents/virt/server.
"""

import asyncio
import errno
import socket
from functools import partial
from typing import Any, Final

from unisono._os.linux.acceptor import Acceptor
from unisono._os.linux.sockets import family_of
from unisono.fencing.core.admission import DropReason, Rules, validate_stream_request
from unisono.fencing.core.auth import KeyRing
from unisono.fencing.core.settings import TcpSettings, VsockSettings
from unisono.fencing.daemon.agent_stream import HandshakeError, read_exactly
from unisono.fencing.daemon.listener import ListenerContext, SignedListener
from unisono.fencing.wire.protocol import REQUEST_BYTES

REQUEST_SECONDS_MAX: Final = 1.0
"""Time allowed between accepting a connection and receiving its complete request."""
BACKLOG: Final = 512
ACCEPTS_MAX: Final = 64
"""Maximum number of connections accepted per event-loop iteration."""


class StreamListener(SignedListener):
    """Listens on one TCP address or vsock port."""

    def __init__(
        self, settings: TcpSettings | VsockSettings, keys: KeyRing, context: ListenerContext
    ) -> None:
        super().__init__(context)
        self._socket: socket.socket | None = None
        self._acceptor: Acceptor | None = None
        self.reconfigure(settings, keys)

    def reconfigure(self, settings: TcpSettings | VsockSettings, keys: KeyRing) -> None:
        """Apply new settings and keys for the same address."""
        self.settings = self._signed = settings
        self._rules = Rules(keys, settings.hash_type_min, validate_stream_request)

    def open(self) -> None:
        """Start listening, unless the socket is already open."""
        if self._socket is None:
            self._socket = _listen(self.settings)
            self._acceptor = Acceptor(
                self._socket, self._on_accept, batch_max=ACCEPTS_MAX, on_backoff=self._on_backoff
            )
            self._acceptor.start()

    def close(self) -> None:
        """Stop listening. Established connections are still served."""
        if self._acceptor is not None:
            self._acceptor.stop()
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _on_accept(self, stream: socket.socket, address: Any) -> None:
        # An IPv6 listener also accepts IPv4 agents, under IPv4-mapped addresses.
        self.accepted(stream, str(address[0]).removeprefix("::ffff:"))

    def _on_backoff(self, error: OSError) -> None:
        if error.errno in (errno.EMFILE, errno.ENFILE):
            text = "out of file descriptors: raise LimitNOFILE or lower requests_max"
            self._context.drop(self.settings.name, "unknown peer", DropReason.BUSY, text)

    def accepted(self, stream: socket.socket, source: str) -> None:
        """Start a session for a connection; `source` is an IP address or vsock context ID."""
        sessions, work = self._context.sessions, partial(self._serve, stream, source)
        if not sessions.start(source, work, lambda _is_answered: stream.close()):
            stream.close()
            text = "too many concurrent requests (see requests_max)"
            self._context.drop(self.settings.name, source, DropReason.BUSY, text)

    async def _serve(self, stream: socket.socket, source: str) -> bool:
        context, name = self._context, self.settings.name
        try:
            async with asyncio.timeout(REQUEST_SECONDS_MAX):
                data = await read_exactly(stream, REQUEST_BYTES)
        except (HandshakeError, OSError, TimeoutError) as error:
            text = str(error) or f"no request received within {REQUEST_SECONDS_MAX:g} s"
            context.drop(name, source, DropReason.MALFORMED, text)
            return False
        admitted = self._admit(data, source)
        if admitted is None:
            return False
        is_answered = False
        try:
            is_answered = bool(await self._serve_connection(stream, admitted))
        except OSError as error:
            context.drop(name, source, DropReason.PROOF, f"connection lost: {error.strerror}")
        finally:
            now = context.clock()
            context.admission.active.end(admitted.dedup_key, now, is_answered=is_answered)
        return is_answered


def _listen(settings: TcpSettings | VsockSettings) -> socket.socket:
    address: Any
    if isinstance(settings, VsockSettings):
        family, address = socket.AF_VSOCK, (socket.VMADDR_CID_ANY, settings.port)
    else:
        family, address = family_of(settings.address), (settings.address, settings.port)
    listening = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        if family != socket.AF_VSOCK:
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listening.bind(address)
        listening.listen(BACKLOG)
    except BaseException:
        listening.close()
        raise
    return listening
