"""The local daemon, with replicated objects and locks, for programs without an event loop.

Interface:   `connect`, `Node`.
Invariants:  a program that uses neither objects nor locks has neither thread nor event loop.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from unisono._base.errors import ConnectionLost
from unisono._client.sync import node
from unisono._client.sync.node import TIMEOUT_SECONDS

if TYPE_CHECKING:
    from unisono._client.aio.node import Node as AsyncioNode
    from unisono._client.sync.locks import Barrier, Lock
    from unisono._client.sync.loop_thread import LoopThread
    from unisono.replicated._aio.locks import Leadership
    from unisono.replicated._aio.objects import Writes
    from unisono.replicated._aio.replica import Watch
    from unisono.replicated._core.replicated_object import Replicated


def connect(
    instance: str | os.PathLike[str] | None = None,
    *,
    protocol: str = "auto",
    reconnect: bool = False,
    timeout: float = TIMEOUT_SECONDS,
) -> Node:
    """The local daemon, to be opened by `with`.

    * `instance`: its directory; by default the environment variable UNISONO_INSTANCE, else the
      daemon of this machine.
    * `protocol`: `"stream"` (unisonod only), `"qb"` (also Corosync), or `"auto"`.
    * `reconnect`: when the daemon is lost, connect again and report a `Gap`.
    * `timeout`: seconds for connecting, joining, leaving and questions.
    """
    return Node(instance, protocol=protocol, reconnect=reconnect, timeout=timeout)


class Node(node.Node):
    """A connection to the local daemon, and what is opened through it; for any thread."""

    __slots__ = ("_beginning", "_twin")

    def __init__(
        self,
        instance: str | os.PathLike[str] | None,
        *,
        protocol: str,
        reconnect: bool,
        timeout: float,
    ) -> None:
        super().__init__(instance, protocol=protocol, reconnect=reconnect, timeout=timeout)
        self._beginning = threading.Lock()
        self._twin: tuple[LoopThread, AsyncioNode] | None = None
        """The same node in an event loop, once it is needed: it has the objects."""

    def close(self) -> None:
        """Close the connection, each group that is still joined, and each object."""
        super().close()
        with self._beginning:
            twin, self._twin = self._twin, None
        if twin is not None:
            loop, node = twin
            try:
                loop.run(node.__aexit__, None, None, None)
            except ConnectionLost:  # a forked process has nothing to close
                return
            finally:
                loop.close()

    # -- objects -----------------------------------------------------------------------------------

    def replicated(
        self,
        name: str | bytes,
        kind: type[Replicated],
        *,
        writes: Writes = "majority",
        nodes: int | None = None,
        file: str | os.PathLike[str] | None = None,
        watch: Watch | None = None,
    ) -> Any:
        """An object with equal copies in all processes that open it under this name.

        `carts = node.replicated("carts", Dict)` returns when it is in step, and keeps it open as
        long as this node; with `with`, it is closed at the end of the block. Any thread may use it.
        It has what `kind` has, but a command returns its result when that is confirmed, and what
        you read is a copy.

        The parameters are those of `unisono.Node.replicated`. The node calls `watch` in a thread of
        its own: return quickly.
        """
        from unisono._client.sync.objects import open_shared

        loop, node = self._open_twin()
        return loop.run(
            lambda: open_shared(
                loop, node, name, kind, writes=writes, nodes=nodes, file=file, watch=watch
            )
        )

    def lock(self, name: str, *, ttl: float | None = None, nodes: int | None = None) -> Lock:
        """A lock of the whole cluster: `with node.lock("report") as lock:`.

        The parameters are those of `unisono.Node.lock`.
        """
        from unisono._client.sync.locks import Lock

        loop, node = self._open_twin()
        return Lock(loop, node.lock(name, ttl=ttl, nodes=nodes))

    def leader(self, name: str, *, nodes: int | None = None) -> Iterator[Leadership]:
        """Take part in an election: `for leader in node.leader("scheduler"):`."""
        loop, node = self._open_twin()
        return loop.iterate(aiter(node.leader(name, nodes=nodes)))

    def barrier(self, name: str, parties: int, *, nodes: int | None = None) -> Barrier:
        """Wait for others: `node.barrier("loaded", 3).wait()` returns when three wait."""
        from unisono._client.sync.locks import Barrier

        loop, node = self._open_twin()
        return Barrier(loop, node.barrier(name, parties, nodes=nodes))

    # -- inside ------------------------------------------------------------------------------------

    def _make_twin(self) -> AsyncioNode:
        """For asyncio, and not open yet."""
        from unisono._client.aio.node import connect

        _ = self._opened  # UsageError if it is not
        return connect(
            self._directory,
            protocol=self.protocol,
            reconnect=self._reconnect,
            timeout=self._timeout,
        )

    def _open_twin(self) -> tuple[LoopThread, AsyncioNode]:
        from unisono._client.sync.loop_thread import LoopThread

        with self._beginning:
            if self._twin is None:
                node, loop = self._make_twin(), LoopThread()
                try:
                    loop.run(node.open)
                except BaseException:
                    loop.close()
                    raise
                self._twin = loop, node
            return self._twin
