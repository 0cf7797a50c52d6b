"""Administrative requests to a member that is named by its directory, or found like any cluster."""

from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from typing import Final, TypeVar

from msgspec import ValidationError, convert, to_builtins

from unisono._base.errors import UsageError, WireError
from unisono._os.linux.control_client import NotRunning, send_request
from unisono.replication.admin import ADMIN_LEVELS, admin_endpoint
from unisono.store.commands.client_command import connect_blocking, has_location

RESPONSE_MARGIN_SECONDS: Final = 5.0
"""How much longer than the request's own timeout the client waits for the response."""

T = TypeVar("T")


@contextmanager
def reach_member(options: Namespace) -> Iterator[None]:
    """Allow requests during the block. Without `options.path`, they share one connection."""
    with ExitStack() as stack:
        if options.path is None:
            options.client = stack.enter_context(connect_blocking(options))
        elif has_location(options):
            raise UsageError(f"pass either {options.path} or options such as --url, not both")
        yield


def request(options: Namespace, method: str, arguments: tuple[object, ...], result: type[T]) -> T:
    """Call one of `replication.admin.REQUESTS`.

    Raises:
        NotRunning: If no member runs in `options.path`.
    """
    seconds = options.timeout
    if options.path is None:
        value: T = options.client.admin._call(method, arguments, seconds, result)
        return value
    endpoint = admin_endpoint(options.path)
    fields = {"command": method, "arguments": to_builtins(arguments), "timeout": seconds}
    try:
        response = send_request(endpoint, seconds + RESPONSE_MARGIN_SECONDS, ADMIN_LEVELS, **fields)
        return convert(response.get("result"), result)
    except NotRunning:
        raise NotRunning(f"no member is running in {options.path}: start it first") from None
    except ValidationError as error:
        raise WireError(f"{endpoint.name} sent an invalid response: {error}") from error


def download(options: Namespace, ticket: bytes) -> Iterator[bytes]:
    """Yield the parts of the result for which a request has returned a ticket."""
    numbers = count()
    while part := request(options, "download", (ticket, next(numbers)), bytes):
        yield part
