"""The asyncio driver of `ReadIndex`."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from unisono._base.errors import CommitUnknown
from unisono.replicated._log.interfaces import DirectChannel, DrainedGroup
from unisono.replicated._log.protocol.client import CommitCallback
from unisono.replicated._log.protocol.read_index import READ_TICK_SECONDS, ReadIndex
from unisono.replicated._log.protocol.replica import ReplicaCore


class DirectReads:
    """Confirms reads through an embedded member's direct channel."""

    def __init__(
        self,
        core: ReplicaCore,
        channel: DirectChannel,
        group: DrainedGroup,
        read_through_log: Callable[[CommitCallback], None],
    ) -> None:
        self._index = ReadIndex(core, channel.send)
        self._channel = channel
        self._group = group
        self._read_through_log = read_through_log
        self._timer: asyncio.TimerHandle | None = None

    @contextmanager
    def run(self) -> Iterator[None]:
        """Answer the other replicas during the block, and then fail the unconfirmed reads."""
        try:
            with self._channel.listen(self._index.receive):
                yield
        finally:
            if self._timer is not None:
                self._timer.cancel()
            unknown = CommitUnknown("the replica stopped before the read was confirmed")
            while self._index.rounds:
                self._index.rounds.popitem()[1].callback(unknown)

    def try_read(self, callback: CommitCallback) -> bool:
        """Start a read, or return False if it has to go through the log."""
        if not (self._channel.is_drained and self._group._is_drained()):
            return False
        has_started = self._index.try_read(callback)
        self._arm_timer()
        return has_started

    def _arm_timer(self) -> None:
        if self._timer is None and self._index.rounds:
            self._timer = asyncio.get_running_loop().call_later(READ_TICK_SECONDS, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        for callback in self._index.tick():
            self._read_through_log(callback)
        self._arm_timer()
