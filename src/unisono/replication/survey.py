"""Questions to all replicas, which share their group but bypass the log."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from typing import Final

from unisono._os.entropy import random_bytes
from unisono.replication.protocol.configuration import ProcessId

SURVEY: Final = b"\xc0survey"
"""The start of a `Survey` message. A nonce follows, and in a response a report, never empty."""
_NONCE_BYTES: Final = 8
_HEAD_BYTES: Final = len(SURVEY) + _NONCE_BYTES


class Survey:
    """Asks every replica in the group for local facts that do not belong in the log.

    It also responds to the latest request of each replica.
    """

    def __init__(
        self, list_members: Callable[[], Collection[ProcessId]], on_output: Callable[[], object]
    ) -> None:
        self.report: Callable[[], Awaitable[bytes]] | None = None
        """Returns this replica's report."""
        self.output: dict[ProcessId | None, bytes] = {}
        """The messages to multicast: the response for each replica, and this one's request."""
        self._list_members, self._on_output = list_members, on_output
        self._requests: dict[ProcessId, bytes] = {}
        self._responder: asyncio.Task[None] | None = None
        self._lock, self._is_complete = asyncio.Lock(), asyncio.Event()
        self._head = b""
        self._reports: dict[ProcessId, bytes] = {}

    async def ask(self, seconds: float) -> dict[ProcessId, bytes]:
        """Return the report of each replica in the group, which is empty if it is late."""
        async with self._lock:
            self._head = self.output[None] = SURVEY + random_bytes(_NONCE_BYTES)
            self._reports = dict.fromkeys(self._list_members(), b"")
            self._is_complete.clear()
            self._on_output()
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._is_complete.wait()
            return self._reports

    def receive(self, message: bytes, sender: ProcessId) -> None:
        """Handle a message that starts with `SURVEY`."""
        head, report = message[:_HEAD_BYTES], message[_HEAD_BYTES:]
        if not report and self.report is not None:
            self._requests[sender] = head
            if self._responder is None or self._responder.done():
                self._responder = asyncio.create_task(self._respond(self.report))
        elif head == self._head and sender in self._reports:
            self._reports[sender] = report
            if all(self._reports.values()):
                self._is_complete.set()

    async def _respond(self, create_report: Callable[[], Awaitable[bytes]]) -> None:
        report = await create_report()
        self.output |= {sender: head + report for sender, head in self._requests.items()}
        self._requests.clear()
        self._on_output()
