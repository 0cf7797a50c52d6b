"""Locks, leaders and barriers of a cluster, for programs without an event loop.

Interface:   `Lock`, `Barrier`; `Node.lock` and `Node.barrier` make them.
Invariants:  no thread can be stopped from outside: whoever has lost a lock hears of it when he
             asks, and at the end of the block.
See also:    `unisono.replicated._aio.locks` has and loses them.
"""

from __future__ import annotations

import asyncio
from types import TracebackType
from typing import TYPE_CHECKING, Self

from unisono._base.errors import LockLost
from unisono.replicated._aio import locks

if TYPE_CHECKING:
    from unisono._client.sync.loop_thread import LoopThread


class Lock:
    """A lock that one thread of the whole cluster has at a time; made by `Node.lock`.

    `with node.lock("report") as lock:` waits for it. It ends when its process dies or leaves the
    cluster, and then the next one gets it. A process that is cut off from most of the nodes loses
    it, too. Its block goes on, because nothing can stop a thread: call `lock.check()` before each
    step that must not be done by two. A block that has lost its lock ends with `LockLost`.

    Give `lock.token` to what the lock protects, and let it refuse tokens smaller than the largest
    that it has seen: a process can be suspended after it has checked.
    """

    def __init__(self, loop: LoopThread, lock: locks.Lock) -> None:
        self._loop = loop
        self._lock = lock
        self._watch: asyncio.Future[str] | None = None

    @property
    def token(self) -> int:
        """Larger than that of everybody who had this lock before; 0 while it is not held."""
        return self._lock.token

    def acquire(self, *, wait: bool = True) -> bool:
        """Get the lock, and wait for it if `wait`; whether it is held. `release` it afterwards."""
        return self._loop.run(self._acquire, wait)

    def release(self) -> None:
        """Give it back: the next one gets it soon. Harmless if it is lost."""
        self._loop.run(self._release)

    def check(self) -> None:
        """Ask the cluster; LockLost if the lock is somebody else's by now."""
        self._loop.run(self._lock.check)

    def __enter__(self) -> Self:
        self.acquire()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        reason = self._loop.run(self._release)
        if reason and error is None:
            raise LockLost(reason)

    async def _acquire(self, wait: bool) -> bool:
        is_held = await self._lock.acquire(wait=wait)
        if is_held:
            self._watch = asyncio.ensure_future(self._lock.lost())
        return is_held

    async def _release(self) -> str:
        """Why it was lost before, if it was."""
        watch, self._watch = self._watch, None
        self._lock.release()
        if watch is None:
            return ""
        if watch.done():
            return watch.result()
        watch.cancel()
        return ""


class Barrier:
    """A place where threads of the cluster wait for each other; made by `Node.barrier`."""

    def __init__(self, loop: LoopThread, barrier: locks.Barrier) -> None:
        self._loop = loop
        self._barrier = barrier

    def wait(self) -> None:
        """Wait until as many threads wait here as there are parties; then all go on."""
        self._loop.run(self._barrier.wait)
