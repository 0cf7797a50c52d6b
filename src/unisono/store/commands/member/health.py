"""The HTTP endpoints of a standalone member: readiness, liveness and metrics.

A member is ready if it has just committed an operation; having been in a view is not enough. It is
live if its event loop responds. Restarting a member does not bring back a majority, so liveness
does not depend on the other members.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, Generic, TypeVar

from unisono._base.errors import UnisonoError
from unisono._daemon.http_server import PLAIN_TEXT, HttpError, Request, Response, is_loopback
from unisono._daemon.scrape import MISSING_DEPENDENCY, PATH
from unisono.store.metrics import measure_status, measure_store
from unisono.store.server.member import Member
from unisono.store.server.queries.monitoring import measure_replica, summarize_member

COMMIT_SECONDS_MAX: Final = 0.8
"""Shorter than the default timeout of a Kubernetes probe, so that the reason gets through."""
COMMIT_INTERVAL_SECONDS_MIN: Final = 0.05
SCRAPE_INTERVAL_SECONDS_MIN: Final = 0.25
RING_SECONDS_MAX: Final = 0.5

T = TypeVar("T")


def preload_metrics() -> None:
    """Import prometheus-client, if it is installed, before there is a ring that would wait."""
    with suppress(ModuleNotFoundError):
        import unisono._daemon.exposition  # noqa: F401  # only loads it


class _SharedJob(Generic[T]):
    """Runs once for all who are waiting, which bounds the load from unauthenticated requests."""

    def __init__(self, job: Callable[[], Awaitable[T]], pause: float) -> None:
        self._job = job
        self._pause = pause
        self._next: asyncio.Future[T | Exception] | None = None
        self._is_wanted = asyncio.Event()

    def request(self) -> asyncio.Future[T | Exception]:
        """Return the outcome of a run that begins after this call. Do not cancel it."""
        if self._next is None:
            self._next = asyncio.get_running_loop().create_future()
            self._is_wanted.set()
        return self._next

    async def run(self) -> None:
        while await self._is_wanted.wait():
            self._is_wanted.clear()
            outcome, self._next = self._next, None
            assert outcome is not None
            try:
                outcome.set_result(await self._job())
            except Exception as error:  # noqa: BLE001  # the response reports it
                outcome.set_result(error)
            await asyncio.sleep(self._pause)


class Health:
    """Answers probes and scrapes. The ring's metrics are included unless a daemon exports them."""

    def __init__(
        self, member: Member, *, has_own_ring: bool = True, names_queues: bool | None = False
    ) -> None:
        """With None for `names_queues`, only requests for a loopback host get the names."""
        self._member = member
        self._has_own_ring = has_own_ring
        self._names_queues = names_queues
        self._commit = _SharedJob(lambda: member.driver.commit(b""), COMMIT_INTERVAL_SECONDS_MIN)
        self._scrape = _SharedJob(partial(self._export, ()), SCRAPE_INTERVAL_SECONDS_MIN)
        self._named_scrape = _SharedJob(partial(self._export, (b"",)), SCRAPE_INTERVAL_SECONDS_MIN)

    def explain(self) -> str:
        """Return why the member is not ready, as far as it knows without trying to commit."""
        return "" if self._member.is_synced else self._member.explain_unavailability()

    async def run(self) -> None:
        """Do what requests are waiting for, until cancelled."""
        await asyncio.gather(self._commit.run(), self._scrape.run(), self._named_scrape.run())

    async def find_problem(self) -> str:
        """Return why the member is not ready, or "" after a commit that began after this call."""
        if problem := self.explain():
            return problem
        commit = self._commit.request()
        await asyncio.wait([commit], timeout=COMMIT_SECONDS_MAX)
        is_done = commit.done() and not isinstance(commit.result(), Exception)
        return self.explain() or ("" if is_done else f"no commit within {COMMIT_SECONDS_MAX} s")

    async def _export(self, prefixes: tuple[bytes, ...]) -> Response:
        from unisono._daemon.exposition import expose

        member, ring = self._member, {}
        store = summarize_member(member, await measure_replica(member.driver), prefixes)
        if self._has_own_ring:
            with suppress(UnisonoError, TimeoutError):
                async with asyncio.timeout(RING_SECONDS_MAX):
                    ring = await member.host.status()
        return Response(*expose([*measure_status(ring), *measure_store(store)]))

    async def respond(self, request: Request) -> Response:
        """Answer an HTTP request."""
        if request.path == "/livez":
            return Response(b"live\n", PLAIN_TEXT)
        if request.path == PATH:
            # A remote web page could otherwise read the names through DNS rebinding.
            is_local = self._names_queues is None and is_loopback(request.host)
            scrape = self._named_scrape if self._names_queues or is_local else self._scrape
            page = await asyncio.shield(scrape.request())
            if isinstance(page, Exception):
                is_missing = isinstance(page, ModuleNotFoundError)
                raise HttpError(503, MISSING_DEPENDENCY if is_missing else f"no metrics: {page!r}")
            return page
        if request.path != "/readyz":
            raise HttpError(404, f"not found: use {PATH}, /readyz or /livez")
        if problem := await self.find_problem():
            raise HttpError(503, f"not ready: {problem}")
        return Response(b"ready\n", PLAIN_TEXT)
