"""The HTTP handler for Prometheus scrapes."""

from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias

from unisono._base.optional import describe_missing
from unisono._daemon.http_server import Handler, HttpError, Request, Response

Page: TypeAlias = Callable[[str], Awaitable[tuple[bytes, str]]]
"""A function that takes an Accept header and returns the response body and its content type."""
PATH: Final = "/metrics"
MISSING_DEPENDENCY: Final = describe_missing("prometheus-client")


def serve_scrapes(page: Page) -> Handler:
    """Return a handler that serves `page` at /metrics and responds with 404 elsewhere."""

    async def handle_request(request: Request) -> Response:
        if request.path != PATH:
            raise HttpError(404, f"not found: metrics are served at {PATH}")
        return Response(*await page(request.accept))

    return handle_request
