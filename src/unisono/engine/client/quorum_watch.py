"""Tracking of the local daemon's quorum state through the libqb quorum service.

CPG over libqb does not report quorum, so its clients subscribe to the quorum service separately
(compare Corosync's lib/quorum.c). Its notifications are not ordered with respect to group events.
Each one therefore applies only to the ring that it names.
"""

import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from unisono._base.errors import ClusterError, CsError, UsageError, WireError
from unisono.engine.client.cmap_client import read_node_list
from unisono.engine.client.core import NO_QUORUM_PROVIDER
from unisono.engine.client.service import Service
from unisono.engine.wire.ipc import qb, quorum

RETRY_SECONDS: Final = 1.0


class QuorumWatch:
    """A subscription to the local daemon's quorum notifications.

    Asyncio programs start `run` as a task. Blocking programs call `open`, poll `descriptors` and
    call `read` instead.

    A hung daemon sends no notification, so the state may be arbitrarily old. Before acting on it,
    pass a message through the ring, as `unisono.sam.quorum_lease` does.

    Args:
        instance: The daemon's instance directory, or None for the default.
        on_change: Called by `run` after each notification, and as soon as the daemon is lost. A
            group reports that loss only after it has reconnected.
    """

    def __init__(
        self, instance: str | Path | None, on_change: Callable[[], None] = lambda: None
    ) -> None:
        self._instance = instance
        self._on_change = on_change
        self._latest: quorum.Notification | None = None
        self.has_provider = True
        """Whether the daemon has a quorum provider. Without one, every ring is quorate."""
        self._lock = threading.Lock()
        """Guards the next two attributes: the thread that connects outlives a cancelled `run`."""
        self._service: Service | None = None
        self._is_stopped = False

    @property
    def is_open(self) -> bool:
        """Whether the watch is connected to the daemon."""
        return self._service is not None

    @property
    def has_notification(self) -> bool:
        """Whether a notification has arrived on the current connection."""
        return self._latest is not None

    @property
    def latest(self) -> quorum.Notification | None:
        """The last notification on the current connection, if any."""
        return self._latest

    def is_known(self, ring: int) -> bool:
        """Return True if the latest notification refers to the ring with this sequence number."""
        return self._latest is not None and self._latest.ring_seq == ring

    def is_quorate(self, ring: int) -> bool:
        """Return True if the ring with this sequence number is known to be quorate."""
        return self._latest is not None and self.is_known(ring) and self._latest.quorate

    def open(self) -> bool:
        """Connect to the daemon and return whether it has quorum.

        If the daemon is still starting, return False and stay closed.

        Raises:
            ClusterError: If the daemon is not running or refuses the connection.
        """
        try:
            self._connect(quorum.TRACK_CHANGES)
            return [self.query(), *self.read()][-1]
        except ClusterError as error:
            self.close()
            if error.code is CsError.TRY_AGAIN:
                return False
            raise

    def query(self) -> bool:
        """Ask the daemon whether it has quorum. The watch must be open. Raises ClusterError."""
        assert self._service is not None
        return self._service.query(quorum.encode_getquorate(), quorum.decode_getquorate_reply)

    def read(self) -> list[bool]:
        """Return every quorum state reported since the last call, oldest first, without blocking.

        Losing the daemon closes the watch and is reported as a loss of quorum.
        """
        states: list[bool] = []
        try:
            states.extend(self._receive())
        except ClusterError:
            self.close()
            states.append(False)
        return states

    def descriptors(self) -> list[int]:
        """Return the file descriptors to poll before calling `read`."""
        return [] if self._service is None else self._service.descriptors()

    def close(self) -> None:
        """Disconnect from the daemon. The watch can be opened again."""
        self._latest = None
        service, self._service = self._service, None
        if service is not None:
            service.close()

    async def run(self) -> None:
        """Track quorum until cancelled, reconnecting as necessary. Call this only once."""
        import asyncio  # blocking programs should not pay for this import

        flags = quorum.TRACK_CURRENT | quorum.TRACK_CHANGES
        try:
            while True:
                try:
                    await asyncio.to_thread(self._connect, flags)  # the libqb handshake blocks
                except (ClusterError, UsageError, OSError, RuntimeError):  # or no thread can start
                    await asyncio.sleep(RETRY_SECONDS)
                    continue
                await self._track_until_lost()
                self.close()
                self._on_change()
        finally:
            with self._lock:
                self._is_stopped = True
            self.close()

    def _connect(self, flags: int) -> Service:
        service = Service("quorum", self._instance)
        try:
            quorum_type = service.query(quorum.encode_gettype(), quorum.decode_gettype_reply)
            self.has_provider = quorum_type != quorum.TYPE_FREE
            service.execute(quorum.encode_trackstart(flags))
        except BaseException:
            service.close()
            raise
        with self._lock:
            if self._is_stopped:
                service.close()
            else:
                self._service = service
        return service

    def _receive(self) -> Iterator[bool]:
        while self._service is not None and (event := self._service.read_event()) is not None:
            if qb.message_id(event) == quorum.Response.NOTIFICATION:
                self._latest = quorum.decode_notification(event)
                yield self._latest.quorate

    async def _track_until_lost(self) -> None:
        import asyncio

        loop, lost = asyncio.get_running_loop(), asyncio.Event()

        def on_readable() -> None:
            try:
                for _ in self._receive():
                    self._on_change()
            except (ClusterError, WireError):
                lost.set()

        events, liveness = self.descriptors()
        loop.add_reader(liveness, lost.set)
        loop.add_reader(events, on_readable)  # replaces the previous reader if both are the same
        try:
            on_readable()
            await lost.wait()
        finally:
            loop.remove_reader(events)
            loop.remove_reader(liveness)


def open_for_commits(instance: Path | None) -> QuorumWatch:
    """Return an open watch on a daemon whose quorum a commit can rely on. The call blocks.

    Raises:
        ClusterError: With code TRY_AGAIN, if the daemon cannot answer yet.
        UsageError: If it has no quorum provider.
    """
    watch = QuorumWatch(instance)
    watch.open()
    try:
        if not watch.is_open:
            raise ClusterError(CsError.TRY_AGAIN)
        if not watch.has_provider and len(read_node_list(instance)) != 1:
            raise UsageError(NO_QUORUM_PROVIDER)
    except BaseException:
        watch.close()
        raise
    return watch
