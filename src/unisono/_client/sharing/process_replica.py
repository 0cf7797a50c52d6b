"""The replica that the connections of one process share.

A process can join a group only once, so it has at most one replica of a namespace per daemon. The
first node that needs it runs it, and later nodes are its clients, from any thread. If the first
node is closed before them, a successor node keeps the replica running on the same event loop.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Hashable
from contextlib import suppress
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from unisono._base.errors import ConnectionLost, UnisonoError

if TYPE_CHECKING:
    from unisono._client.sharing.interfaces import SharingNode
    from unisono._os.watched_socket import Socket

RETRY_SECONDS: Final = 0.01

_lock: Final = threading.Lock()
_replicas: Final[WeakValueDictionary[Hashable, ProcessReplica]] = WeakValueDictionary()


class ProcessReplica:
    """A node that runs a replica, and the number of nodes that use it."""

    def __init__(self, node: SharingNode) -> None:
        self.node = node
        self.loop = asyncio.get_running_loop()
        self._users = 1
        self._has_ended = False
        self._is_unused = asyncio.Event()
        self._keeper: asyncio.Task[None] | None = None
        self._on_end: Callable[[], object] | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._close_gateway: Callable[[], object] = lambda: None

    @classmethod
    async def enter(cls, key: Hashable, node: SharingNode) -> ProcessReplica:
        """Become a user of the replica `key`. If there is none, `node` is to run it."""
        while True:
            with _lock:
                replica = _replicas.get(key)
                if replica is None or replica.has_ended:
                    replica = _replicas[key] = cls(node)
                    return replica
                if replica._users:
                    replica._users += 1
                    return replica
            await asyncio.sleep(RETRY_SECONDS)  # it is still leaving the group

    @property
    def has_ended(self) -> bool:
        """Whether the replica is gone for good."""
        return self._has_ended or self.loop.is_closed()

    def leave(self) -> bool:
        """Undo `enter`, and return True if no user is left."""
        with _lock:
            self._users -= 1
            return not self._users

    def end(self) -> None:
        """Disconnect the remaining users, which then start another replica."""
        self._has_ended = True
        self._is_unused.set()
        self._close_gateway()

    # -- clients -----------------------------------------------------------------------------------

    def dial(self) -> Socket:
        """Open a connection to the replica from any thread. Raises OSError."""
        from unisono._client.sharing.pipe import open_pipe

        ours, theirs = open_pipe(self.loop)
        try:
            self.loop.call_soon_threadsafe(self._start_accepting, theirs)
        except RuntimeError as error:  # the loop is closed
            raise ConnectionRefusedError from error
        return ours

    def _start_accepting(self, stream: Socket) -> None:
        task = self.loop.create_task(self._accept(stream))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _accept(self, stream: Socket) -> None:
        from unisono.replicated._server.gateway.server import Gateway

        is_accepted = False
        try:
            if self.has_ended:
                return
            member = await self.node._start_member()
            name = await self.node._cluster_name()
            seconds = await member.failure_detection_seconds()
            if self._has_ended:
                return
            if not isinstance(gateway := member.catalog.feed, Gateway):
                self._close_gateway()
                gateway = Gateway(member, name, seconds)
                gateway.is_internal, self._close_gateway = True, gateway.close
            gateway.accept(stream, "this process")
            is_accepted = True
        except ConnectionLost:
            self.end()
        except UnisonoError:
            return  # the client retries
        finally:
            if not is_accepted:
                stream.close()

    # -- outliving the first node ------------------------------------------------------------------

    def keep_running(self, successor: SharingNode) -> None:
        """Let `successor` run the replica until `stop` is called or the event loop ends."""
        self.node = successor
        self._keeper = self.loop.create_task(self._keep())

    async def _keep(self) -> None:
        try:
            await self._is_unused.wait()
        finally:
            self._close_gateway()
            try:
                await self.node.__aexit__(None, None, None)
            finally:
                self.end()

    def defer(self, stop_loop: Callable[[], object]) -> bool:
        """Leave it to the last user to call `stop_loop`. Return False if the loop is not needed."""
        with _lock:
            if self._users and self._keeper is not None and not self.has_ended:
                self._on_end = stop_loop
            return self._on_end is not None

    async def stop(self) -> None:
        """Close the successor, from any thread, after the last user has left."""
        with suppress(RuntimeError):  # the loop is closed
            self.loop.call_soon_threadsafe(self._is_unused.set)
        while not self.has_ended and self.loop.is_running():
            await asyncio.sleep(RETRY_SECONDS)
        if self._on_end is not None:
            await asyncio.to_thread(self._on_end)
