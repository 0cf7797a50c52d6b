"""The readiness and liveness of a standalone member, and the HTTP probes that report them.

A member is ready if it has just committed an operation; having been in a view is not enough. It is
live if its event loop responds. Restarting a member does not bring back a majority, so liveness
does not depend on the other members.
"""

import asyncio
from contextlib import suppress
from typing import Final

from unisono._cli.http_server import PLAIN_TEXT, HttpError, Request, Response
from unisono.replicated._client.session import Session

COMMIT_SECONDS_MAX: Final = 0.8
"""Shorter than the default timeout of a Kubernetes probe, so that the reason gets through."""
COMMIT_INTERVAL_SECONDS_MIN: Final = 0.05
"""Bounds the load that unauthenticated requests can put on the cluster."""


class Health:
    """Answers probes. Concurrent ones share a commit, and at most one commit is pending."""

    def __init__(self, session: Session) -> None:
        self.unopened: set[str] = set()
        """The hosted objects that are not open yet."""
        self._session = session
        self._next_commit: asyncio.Future[None] | None = None
        self._is_wanted = asyncio.Event()

    def explain(self) -> str:
        """Return why the member is not ready, as far as it knows without trying to commit."""
        if not self._session.is_synced:
            return self._session.explain_unavailability() or str(self._session.error)
        return f"still opening {', '.join(sorted(self.unopened))}" if self.unopened else ""

    async def run(self) -> None:
        """Commit an empty operation whenever a probe is waiting for one, until cancelled."""
        while await self._is_wanted.wait():
            self._is_wanted.clear()
            committed, self._next_commit = self._next_commit, None
            assert committed is not None
            with suppress(Exception):  # the probes time out, and the service reports a failure
                await self._session.commit(b"")
                committed.set_result(None)
            await asyncio.sleep(COMMIT_INTERVAL_SECONDS_MIN)

    async def find_problem(self) -> str:
        """Return why the member is not ready, or "" after a commit that began after this call."""
        if problem := self.explain():
            return problem
        if self._next_commit is None:
            self._next_commit = asyncio.get_running_loop().create_future()
            self._is_wanted.set()
        done, _ = await asyncio.wait([self._next_commit], timeout=COMMIT_SECONDS_MAX)
        return self.explain() or ("" if done else f"no commit within {COMMIT_SECONDS_MAX} s")

    async def respond(self, request: Request) -> Response:
        """Answer an HTTP request."""
        if request.path == "/livez":
            return Response(b"live\n", PLAIN_TEXT)
        if request.path != "/readyz":
            raise HttpError(404, "not found: use /readyz or /livez")
        if problem := await self.find_problem():
            raise HttpError(503, f"not ready: {problem}")
        return Response(b"ready\n", PLAIN_TEXT)
