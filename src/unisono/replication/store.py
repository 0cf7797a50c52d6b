"""The asyncio interface to a log in a data directory."""

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Final, TypeAlias, TypeVar

from unisono._base.errors import StorageError
from unisono._base.inline_calls import run_inline
from unisono._os import forks, native
from unisono._os.ticks import until_tick
from unisono.replication.interfaces import FilesLost, Loader, Store
from unisono.replication.protocol.settings import Space
from unisono.replication.protocol.storage import Contents, Transaction, Volume
from unisono.replication.storage.layout import LogFiles
from unisono.replication.storage.log_store import FILE_CHECK_SECONDS, LogStore
from unisono.replication.storage.records import storage_errors

_T = TypeVar("_T")
_Done: TypeAlias = Callable[[BaseException | None], object]

store_factory: Final[ContextVar[Callable[[LogFiles, bytes], Store] | None]] = ContextVar(
    "unisono_store_factory", default=None
)
"""A substitute for the SQLite store, called with the files and the name of the log."""


def open_store(data_dir: Path, log_name: bytes) -> Store:
    """Return the store of a log. No I/O happens until its `open` method is called.

    Args:
        data_dir: The member's data directory.
        log_name: The name of the log's process group. A directory accepts only the first name.
    """
    return (store_factory.get() or ThreadedStore)(LogFiles(data_dir.absolute()), log_name)


class ThreadedStore:
    """A `LogStore` with a thread of its own. Cancelling a caller does not cancel its call."""

    def __init__(self, files: LogFiles, name: bytes) -> None:
        self.location = str(files.directory)
        self._log = LogStore(files, name)
        self._thread: _StoreThread | None = None
        self._context = copy_context()
        self._inline_write: asyncio.Task[None] | None = None
        self._closed: asyncio.Future[None] | None = None

    async def open(self, load: Loader | None = None) -> Contents:
        """Lock and verify the store, creating it if necessary. Raises StorageError."""
        # A simulation also delivers messages, and so starts writes, while no loop is running.
        self._context, self._loop = copy_context(), asyncio.get_running_loop()
        if not run_inline.get() and self._thread is None:
            with storage_errors("open", Path(self.location)):
                self._thread = _StoreThread(self._log)
            forks.watch(self)
        try:
            contents = await self._call(partial(self._log.read, streams=load is not None))
            if load is not None:
                await load(contents)
            await self._accept()
        except StorageError:
            await self.close()
            raise
        return contents

    async def _accept(self) -> None:
        await self._call(self._log.accept)

    async def reserve(self, space: Space) -> Volume | None:
        """Keep up to `space` from other programs, and measure the volume. Raises StorageError."""
        if self._thread is None:
            return None
        return await self._thread.call(partial(self._log.reserve, space))

    async def watch(self) -> None:
        """Raise FilesLost once the files have gone. A simulation's files are not watched."""
        while self._thread is not None:
            if await self._thread.call(self._log.has_lost_files):
                raise FilesLost(
                    f"the data in {self.location} has been deleted, moved or replaced: put it "
                    "back, or restart with an empty directory if the others have the data"
                )
            await asyncio.sleep(until_tick(FILE_CHECK_SECONDS))

    def begin_write(self, transaction: Transaction, done: _Done) -> None:
        """Start a `write`, and have the loop call `done` with its error or None."""
        if not forks.IS_CHECKED[0]:
            forks.check()
        if (thread := self._thread) is not None:
            thread.on_written = done
            thread.jobs.put(transaction)
        else:
            task = self._context.run(self._loop.create_task, self.write(transaction))
            task.add_done_callback(
                partial(self._on_inline_write, done), context=self._context.copy()
            )
            self._inline_write = task

    def _on_inline_write(self, done: _Done, task: asyncio.Task[None]) -> None:
        error = asyncio.CancelledError() if task.cancelled() else task.exception()
        if task is self._inline_write:
            done(error)

    async def write(self, transaction: Transaction) -> None:
        """Make a transaction durable. After StorageError, the caller may try it again."""
        await self._call(partial(self._log.write, transaction))

    async def close(self) -> None:
        """Wait for any write in progress and release the store. This is idempotent."""
        forks.check()
        task, self._inline_write = self._inline_write, None
        if task is not None:
            task.cancel()
        thread, self._thread = self._thread, None
        if thread is not None:
            self._closed = thread.stop()
        if self._closed is None:
            self._log.close()
        else:
            await asyncio.shield(self._closed)

    def disown(self) -> None:
        """Forget the thread, which does not exist in a forked child."""
        if self._thread is not None:
            self._thread.close_pipe()
        self._thread = self._closed = None

    async def _call(self, function: Callable[[], _T]) -> _T:
        forks.check()
        if self._thread is not None:
            return await self._thread.call(function)
        if not run_inline.get():
            raise StorageError(f"cannot write to {self.location}: it is not open in this process")
        try:
            return function()
        finally:
            self._log.checkpoint_if_due()


