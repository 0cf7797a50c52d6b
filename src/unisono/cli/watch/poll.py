"""Periodic status queries for the live views, with automatic reconnection."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import aclosing
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast

from unisono._base.errors import ClusterError, CsError, UnisonoError
from unisono.cli.target import Reading, Target
from unisono.cli.watch.history import History, Timestamp
from unisono.cli.watch.store_panel import HEALTHY, summarize_store
from unisono.engine.client.aio import node as aio
from unisono.engine.client.daemon_status import check_ring_status, read_status
from unisono.engine.client.discovery import status_endpoint

if TYPE_CHECKING:
    from unisono.engine.status import Status

TIMEOUT_SECONDS: Final = 2
"""Time that the live views wait for a member, for the client socket and for the status socket."""
NO_RING_STATUS: Final = "the member cannot report on its ring"
OVERDUE: Final = "The member does not answer"


def now() -> Timestamp:
    """Return the current wall-clock and monotonic time."""
    return Timestamp(time.time(), time.monotonic())


async def poll(
    target: Target, history: History, seconds: float, on_update: Callable[[], object] = lambda: None
) -> None:
    """Update `history` every `seconds` forever. Neither daemon nor member delays the other."""
    try:
        async with aclosing(target), asyncio.TaskGroup() as tasks:
            tasks.create_task(_poll_member(target, history, seconds, on_update))
            while True:
                if not (history.has_ring or target.needs_ring()):
                    history.record_absence(target.explain(""), now())
                    on_update()
                elif target.has_daemon():
                    await _follow_daemon(target, history, seconds, on_update)
                await asyncio.sleep(seconds)
    except ExceptionGroup as errors:  # such as a closed pipe, which the command handles
        raise errors.exceptions[0] from None


async def _poll_member(
    target: Target, history: History, seconds: float, on_update: Callable[[], object]
) -> None:
    loop, usual_seconds = asyncio.get_running_loop(), 0.0

    def record(reading: Reading, started: float) -> None:
        history.record_reading(reading, now(), loop.time() - started)
        if not target.has_daemon():
            if reading.ring is not None:
                history.record_status(reading.ring, now())
            else:
                history.lose_ring(NO_RING_STATUS if _is_well(reading) else "")
            on_update()

    while True:
        # The request has a far longer timeout, until which a frozen member would look healthy.
        # One that is slow each time, because it waits for its disk, must not come and go.
        started, deadline = loop.time(), TIMEOUT_SECONDS + usual_seconds
        request = asyncio.create_task(target.read())
        try:
            while not (await asyncio.wait([request], timeout=deadline))[0]:
                record(Reading(None, error=OVERDUE), started)
                deadline = seconds
        finally:
            request.cancel()
            await asyncio.wait([request])
        if reading := request.result():
            record(reading, started)
            usual_seconds = 0.0 if _is_well(reading) else loop.time() - started
        await asyncio.sleep(seconds)


def _is_well(reading: Reading) -> bool:
    return summarize_store(reading.store, reading.error, reading.outage).verdict == HEALTHY


async def _follow_daemon(
    target: Target, history: History, seconds: float, on_update: Callable[[], object]
) -> None:
    """Query the daemon until the connection fails."""
    instance = target.instance
    try:
        async with aio.connect(instance, protocol="stream", timeout=TIMEOUT_SECONDS) as node:
            while True:
                history.record_status(await _query_status(node), now())
                on_update()
                await asyncio.sleep(seconds)
    except (UnisonoError, OSError) as error:  # OSError: out of file descriptors
        if status := await _query_status_socket(instance):
            history.record_status(status, now())
        else:
            history.record_error(target.explain(error), now())
        on_update()


async def _query_status(node: aio.Node) -> Status:
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            return cast("Status", await node.status(diagnosis=True))
    except TimeoutError:
        text = f"status request timed out after {TIMEOUT_SECONDS} s"
        raise ClusterError(CsError.TIMEOUT, text) from None


async def _query_status_socket(instance: Path | None) -> Status | None:
    """Query the socket that answers even during a membership change, but lists no groups."""
    try:
        endpoint = status_endpoint(instance)
        status = await asyncio.to_thread(read_status, endpoint, TIMEOUT_SECONDS)
        check_ring_status(status)
    except (UnisonoError, OSError):
        return None
    status.pop("groups", None)
    return cast("Status", status)
