"""What this package needs of a `Node`, which imports it."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from unisono._client.aio.backend import Connection
from unisono.replicated._client.member_options import MemberOptions

if TYPE_CHECKING:
    from unisono.replicated._server.member import Member


class SharingNode(Protocol):
    """A node that may run the replica of its process."""

    _directory: Path | None
    _member_lock: asyncio.Lock
    _member_options: MemberOptions
    _timeout: float

    @property
    def _control_connection(self) -> Connection: ...

    async def _cluster_name(self) -> str: ...

    async def _start_member(self) -> Member: ...

    def _create_successor(self) -> SharingNode: ...

    async def __aexit__(self, exc_type: None, error: None, traceback: None, /) -> None: ...
