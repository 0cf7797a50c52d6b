"""Each library as a producer and as a worker, configured for the most empty jobs per second."""

import asyncio
import os
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, Final, Protocol

PADDING: Final = "x" * 100
CONCURRENCY: Final = 64
"""The jobs in progress in one process, in the libraries that use asyncio."""
DRAMATIQ_THREADS: Final = 16
PREFETCH: Final = 128
"""The jobs that one process may hold, in the libraries that fetch them in batches."""
POLL_SECONDS: Final = 0.01
"""The longest pause of the workers that poll. Their defaults are 0.5 s and 1 s."""
Handler = Callable[[int, float], None]
"""Receives a job's number, and the time just before it was put."""


class Library(Protocol):
    def put(self, numbers: range) -> None:
        """Add jobs, in whichever way is fastest."""

    def start(self) -> None:
        """Begin to work in the background."""

    def stop(self) -> None:
        """Finish the jobs in progress."""


def make_job(number: int) -> dict[str, Any]:
    return {"number": number, "put_at": time.monotonic(), "padding": PADDING}


class Asynchronous:
    """A library that runs on an event loop, in a thread of its own."""

    def __init__(self, address: str, handle: Handler) -> None:
        self._handle, self._stack = handle, AsyncExitStack()
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()
        self._run(self._open(address))

    def _run(self, coroutine: Coroutine[Any, Any, None]) -> None:
        asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    def put(self, numbers: range) -> None:
        self._run(self._put(numbers))

    def start(self) -> None:
        self._stop = asyncio.Event()
        self._working = asyncio.run_coroutine_threadsafe(self._work(), self._loop)

    def stop(self) -> None:
        self._loop.call_soon_threadsafe(self._stop.set)
        self._working.result()

    async def _open(self, address: str) -> None:
        raise NotImplementedError

    async def _put(self, numbers: range) -> None:
        raise NotImplementedError

    async def _work(self) -> None:
        """Process jobs until `_stop` is set."""
        raise NotImplementedError


class Unisono(Asynchronous):
    async def _open(self, address: str) -> None:
        import unisono

        cluster = await self._stack.enter_async_context(unisono.connect(address))
        self._queue = await cluster.open("jobs", unisono.Queue)

    async def _put(self, numbers: range) -> None:
        await asyncio.gather(*(self._queue.put(make_job(number)) for number in numbers))

    async def _work(self) -> None:
        async def handler(job: Any) -> None:
            self._handle(job.value["number"], job.value["put_at"])

        consume = partial(self._queue.consume, handler, stop=self._stop)
        await asyncio.gather(*(consume() for _ in range(CONCURRENCY)))


class BlockingUnisono(Unisono):
    """One job at a time, with a commit for each."""

    prefetch = 1

    def __init__(self, address: str, handle: Handler) -> None:
        from unisono import blocking

        super().__init__(address, handle)
        self._jobs = self._stack.enter_context(blocking.connect(address)).open(
            "jobs", blocking.Queue
        )

    def start(self) -> None:
        def handler(job: Any) -> None:
            self._handle(job.value["number"], job.value["put_at"])

        self._flag = threading.Event()
        consume = partial(self._jobs.consume, handler, stop=self._flag, prefetch=self.prefetch)
        self._thread = threading.Thread(target=consume)
        self._thread.start()

    def stop(self) -> None:
        self._flag.set()
        self._thread.join()


class PrefetchingUnisono(BlockingUnisono):
    prefetch = PREFETCH


class Procrastinate(Asynchronous):
    async def _open(self, address: str) -> None:
        import procrastinate

        # Twelve pools must fit into PostgreSQL's default of 100 connections.
        connector = procrastinate.PsycopgConnector(conninfo=address, min_size=6, max_size=6)
        self._app = procrastinate.App(connector=connector)

        @self._app.task(name="job")
        async def task(number: int, put_at: float, **_: str) -> None:
            self._handle(number, put_at)

        self._task = task
        await self._stack.enter_async_context(self._app.open_async())
        if not await self._app.check_connection_async():
            await self._app.schema_manager.apply_schema_async()

    async def _put(self, numbers: range) -> None:
        await self._task.batch_defer_async(*map(make_job, numbers))

    async def _work(self) -> None:
        options = {
            "concurrency": CONCURRENCY,
            "install_signal_handlers": False,
            "delete_jobs": "successful",
        }
        worker = asyncio.create_task(self._app.run_worker_async(**options))
        await self._stop.wait()
        worker.cancel()
        await asyncio.wait([worker])


class Arq(Asynchronous):
    async def _open(self, address: str) -> None:
        import arq.connections

        self._pool = await arq.create_pool(arq.connections.RedisSettings("127.0.0.1", int(address)))

    async def _put(self, numbers: range) -> None:
        places = asyncio.Semaphore(CONCURRENCY)  # each call takes a connection

        async def put(number: int) -> None:
            async with places:
                await self._pool.enqueue_job("job", **make_job(number))

        await asyncio.gather(*map(put, numbers))

    async def _work(self) -> None:
        import arq

        async def task(_context: object, number: int, put_at: float, **_: str) -> None:
            self._handle(number, put_at)

        worker = arq.Worker(
            [arq.func(task, name="job")],
            redis_pool=self._pool,
            max_jobs=CONCURRENCY,
            poll_delay=POLL_SECONDS,
            keep_result=0,
            log_results=False,
            handle_signals=False,
        )
        polling = asyncio.create_task(worker.main())
        await self._stop.wait()
        while not polling.done():  # redis-py can swallow a cancellation
            polling.cancel()
            await asyncio.wait([polling], timeout=POLL_SECONDS)
        await asyncio.gather(*worker.tasks.values())


class Dramatiq:
    def __init__(self, address: str, handle: Handler) -> None:
        os.environ["dramatiq_queue_prefetch"] = str(PREFETCH)  # noqa: SIM112  # its spelling
        self._port, self._handle = int(address), handle
        self._actor = self._declare()

    def _declare(self) -> Any:
        """Return the actor on a new broker, since a broker serves only one worker."""
        import dramatiq.brokers.redis

        def task(number: int, put_at: float, **_: str) -> None:
            self._handle(number, put_at)

        broker = dramatiq.brokers.redis.RedisBroker(
            host="127.0.0.1", port=self._port, middleware=[dramatiq.middleware.Retries()]
        )
        return dramatiq.actor(task, actor_name="job", broker=broker)

    def put(self, numbers: range) -> None:
        for number in numbers:
            self._actor.send(**make_job(number))

    def start(self) -> None:
        import dramatiq

        self._worker = dramatiq.Worker(
            self._declare().broker,
            worker_threads=DRAMATIQ_THREADS,
            worker_timeout=round(POLL_SECONDS * 1000),
        )
        self._worker.start()

    def stop(self) -> None:
        self._worker.stop()
