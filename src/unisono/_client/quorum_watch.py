"""Quorum watch: what Corosync says about quorum, for its groups do not tell.

Interface:   `run` beside the group; `is_quorate` of a ring; `changed` is called with each verdict,
             and at once when the daemon is lost: groups tell that when they have found it again.
Corosync:    the quorum service over libqb; lib/quorum.c.
Invariants:  a verdict counts for the ring that it names, and for no other: it comes in no certain
             order with the changes of a group.
"""

import asyncio
import threading
from collections.abc import Callable
from typing import Final

from unisono._base.errors import ClusterError, UsageError, WireError
from unisono._base.wire.ipc import qb, quorum
from unisono._client.service import Service

RETRY_SECONDS: Final = 1.0
_FLAGS: Final = quorum.TRACK_CURRENT | quorum.TRACK_CHANGES


class QuorumWatch:
    """The last verdict of the local daemon."""

    def __init__(self, instance: str | None, changed: Callable[[], None]) -> None:
        self._instance = instance
        self._changed = changed
        self._verdict: quorum.Notification | None = None
        self.has_provider = True
        """Whether the daemon counts votes; else every ring is quorate."""
        self._lost = asyncio.Event()
        self._lock = threading.Lock()
        """For what follows: it is opened in a thread, which goes on when `run` is cancelled."""
        self._service: Service | None = None
        self._is_over = False

    @property
    def is_there(self) -> bool:
        """Whether the daemon is connected, and has said anything."""
        return self._verdict is not None

    def is_known(self, ring: int) -> bool:
        """Whether there is a verdict on this ring."""
        return self._verdict is not None and self._verdict.ring_seq == ring

    def is_quorate(self, ring: int) -> bool:
        """Whether the ring has quorum, by what the daemon has said."""
        return self._verdict is not None and self.is_known(ring) and self._verdict.quorate

    async def run(self) -> None:
        """Until cancelled, once."""
        try:
            while True:
                try:
                    await asyncio.to_thread(self._open)
                except (ClusterError, UsageError):
                    await asyncio.sleep(RETRY_SECONDS)
                    continue
                if self._service is not None:
                    await self._follow(self._service)
                self._close()
                self._changed()
        finally:
            with self._lock:
                self._is_over = True
            self._close()

    def _close(self) -> None:
        self._verdict = None
        service, self._service = self._service, None
        if service is not None:
            service.close()

    def _open(self) -> None:
        """In a thread: libqb's handshake blocks."""
        service = Service("quorum", self._instance)
        try:
            kind = service.ask(quorum.encode_gettype(), quorum.decode_gettype_reply)
            self.has_provider = kind != quorum.TYPE_FREE
            service.order(quorum.encode_trackstart(_FLAGS))
        except BaseException:
            service.close()
            raise
        with self._lock:
            if not self._is_over:
                self._service = service
                return
        service.close()

    async def _follow(self, service: Service) -> None:
        """Until the daemon is gone."""
        loop = asyncio.get_running_loop()
        self._lost.clear()
        events, liveness = service.descriptors()
        loop.add_reader(liveness, self._lost.set)
        loop.add_reader(events, self._on_readable, service)  # may be the same one
        try:
            self._on_readable(service)
            await self._lost.wait()
        finally:
            loop.remove_reader(events)
            loop.remove_reader(liveness)

    def _on_readable(self, service: Service) -> None:
        try:
            while (said := service.read_event()) is not None:
                if qb.message_id(said) == quorum.Response.NOTIFICATION:
                    self._verdict = quorum.decode_notification(said)
                    self._changed()
        except (ClusterError, WireError):
            self._lost.set()
