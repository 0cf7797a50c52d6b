"""Status cache: what the daemon says of itself, asked for at a bounded pace for all who scrape.

Invariants:  one question at a time, and a pause after its answer; whoever comes in between gets the
             answer that there is. A silent daemon is told of once, until it speaks again.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TypeAlias

from unisono._base.errors import ClusterError, ConnectionLost, CsError, UnisonoError, WireError
from unisono._base.limits import STREAM_FRAME_BYTES_MAX
from unisono._cli.limits import METRICS_ANSWER_SECONDS_MAX, METRICS_ASK_SECONDS_MIN
from unisono._client import aio
from unisono._client.discovery import connect_stream, fenced_endpoint
from unisono._client.metrics.metric_table import measure_silence, measure_status
from unisono._client.metrics.metrics import Measured

Measure: TypeAlias = Callable[[Path | None], Awaitable[list[Measured]]]
"""The metrics of the daemon of an instance. UnisonoError."""


async def measure_daemon(instance: Path | None) -> list[Measured]:
    """The daemon's metrics now. UnisonoError when there is none, or it takes too long."""
    seconds = METRICS_ANSWER_SECONDS_MAX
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
    """The same of unisono-fenced, which tells its status to whoever connects."""
    endpoint, loop = fenced_endpoint(instance), asyncio.get_running_loop()
    data = b""
    try:
        stream = connect_stream(endpoint)
    except ConnectionLost:
        text = f"Cannot connect to unisono-fenced at {endpoint.path}: is it running?"
        raise ConnectionLost(text) from None
    with stream:
        try:
            async with asyncio.timeout(METRICS_ANSWER_SECONDS_MAX):
                while len(data) < STREAM_FRAME_BYTES_MAX:
                    if not (chunk := await loop.sock_recv(stream, STREAM_FRAME_BYTES_MAX)):
                        break
                    data += chunk
        except TimeoutError:
            raise ClusterError(CsError.TIMEOUT) from None
    try:
        return measure_status(json.loads(data))
    except ValueError:
        raise WireError(f"{endpoint} does not tell a status") from None


class StatusCache:
    """Asks one daemon, within a task group of its owner's."""

    __slots__ = (
        "_answered_at", "_instance", "_is_silent", "_loop", "_measure", "_question", "_tasks",
        "_tell",
    )  # fmt: skip

    def __init__(
        self,
        instance: Path | None,
        tasks: asyncio.TaskGroup,
        tell: Callable[[str], None],
        measure: Measure | None = None,
    ) -> None:
        """`tell` hears, in words, when the daemon falls silent and when it answers again.

        `measure` asks another daemon than unisonod.
        """
        self._measure = measure
        self._instance = instance
        self._tasks = tasks
        self._tell = tell
        self._loop = asyncio.get_running_loop()
        self._question: asyncio.Task[list[Measured]] | None = None
        self._answered_at = 0.0
        self._is_silent = False

    async def answer(self) -> list[Measured]:
        """The daemon's metrics, a moment old at most; those of silence when it does not answer."""
        question = self._question
        if question is None or (question.done() and self._may_ask()):
            question = self._question = self._tasks.create_task(self._ask())
        # Who asked first may be ended; the others still wait for the same answer.
        return await asyncio.shield(question)

    def close(self) -> None:
        """Wait for no answer any more."""
        if self._question is not None:
            self._question.cancel()

    def _may_ask(self) -> bool:
        return self._loop.time() - self._answered_at >= METRICS_ASK_SECONDS_MIN

    async def _ask(self) -> list[Measured]:
        try:
            measured = await (self._measure or measure_daemon)(self._instance)
        except (UnisonoError, OSError) as reason:  # OSError: no descriptor is left to ask with
            if not self._is_silent:
                self._tell(f"no answer: {reason}")
            self._is_silent = True
            return measure_silence()
        else:
            if self._is_silent:
                self._tell("the daemon answers again")
            self._is_silent = False
            return measured
        finally:
            self._answered_at = self._loop.time()