class UnsyncedStore(ThreadedStore):
    """A store that does not wait for the disk, for tests whose data need not outlive the kernel."""

    async def _accept(self) -> None:
        await super()._accept()
        await self._call(self._log.disable_fsync)

    async def reserve(self, space: Space) -> Volume | None:
        """Return None, so that the result of a test does not depend on the host's free space."""
        return None


class _StoreThread:
    """The thread that uses a `LogStore`.

    It reports writes through a pipe, which costs the loop one system call and no future.
    """

    def __init__(self, log: LogStore) -> None:
        self.jobs: SimpleQueue[Transaction | Callable[[], None] | None]
        self.jobs = native.original("queue", "SimpleQueue")()
        """Callers wait for each job, so the queue stays short."""
        self.on_written: _Done = lambda error: None
        self._reader, self._writer = os.pipe()
        os.set_blocking(self._reader, False)
        self._log = log
        self._error: Exception | None = None
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(self._reader, self._on_signal)
        # Use a daemon thread, so that a hung disk does not keep the process from exiting. Under
        # gevent it must be a real one too, or waiting for a job or the disk would stop the loop.
        native.start_thread(partial(copy_context().run, self._serve), "unisono-store")

    def call(self, function: Callable[[], _T]) -> asyncio.Future[_T]:
        future: asyncio.Future[_T] = self._loop.create_future()
        self.jobs.put(partial(_run, function, future))
        return future

    def stop(self) -> asyncio.Future[None]:
        """Close the log after the queued jobs, and let the thread exit."""
        self._loop.remove_reader(self._reader)
        self.jobs.put(self.close_pipe)
        closed = self.call(self._log.close)
        self.jobs.put(None)
        return closed

    def close_pipe(self) -> None:
        os.close(self._reader)
        os.close(self._writer)

    def _on_signal(self) -> None:
        os.read(self._reader, 1)
        error, self._error = self._error, None
        self.on_written(error)

    def _serve(self) -> None:
        while job := self.jobs.get():
            if isinstance(job, Transaction):
                try:
                    self._log.write(job)
                except Exception as error:  # noqa: BLE001  # passed to the caller
                    self._error = error
                os.write(self._writer, b"\0")
            else:
                job()
            del job  # a transaction or the store's contents can be large
            # Checkpoint after replying, while the acknowledgement is travelling to the peers.
            self._log.checkpoint_if_due()
            while self.jobs.empty() and self._log.collect_garbage():
                pass


def _run(function: Callable[[], _T], future: asyncio.Future[_T]) -> None:
    try:
        resolve = partial(future.set_result, function())
    except Exception as error:  # noqa: BLE001  # raised again in the caller
        resolve = partial(future.set_exception, error)
    with suppress(RuntimeError):  # the loop is closed, so the caller is gone
        future.get_loop().call_soon_threadsafe(lambda: future.done() or resolve())
