"""The asyncio interface to a log in a data directory."""

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final, TypeAlias, TypeVar

from unisono._base.errors import StorageError
from unisono._base.inline_calls import run_inline
from unisono._os import forks
from unisono.replicated._log.interfaces import Loader, Store
from unisono.replicated._log.protocol.storage import Contents, Transaction
from unisono.replicated._log.storage.layout import LogFiles
from unisono.replicated._log.storage.log_store import LogStore

_T = TypeVar("_T")
_Call: TypeAlias = tuple[Callable[[], Any], asyncio.Future[Any]]

store_factory: Final[ContextVar[Callable[[LogFiles, bytes], Store] | None]] = ContextVar(
    "unisono_store_factory", default=None
)
"""A substitute for the SQLite store, called with the files and the name of the log."""


def open_store(data_dir: Path, log_name: bytes, *, is_main: bool = True) -> Store:
    """Return the store of a log. No I/O happens until its `open` method is called.

    Args:
        data_dir: The member's data directory.
        log_name: The name of the log's process group.
        is_main: Whether this is the member's main log, which locks the directory and ties it to
            `log_name`. Pass False for the log of a mergeable object, once the main log is open.
    """
    data_dir = data_dir.absolute()
    files = LogFiles(data_dir) if is_main else LogFiles.of_object(data_dir, log_name)
    return (store_factory.get() or ThreadedStore)(files, log_name)


class ThreadedStore:
    """A `LogStore` with a thread of its own. Cancelling a caller does not cancel its call."""

    def __init__(self, files: LogFiles, name: bytes) -> None:
        self.location = str(files.directory if files.is_main else files.database)
        self._log = LogStore(files, name)
        self._calls: SimpleQueue[_Call | None] | None = None
        """The running thread's queue. Callers await each call, so it stays short."""
        self._closed: asyncio.Future[None] | None = None

    async def open(self, load: Loader | None = None) -> Contents:
        """Lock and verify the store, creating it if necessary. Raises StorageError."""
        if not run_inline.get() and self._calls is None:
            self._calls = SimpleQueue()
            arguments = self._serve, self._calls
            # Use a daemon thread, so that a hung disk does not keep the process from exiting.
            threading.Thread(
                None, copy_context().run, "unisono-store", arguments, daemon=True
            ).start()
            forks.watch(self)
        try:
            contents = await self._call(self._read)
            if load is not None:
                await load(contents)
            await self._accept()
        except StorageError:
            await self.close()
            raise
        return contents

    async def _accept(self) -> None:
        await self._call(self._log.accept)

    def _read(self) -> Contents:
        contents = self._log.read()
        if contents.damage or contents.metadata is None:
            return contents
        return contents._replace(
            chunks=_drain(deque(contents.chunks)), entries=_drain(deque(contents.entries))
        )

    async def write(self, transaction: Transaction) -> None:
        """Make a transaction durable. After StorageError, the caller may try it again."""
        await self._call(partial(self._log.write, transaction))

    async def close(self) -> None:
        """Wait for any write in progress and release the store. This is idempotent."""
        calls, self._calls = self._calls, None
        if calls is not None:
            self._closed = asyncio.get_running_loop().create_future()
            calls.put((self._log.close, self._closed))
            calls.put(None)
        if self._closed is None:
            self._log.close()
        else:
            await asyncio.shield(self._closed)

    def disown(self) -> None:
        """Forget the thread, which does not exist in a forked child."""
        self._calls = self._closed = None

    async def _call(self, function: Callable[[], _T]) -> _T:
        if self._calls is not None:
            future: asyncio.Future[_T] = asyncio.get_running_loop().create_future()
            self._calls.put((function, future))
            return await future
        if not run_inline.get():
            raise StorageError(f"cannot write to {self.location}: it is not open in this process")
        try:
            return function()
        finally:
            self._log.checkpoint_if_due()

    def _serve(self, calls: SimpleQueue[_Call | None]) -> None:
        while call := calls.get():
            _run(*call)
            del call  # a transaction or the store's contents can be large
            # Checkpoint after replying, while the acknowledgement is travelling to the peers.
            self._log.checkpoint_if_due()


def _run(function: Callable[[], _T], future: asyncio.Future[_T]) -> None:
    try:
        resolve = partial(future.set_result, function())
    except Exception as error:  # noqa: BLE001  # raised again in the caller
        resolve = partial(future.set_exception, error)
    with suppress(RuntimeError):  # the loop is closed, so the caller is gone
        future.get_loop().call_soon_threadsafe(lambda: future.done() or resolve())


def _drain(items: deque[_T]) -> Iterator[_T]:
    """Yield and release the items, so that memory need not hold both them and the state."""
    while items:
        yield items.popleft()
