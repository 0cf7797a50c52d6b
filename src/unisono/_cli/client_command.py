"""What the commands that are clients of a member have in common."""

import argparse
import asyncio
import logging
import os
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import unisono
from unisono._base.errors import (
    CommitUnknown,
    ConnectionLost,
    Unavailable,
    UnisonoError,
    UsageError,
)
from unisono._cli.lock.statuses import UNAVAILABLE
from unisono._client.discovery import SYSTEM_MEMBER_SOCKET, find_instance, member_socket
from unisono._client.url import DAEMON, URL_VARIABLE, format_url, private_socket
from unisono._linux.command import between
from unisono._runtime.cli_arguments import EXIT_USAGE, add_instance, report_error
from unisono._runtime.printable import printable
from unisono.replicated._client.member_options import DEFAULT_NAMESPACE
from unisono.replicated._client.remote.addresses import UNIX

EXIT_REFUSED: Final = 4
EXIT_UNKNOWN: Final = 75
STATUSES: Final = {
    EXIT_USAGE: "invalid arguments",
    EXIT_REFUSED: "the member has refused the client or the request",
    UNAVAILABLE: "no member with a majority answered in time; nothing was changed",
}


def add_location(group: argparse._ArgumentGroup) -> None:
    """Add the options that select the members."""
    group.add_argument(
        "--url",
        metavar="URL",
        help=f"tls://HOST:PORT,..., unix:PATH or daemon: (default: ${URL_VARIABLE}, or the member "
        "of $UNISONO_INSTANCE, the current user's own, or that of the system-wide daemon)",
    )
    group.add_argument(
        "--credentials",
        type=Path,
        metavar="FILE",
        help="file from `unisono credentials`, for tls:// (default: $UNISONO_CREDENTIALS)",
    )
    add_instance(group)
    group.add_argument(
        "--namespace",
        metavar="NAME",
        help="namespace that the members must serve; it selects among those on top of a daemon",
    )


def add_connection(parser: argparse.ArgumentParser, timeout: float = 10.0) -> None:
    """Add the options that select the members, as well as `--timeout` and `--json`."""
    group = parser.add_argument_group("connection")
    add_location(group)
    group.add_argument(
        "--timeout",
        type=between(0.1, 86_400.0, float),
        default=timeout,
        metavar="SECONDS",
        help=f"how long to wait for a member and a majority (default: {timeout:g})",
    )
    parser.add_argument("--json", action="store_true", help="print JSON")


def find_url(options: argparse.Namespace) -> str:
    """Return the URL that the options select. Raises UsageError if they contradict each other."""
    if options.url and options.instance:
        raise UsageError("pass either --url or --instance, not both")
    if url := options.url or (not options.instance and os.environ.get(URL_VARIABLE)):
        return str(url)
    if instance := find_instance(options.instance):
        return DAEMON + quote(str(instance))
    daemon = member_socket(None, options.namespace or DEFAULT_NAMESPACE)
    system = format_url([f"{UNIX}{SYSTEM_MEMBER_SOCKET}"])
    urls = {private_socket(): UNIX, daemon: DAEMON, SYSTEM_MEMBER_SOCKET: system}
    # Path.exists would raise without permission.
    return urls[next(filter(os.path.exists, urls), daemon)]


def connect(
    options: argparse.Namespace, *, may_start: bool = False, **more: Any
) -> "unisono.Cluster":
    """Return a client of the selected members. `may_start` lets it start a daemon's member."""
    url = find_url(options)
    if url.startswith((DAEMON, "/")) and not may_start:
        more["start"] = False
    return unisono.connect(
        url, credentials=options.credentials, namespace=options.namespace, **more
    )


class Call:
    """An open client, and the time limit of the command that uses it."""

    def __init__(self, client: "unisono.Cluster", limit: asyncio.Timeout) -> None:
        self.client = client
        self.limit = limit
        self.may_have_written = False
        """Set by the command before it submits a change."""


def run_client(
    name: str, options: argparse.Namespace, work: Callable[[Call], Awaitable[int]]
) -> int:
    """Connect, run `work` within the timeout, and return its exit status or that of an error."""
    logger, silence = logging.getLogger("unisono"), logging.NullHandler()
    logger.addHandler(silence)  # the final message gives the reason for a failure
    try:
        client = connect(options, timeout=options.timeout)
        return asyncio.run(_run(client, options.timeout, work))
    except UnisonoError as error:
        report_error(name, printable(str(error)), as_json=options.json)
        if isinstance(error, Unavailable | ConnectionLost):
            return UNAVAILABLE
        if isinstance(error, CommitUnknown):
            return EXIT_UNKNOWN
        return EXIT_USAGE if isinstance(error, UsageError) else EXIT_REFUSED
    finally:
        logger.removeHandler(silence)


async def _run(
    client: "unisono.Cluster", seconds: float, work: Callable[[Call], Awaitable[int]]
) -> int:
    deadline = asyncio.get_running_loop().time() + seconds
    async with AsyncExitStack() as stack:
        stack.push_async_callback(client.close)
        await client._session.start()  # the user may have access to the member but not the daemon
        call = Call(client, asyncio.timeout_at(deadline))
        try:
            async with call.limit:
                return await work(call)
        except TimeoutError:
            if not call.limit.expired():
                raise
            reason = client._session.explain_unavailability() or "no answer"
            text = f"timed out after {seconds:g} s: {reason}"
            if call.may_have_written:
                raise CommitUnknown(f"{text}; the change may still take effect") from None
            raise Unavailable(text) from None
