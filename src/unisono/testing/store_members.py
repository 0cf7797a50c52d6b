"""Simulated `unisono member --daemon` processes, at most one for each node."""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from unisono.store.client.member_options import DEFAULT_NAMESPACE
from unisono.store.client.url import member_socket
from unisono.testing.process import Process

PORT: Final = 7000
POLL_SECONDS: Final = 0.1
START_SECONDS: Final = 3_600.0
"""A real member would be restarted until its daemon responds."""


class StoreMembers:
    """The members that a test has started, and their settings."""

    def __init__(self, spawn: Callable[..., Process]) -> None:
        self._spawn = spawn
        self._processes: dict[int, Process] = {}
        self._options: dict[int, dict[str, Any]] = {}

    def start(self, node: int, options: dict[str, Any]) -> Process:
        """Start the member of a node, unless it is running."""
        self._options[node] = self._options.get(node, {}) | options
        process = self._processes.get(node)
        if process is None or not process.is_alive or (process.task and process.task.done()):
            process = self._processes[node] = self._spawn(node, _serve, self._options[node])
        return process

    async def stop(self, node: int) -> None:
        """Stop the member of a node cleanly, if it is running."""
        process = self._processes.get(node)
        if process is not None and process.task is not None:
            process.task.cancel()
            await asyncio.wait([process.task])


async def _serve(process: Process, options: dict[str, Any]) -> None:
    path = member_socket(None, options.get("namespace", DEFAULT_NAMESPACE))
    addresses = [f"unix:{path}", f"0.0.0.0:{PORT}"]
    while not process._state.server.node.running:
        await asyncio.sleep(POLL_SECONDS)
    async with process.member(reconnect=True, serve=addresses, timeout=START_SECONDS, **options):
        await asyncio.Event().wait()
