"""Periodic status queries for the live views, with automatic reconnection."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import TYPE_CHECKING, cast

from unisono._base.errors import ClusterError, CsError, UnisonoError
from unisono._cli.limits import WATCH_TIMEOUT_SECONDS
from unisono._cli.watch.history import History, Timestamp
from unisono._client.aio import node as aio
from unisono._client.daemon_status import check_ring_status, read_status
from unisono._client.discovery import status_endpoint

if TYPE_CHECKING:
    from unisono._base.status import Status


def now() -> Timestamp:
    """Return the current wall-clock and monotonic time."""
    return Timestamp(time.time(), time.monotonic())


async def poll(instance: Path | None, history: History, seconds: float) -> AsyncIterator[None]:
    """Query the daemon every `seconds` forever, and yield after each update of `history`."""
    while True:
        try:
            async with aio.connect(
                instance, protocol="stream", timeout=WATCH_TIMEOUT_SECONDS
            ) as node:
                while True:
                    history.record_status(await _query_status(node), now())
                    yield
                    await asyncio.sleep(seconds)
        except (UnisonoError, OSError) as error:  # OSError: out of file descriptors
            if status := await _query_status_socket(instance):
                history.record_status(status, now())
            else:
                history.record_error(str(error), now())
            yield
        await asyncio.sleep(seconds)


async def _query_status(node: aio.Node) -> Status:
    try:
        async with asyncio.timeout(WATCH_TIMEOUT_SECONDS):
            return cast("Status", await node.status(diagnosis=True))
    except TimeoutError:
        text = f"status request timed out after {WATCH_TIMEOUT_SECONDS} s"
        raise ClusterError(CsError.TIMEOUT, text) from None


async def _query_status_socket(instance: Path | None) -> Status | None:
    """Query the socket that answers even during a membership change, but lists no groups."""
    try:
        endpoint = status_endpoint(instance)
        status = await asyncio.to_thread(read_status, endpoint, WATCH_TIMEOUT_SECONDS)
        check_ring_status(status)
    except (UnisonoError, OSError):
        return None
    status.pop("groups", None)
    return cast("Status", status)
