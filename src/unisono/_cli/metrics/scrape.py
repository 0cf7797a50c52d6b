"""Scrapes: what GET /metrics answers, and that there is nothing else."""

from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias

from unisono._cli.http_server import Handler, Refused, Request, Response

Page: TypeAlias = Callable[[str], Awaitable[tuple[bytes, str]]]
"""Text and Content-Type for an Accept header."""
PATH: Final = "/metrics"


def serve_scrapes(page: Page) -> Handler:
    """The handler for a server of `page` alone."""

    async def answer(request: Request) -> Response:
        if request.path != PATH:
            raise Refused(404, f"there is only {PATH}")
        return Response(*await page(request.accept))

    return answer
