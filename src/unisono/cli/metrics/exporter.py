"""The combined metrics of a daemon and a member, each of which can fail by itself."""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path

from unisono._base.errors import ConnectionLost
from unisono._daemon.metrics import Measured
from unisono._os.command import printable
from unisono.cli.metrics.status_cache import StatusCache, measure_daemon, measure_fenced
from unisono.cli.target import Target
from unisono.engine.metrics import UP
from unisono.store.metrics import (
    STORE_FAMILIES,
    STORE_UP,
    measure_down,
    measure_status,
    measure_store,
)


class Exporter:
    """Queries a target in the caller's task group."""

    def __init__(
        self,
        target: Target,
        tasks: asyncio.TaskGroup,
        log: Callable[[str], None],
        *,
        is_fenced: bool,
    ) -> None:
        self._target = target
        self._log = log
        self._is_fenced = is_fenced
        measure = measure_fenced if is_fenced else self._measure_daemon
        self._daemon = StatusCache(target.instance, tasks, log, measure)
        self._member = StatusCache(None, tasks, log, self._measure_member)
        self._is_member_down = False

    async def get(self) -> list[Measured]:
        """Return recent metrics."""
        if self._is_fenced:
            return await self._daemon.get()
        if not self._target.has_daemon():
            return await self._member.get()
        daemon, member = await asyncio.gather(self._daemon.get(), self._member.get())
        return [*daemon, *(each for each in member if each.family in STORE_FAMILIES)]

    async def _measure_daemon(self, instance: Path | None) -> list[Measured]:
        try:
            return await measure_daemon(instance)
        except ConnectionLost as error:
            raise ConnectionLost(self._target.explain(error)) from error

    async def _measure_member(self, _instance: Path | None) -> list[Measured]:
        if (reading := await self._target.read(diagnosis=False)) is None:
            return []
        if self._is_member_down != bool(reading.error):
            self._is_member_down = bool(reading.error)
            self._log(printable(reading.error) or "the member is responding again")
        if self._target.is_optional(reading):
            return []
        ring = measure_status(reading.ring or {}) if reading.store else measure_down()
        return [*ring, *measure_store(reading.store)]

    def close(self) -> None:
        """Cancel the queries in flight."""
        self._daemon.close()
        self._member.close()


def reports_outage(measured: Sequence[Measured]) -> bool:
    """Return True if the metrics say that the daemon or the member did not respond."""
    return any(family in (UP, STORE_UP) and not samples[0].value for family, samples in measured)
