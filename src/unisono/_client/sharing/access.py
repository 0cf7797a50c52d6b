"""The choice of the replica through which a node from `connect` uses objects and locks.

In order of preference, that is the standalone member on top of the node's daemon, the replica that
another node of this process runs, or one that the node runs itself. All of them replicate the same
log, so the choice does not affect which data the node sees.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Hashable
from contextlib import suppress
from typing import TYPE_CHECKING

from unisono._base.errors import UnisonoError, UsageError
from unisono._base.inline_calls import run_inline
from unisono._client.discovery import member_socket
from unisono._client.sharing.process_replica import ProcessReplica

if TYPE_CHECKING:
    from unisono._client.sharing.interfaces import SharingNode
    from unisono._os.watched_socket import Socket
    from unisono.replicated._client.remote.client import Client


class ReplicaAccess:
    """One open node's use of a replica."""

    def __init__(self, node: SharingNode) -> None:
        self.client: Client | None = None
        self._node = node
        self._lock = asyncio.Lock()
        self._replica: ProcessReplica | None = None
        self._bequeathed: ProcessReplica | None = None
        self._task: asyncio.Task[None] | None = None

    async def find_client(self) -> Client | None:
        """Return the client to use, or None if the node is to use a replica of its own."""
        async with self._lock:
            if self.client is None and not self._is_owner:
                client = await self._create_client()
                if client is not None:
                    await client.open()
                self.client = client
            return self.client

    async def find_owner(self) -> SharingNode:
        """Return the node that runs this process's replica, which by default is this one.

        Raises:
            UsageError: If that node belongs to another event loop.
        """
        async with self._lock:
            replica = await self._enter()
        if replica.loop is not asyncio.get_running_loop():
            raise UsageError(
                "another connection of this process runs the replica of this namespace: use "
                "`store` and `serve` on that connection"
            )
        return replica.node

    @property
    def _is_owner(self) -> bool:
        replica = self._replica
        return replica is not None and replica.node is self._node and not replica.has_ended

    async def _create_client(self) -> Client | None:
        node = self._node
        options, _ = node._member_options, node._control_connection  # raises unless it is open
        if not (options.joins_on_open or run_inline.get()):  # simulations have no real sockets
            path = member_socket(node._directory, options.namespace)
            # The socket of a member that has crashed counts too: its supervisor will restart it.
            if await asyncio.to_thread(os.path.exists, path):
                from unisono.replicated._client.remote.client import client

                return client(f"unix:{path}", namespace=options.namespace, timeout=node._timeout)
        await self._enter()
        if self._is_owner:
            return None
        from unisono.replicated._client.remote.client import Client

        return Client(["the replica in this process"], self._dial, node._timeout)

    async def _enter(self) -> ProcessReplica:
        if self._replica is not None and self._replica.has_ended:
            await self.leave()
        if self._replica is None:
            self._replica = await ProcessReplica.enter(self._key, self._node)
        ours, theirs = self._node._member_options, self._replica.node._member_options
        if ours.data_dir not in (None, theirs.data_dir):
            raise UsageError(
                f"cannot use data_dir={str(ours.data_dir)!r}: another connection of this process "
                f"already runs the replica of the namespace {ours.namespace!r} in "
                f"{theirs.data_dir or 'memory'}; pass the same `data_dir` to both"
            )
        return self._replica

    @property
    def _key(self) -> Hashable:
        node = self._node
        simulation = run_inline.get() and asyncio.get_running_loop()
        directory = node._directory and node._directory.absolute()
        process = node._control_connection.core.me
        return simulation, directory, process, node._member_options.namespace

    async def _dial(self, _address: str) -> Socket:
        """Connect to the process's replica. If it has ended, this node starts the next one."""
        try:
            return (await self._enter()).dial()
        except UnisonoError as error:
            raise ConnectionRefusedError(str(error)) from error

    # -- closing -----------------------------------------------------------------------------------

    async def close_client(self) -> None:
        """Release the client's locks and close it."""
        client, self.client = self.client, None
        if client is not None:
            await client.close()

    async def leave(self) -> None:
        """Stop using the process's replica. If others still need it, take it from the node."""
        replica, is_owner = self._replica, self._is_owner
        if replica is None:
            return
        if not is_owner:
            self._replica = None
            if replica.leave():
                await replica.stop()
            return
        async with self._node._member_lock:  # a client may be starting the replica
            if not replica.leave():
                self._replica, self._bequeathed = None, replica
                replica.keep_running(self._node._create_successor())

    def defer(self, stop_loop: Callable[[], object]) -> bool:
        """Return True if the closed node's loop is still needed. `stop_loop` is called later."""
        return self._bequeathed is not None and self._bequeathed.defer(stop_loop)

    def abort(self) -> None:
        """Give up whatever is left, because the node's connections are being closed."""
        with suppress(RuntimeError):  # there is no event loop in a forked child
            loop = asyncio.get_running_loop()
            if self._is_owner and self._replica is not None:
                self._replica.end()
                self._replica = None
            if self.client is not None or self._replica is not None:
                self._task = loop.create_task(self._close_late())

    async def _close_late(self) -> None:
        try:
            await self.close_client()
        finally:
            await self.leave()
