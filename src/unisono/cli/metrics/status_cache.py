"""A cache that limits how often scrapes query the daemon.

At most one query is in flight, and its result is reused for a short time. An outage is logged once
when it starts and once when it ends.
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TypeAlias

from unisono._base.errors import ClusterError, CsError, UnisonoError
from unisono._daemon.metrics import Measured
from unisono.cli.limits import METRICS_QUERY_INTERVAL_SECONDS, METRICS_TIMEOUT_SECONDS
from unisono.engine.client.aio import node as aio
from unisono.engine.client.daemon_status import read_status
from unisono.fencing.paths import fenced_endpoint
from unisono.store.metrics import measure_down, measure_status

Measure: TypeAlias = Callable[[Path | None], Awaitable[list[Measured]]]
"""A function that fetches the metrics of the daemon in an instance directory."""


async def measure_daemon(instance: Path | None) -> list[Measured]:
    """Fetch the metrics of unisonod. Raises UnisonoError if it is unreachable or times out."""
    seconds = METRICS_TIMEOUT_SECONDS
    try:
        async with (
            asyncio.timeout(seconds),
            aio.connect(instance, protocol="stream", timeout=seconds) as node,
        ):
            status = await node.status()
    except TimeoutError:
        raise ClusterError(CsError.TIMEOUT) from None
    return measure_status(status)


async def measure_fenced(instance: Path | None) -> list[Measured]:
    """Fetch the metrics of unisono-fenced, which sends its status to every client that connects."""
    endpoint = fenced_endpoint(instance)
    return measure_status(await asyncio.to_thread(read_status, endpoint, METRICS_TIMEOUT_SECONDS))


class StatusCache:
    """The most recent metrics of one daemon. Queries run in the caller's task group."""

    __slots__ = (
        "_updated_at", "_instance", "_is_down", "_loop", "_measure", "_query", "_tasks",
        "_log",
    )  # fmt: skip

    def __init__(
        self,
        instance: Path | None,
        tasks: asyncio.TaskGroup,
        log: Callable[[str], None],
        measure: Measure | None = None,
    ) -> None:
        """Create an empty cache.

        Args:
            instance: The daemon's instance directory, or None for the default.
            tasks: The task group in which to run queries.
            log: Called with a message when the daemon stops or resumes responding.
            measure: The function that fetches the metrics. By default, unisonod is queried.
        """
        self._measure = measure
        self._instance = instance
        self._tasks = tasks
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._query: asyncio.Task[list[Measured]] | None = None
        self._updated_at = 0.0
        self._is_down = False

    async def get(self) -> list[Measured]:
        """Return recent metrics, or only `unisono_up 0` if the daemon does not respond."""
        query = self._query
        if query is None or (query.done() and self._is_expired()):
            query = self._query = self._tasks.create_task(self._refresh())
        # Cancelling one caller must not cancel the query that other callers are waiting for.
        return await asyncio.shield(query)

    def close(self) -> None:
        """Cancel the query in flight, if there is one."""
        if self._query is not None:
            self._query.cancel()

    def _is_expired(self) -> bool:
        return self._loop.time() - self._updated_at >= METRICS_QUERY_INTERVAL_SECONDS

    async def _refresh(self) -> list[Measured]:
        try:
            measured = await (self._measure or measure_daemon)(self._instance)
        except (UnisonoError, OSError) as error:  # OSError: out of file descriptors
            if not self._is_down:
                self._log(f"cannot query the daemon: {error}")
            self._is_down = True
            return measure_down()
        else:
            if self._is_down:
                self._log("the daemon is responding again")
            self._is_down = False
            return measured
        finally:
            self._updated_at = self._loop.time()
