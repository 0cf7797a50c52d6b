"""Simulated `unisono member --daemon` processes, at most one for each node and namespace."""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from unisono._client.url import Url
from unisono.replicated._client.member_options import DEFAULT_NAMESPACE
from unisono.testing.process import Process

PORT: Final = 7000
POLL_SECONDS: Final = 0.1
START_SECONDS: Final = 3_600.0
"""A real member would be restarted until its daemon responds."""


class StoreMembers:
    """Starts members when the test asks for them, or when a client of a daemon finds none."""

    def __init__(self, spawn: Callable[..., Process]) -> None:
        self._spawn = spawn
        self._processes: dict[tuple[int, str], Process] = {}
        self._options: dict[int, dict[str, Any]] = {}
        """The settings of the members that the test has started. Clients never replace those."""

    def start(self, node: int, options: dict[str, Any]) -> Process:
        """Start the member of the default namespace, unless it is running."""
        self._options[node] = self._options.get(node, {}) | options
        return self._ensure(node, DEFAULT_NAMESPACE, self._options[node])

    async def stop(self, node: int) -> None:
        """Stop the member of the default namespace cleanly, if it is running."""
        process = self._processes.get((node, DEFAULT_NAMESPACE))
        if process is not None and process.task is not None:
            process.task.cancel()
            await asyncio.wait([process.task])

    def find(self, node: int, url: Url) -> str:
        """Return the address for a client of the node's daemon, starting a member if necessary."""
        namespace = url.namespace or DEFAULT_NAMESPACE
        if url.start and not (namespace == DEFAULT_NAMESPACE and node in self._options):
            self._ensure(node, namespace, {"voters": url.voters})
        return _local_address(namespace)

    def _ensure(self, node: int, namespace: str, options: dict[str, Any]) -> Process:
        process = self._processes.get((node, namespace))
        if process is None or not process.is_alive or (process.task and process.task.done()):
            process = self._spawn(node, _serve, namespace, options)
            self._processes[node, namespace] = process
        return process


def _local_address(namespace: str) -> str:
    return f"unix:/run/unisono-member/{namespace}.sock"


async def _serve(process: Process, namespace: str, options: dict[str, Any]) -> None:
    addresses = [_local_address(namespace)]
    if namespace == DEFAULT_NAMESPACE:
        addresses.append(f"0.0.0.0:{PORT}")
    while not process._state.server.node.running:
        await asyncio.sleep(POLL_SECONDS)
    async with process.member(
        reconnect=True, namespace=namespace, serve=addresses, timeout=START_SECONDS, **options
    ):
        await asyncio.Event().wait()
