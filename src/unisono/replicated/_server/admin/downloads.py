"""Results that are too large for one response, which the client fetches part by part."""

import asyncio
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from unisono._base.errors import UsageError
from unisono._base.limits import KIB
from unisono._os.entropy import random_bytes

PART_BYTES: Final = 256 * KIB
DOWNLOADS_MAX: Final = 4
"""A further download replaces the one that has been idle for longest."""
IDLE_SECONDS_MAX: Final = 60.0
_TICKET_BYTES: Final = 16


@dataclass(slots=True)
class _Download:
    parts: Iterator[bytes]
    number: int = -1
    part: bytes = b""


class Downloads:
    """A member's downloads. A ticket is a secret that entitles its holder to one of them."""

    def __init__(self) -> None:
        self._open: dict[bytes, tuple[_Download, asyncio.TimerHandle]] = {}

    def open(self, pieces: Iterable[bytes]) -> bytes:
        """Return the ticket for some data, which is consumed only as fast as it is read."""
        if len(self._open) >= DOWNLOADS_MAX:
            self._take(next(iter(self._open)))
        self._keep(ticket := random_bytes(_TICKET_BYTES), _Download(_cut(pieces)))
        return ticket

    def read(self, ticket: bytes, number: int) -> bytes:
        """Return the next part, or the last one again. An empty part marks the end."""
        download = self._take(ticket) if ticket in self._open else None
        if download is None or number - download.number not in (0, 1):
            raise UsageError("the transfer from the member was interrupted: try again")
        if number > download.number:
            download.number, download.part = number, next(download.parts, b"")
        self._keep(ticket, download)  # not after an error, which would then look like the end
        return download.part

    def _keep(self, ticket: bytes, download: _Download) -> None:
        timer = asyncio.get_running_loop().call_later(IDLE_SECONDS_MAX, self._take, ticket)
        self._open[ticket] = download, timer

    def _take(self, ticket: bytes) -> _Download:
        download, timer = self._open.pop(ticket)
        timer.cancel()
        return download


def _cut(pieces: Iterable[bytes]) -> Iterator[bytes]:
    buffer = bytearray()
    for piece in pieces:
        buffer += piece
        while len(buffer) >= PART_BYTES:
            yield bytes(buffer[:PART_BYTES])
            del buffer[:PART_BYTES]
    yield bytes(buffer)
