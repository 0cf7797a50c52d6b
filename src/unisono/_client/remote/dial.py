"""Members' addresses, and opening a stream to one of them."""

import socket
from collections.abc import Sequence
from typing import Final

from unisono._base.errors import UsageError
from unisono._base.ring_interface import Buffer
from unisono._client.aio.watched_socket import Socket, WatchedSocket

UNIX: Final = "unix:"


class PlainStream:
    """A `RawSocket` that does not need `sendmsg`, which some platforms lack."""

    def __init__(self, stream: socket.socket) -> None:
        self._stream = stream
        self.recv_into, self.fileno, self.close = stream.recv_into, stream.fileno, stream.close

    def sendmsg(self, pieces: Sequence[Buffer], _ancillary: object, flags: int, /) -> int:
        """Send as much as possible of the first piece."""
        return self._stream.send(pieces[0], flags)


def check_address(address: str) -> None:
    """Raise UsageError unless `address` is well formed."""
    if not address.startswith(UNIX) or address == UNIX:
        raise UsageError(f"invalid address {address!r}: expected unix:PATH")


async def dial(address: str) -> Socket:
    """Connect to a member. Raises OSError."""
    stream = socket.socket(socket.AF_UNIX)
    try:
        stream.setblocking(False)
        # A Unix socket connects immediately or not at all. asyncio would take the EAGAIN of a full
        # backlog for a connection in progress.
        stream.connect(address.removeprefix(UNIX))
    except BaseException:
        stream.close()
        raise
    return WatchedSocket(PlainStream(stream))
