"""Stream listener: agents connect to the host, over TCP or from its own machines over vsock.

Corosync:    fence-agents agents/virt/server/tcp.c, vsock.c.
Invariants:  a connection that says nothing costs a descriptor for a second; nobody waits for it.
"""

import asyncio
import errno
import socket
from functools import partial
from typing import Any, Final

from unisono._fencing.core.admission import Rules, Why, stream_fault
from unisono._fencing.core.proof import KeyRing
from unisono._fencing.core.settings import TcpSettings, VsockSettings
from unisono._fencing.daemon.agent_stream import NotProved, read_exactly
from unisono._fencing.daemon.listener import Shared, SignedListener
from unisono._fencing.wire.protocol import REQUEST_BYTES
from unisono._linux.acceptor import Acceptor
from unisono._linux.sockets import family_of

REQUEST_SECONDS_MAX: Final = 1.0
"""From the connection to the last byte of the request."""
BACKLOG: Final = 512
ACCEPTS_MAX: Final = 64
"""Connections that are accepted before others get their turn."""


class StreamListener(SignedListener):
    """One TCP address, or one port for this host's machines."""

    def __init__(
        self, settings: TcpSettings | VsockSettings, keys: KeyRing, shared: Shared
    ) -> None:
        super().__init__(shared)
        self._socket: socket.socket | None = None
        self._acceptor: Acceptor | None = None
        self.change(settings, keys)

    def change(self, settings: TcpSettings | VsockSettings, keys: KeyRing) -> None:
        """Another name, other keys, other rules."""
        self.settings = self._signed = settings
        self._rules = Rules(keys, settings.hash_type_min, stream_fault)

    def open(self) -> None:
        """Listen."""
        if self._socket is None:
            self._socket = _listen(self.settings)
            self._acceptor = Acceptor(
                self._socket, self._on_accept, batch_max=ACCEPTS_MAX, on_backoff=self._on_backoff
            )
            self._acceptor.start()

    def close(self) -> None:
        """Listen no more; who is connected is served."""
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
            self._shared.drop(self.settings.name, "unknown peer", Why.BUSY, text)

    def accepted(self, stream: socket.socket, source: str) -> None:
        """Serve a connection from this address, or of the machine with this context id."""
        sessions, work = self._shared.sessions, partial(self._serve, stream, source)
        if not sessions.start(source, work, lambda _is_answered: stream.close()):
            stream.close()
            text = "too many are served (requests_max)"
            self._shared.drop(self.settings.name, source, Why.BUSY, text)

    async def _serve(self, stream: socket.socket, source: str) -> bool:
        shared, name = self._shared, self.settings.name
        try:
            async with asyncio.timeout(REQUEST_SECONDS_MAX):
                data = await read_exactly(stream, REQUEST_BYTES)
        except (NotProved, OSError, TimeoutError) as error:
            text = str(error) or f"it sent no request within {REQUEST_SECONDS_MAX:g} s"
            shared.drop(name, source, Why.MALFORMED, text)
            return False
        admitted = self._admit(data, source)
        if admitted is None:
            return False
        is_answered = False
        try:
            is_answered = bool(await self._converse(stream, admitted))
        except OSError as error:
            shared.drop(name, source, Why.PROOF, f"connection lost: {error.strerror}")
        finally:
            now = shared.clock()
            shared.admission.current.end(admitted.repeated, now, is_answered=is_answered)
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
