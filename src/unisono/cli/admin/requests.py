"""Administrative requests to a member that is named by its directory, or found like any cluster."""

from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from typing import Final, TypeVar

from msgspec import ValidationError, convert, to_builtins

from unisono._base.errors import UnisonoError, UsageError, WireError
from unisono._os.linux.control_client import NotRunning, send_request
from unisono._os.linux.endpoint import Endpoint
from unisono.replication.admin import ADMIN_LEVELS, admin_endpoint
from unisono.store.client.url import format_url, owner_address
from unisono.store.commands.client_command import connect_blocking, has_location
from unisono.store.wire.addresses import OWNER_SOCKET

RESPONSE_MARGIN_SECONDS: Final = 5.0
"""How much longer than the request's own timeout the client waits for the response."""

T = TypeVar("T")


@contextmanager
def reach_member(options: Namespace) -> Iterator[None]:
    """Allow requests during the block.

    `options.client` is None if no member of the store runs in `options.path`. Requests then go to
    the AIS daemon that may run there.
    """
    if options.path and has_location(options):
        raise UsageError(f"pass either {options.path} or options such as --url, not both")
    with ExitStack() as stack:
        options.client = None
        if options.path and not options.offline and has_member(options.path):
            options.url = format_url([owner_address(options.path)])
        if options.url or not options.path:
            options.client = stack.enter_context(connect_blocking(options))
        yield


def has_member(directory: Path) -> bool:
    """Return True unless it is certain that no member listens in a directory."""
    try:
        Endpoint("member", directory.absolute() / OWNER_SOCKET, has_account=True).connect(1).close()
    except (OSError, UnisonoError) as error:  # the client explains the other errors
        return not isinstance(
            error, FileNotFoundError | NotADirectoryError | ConnectionRefusedError
        )
    return True


def request(options: Namespace, method: str, arguments: tuple[object, ...], result: type[T]) -> T:
    """Call one of `replication.admin.REQUESTS`.

    Raises:
        NotRunning: If no member runs in `options.path`.
    """
    seconds = options.timeout
    if options.client:
        value: T = options.client.admin._call(method, arguments, seconds, result)
        return value
    endpoint = admin_endpoint(options.path)
    fields = {"command": method, "arguments": to_builtins(arguments), "timeout": seconds}
    try:
        response = send_request(endpoint, seconds + RESPONSE_MARGIN_SECONDS, ADMIN_LEVELS, **fields)
        return convert(response.get("result"), result)
    except NotRunning:
        raise NotRunning(f"no member is running in {options.path}: start it first") from None
    except (ValidationError, UnicodeError) as error:
        raise WireError(f"{endpoint.name} sent an invalid response: {error}") from error


def download(options: Namespace, ticket: bytes) -> Iterator[bytes]:
    """Yield the parts of the result for which the last request has returned a ticket."""
    if options.client:  # no other member knows the ticket, so wait for this one if it is slow
        options.client._session.core.channel.stays = True
    numbers = count()
    while part := request(options, "download", (ticket, next(numbers)), bytes):
        yield part
