"""What the commands that are clients of a member have in common."""

import argparse
import asyncio
import logging
import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

import unisono
from unisono._base.errors import CommitUnknown, ConnectionLost, UnisonoError, UsageError
from unisono._cli.lock.statuses import UNAVAILABLE
from unisono._client.discovery import SYSTEM_MEMBER_SOCKET, find_instance, member_socket
from unisono._linux.command import between
from unisono._runtime.cli_arguments import EXIT_USAGE, add_instance, report_error
from unisono._runtime.printable import printable
from unisono.replicated._client.member_options import DEFAULT_NAMESPACE
from unisono.replicated._client.remote.default_address import MEMBERS_VARIABLE, private_socket

if TYPE_CHECKING:
    from unisono.replicated._client.remote.client import Client

EXIT_REFUSED: Final = 4
EXIT_UNKNOWN: Final = 75
STATUSES: Final = {
    EXIT_USAGE: "invalid arguments",
    EXIT_REFUSED: "the member has refused the client or the request",
    UNAVAILABLE: "no member with a majority answered in time; nothing was changed",
}


class Unavailable(UnisonoError):
    """No member could commit in time."""


def add_connection(parser: argparse.ArgumentParser, timeout: float = 10.0) -> None:
    """Add the options that select the members, as well as `--timeout` and `--json`."""
    group = parser.add_argument_group("connection")
    group.add_argument(
        "--members",
        metavar="ADDRESS,...",
        help=f"unix:PATH or HOST:PORT of one or more members (default: ${MEMBERS_VARIABLE}, or the "
        "member of $UNISONO_INSTANCE, the current user's own, or that of the system-wide daemon)",
    )
    group.add_argument(
        "--credentials",
        type=Path,
        metavar="FILE",
        help="file from `unisono credentials`, for HOST:PORT (default: $UNISONO_CREDENTIALS)",
    )
    add_instance(group)
    group.add_argument(
        "--namespace",
        metavar="NAME",
        help="namespace that the members must serve; it selects among those on top of a daemon",
    )
    group.add_argument(
        "--timeout",
        type=between(0.1, 86_400.0, float),
        default=timeout,
        metavar="SECONDS",
        help=f"how long to wait for a member and a majority (default: {timeout:g})",
    )
    parser.add_argument("--json", action="store_true", help="print JSON")


def find_members(options: argparse.Namespace) -> list[str]:
    """Return the addresses that the options select. An empty list stands for the default."""
    if options.members:
        return [*options.members.replace(",", " ").split()]
    if os.environ.get(MEMBERS_VARIABLE) and not options.instance:
        return []
    instance = find_instance(options.instance)
    path = member_socket(instance, options.namespace or DEFAULT_NAMESPACE)
    if instance:
        return [f"unix:{path}"]
    # Path.exists would raise without permission.
    found = next(filter(os.path.exists, (private_socket(), path, SYSTEM_MEMBER_SOCKET)), None)
    return [] if found in (None, private_socket()) else [f"unix:{found}"]


class Call:
    """An open client, and the time limit of the command that uses it."""

    def __init__(self, client: "Client", limit: asyncio.Timeout) -> None:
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
        members = find_members(options)
        client = unisono.client(
            *members,
            credentials=options.credentials,
            namespace=options.namespace,
            timeout=options.timeout,
        )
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


async def _run(client: "Client", seconds: float, work: Callable[[Call], Awaitable[int]]) -> int:
    deadline = asyncio.get_running_loop().time() + seconds
    async with client:
        call = Call(client, asyncio.timeout_at(deadline))
        try:
            async with call.limit:
                return await work(call)
        except TimeoutError:
            reason = (await client._shared_session()).explain_unavailability() or "no answer"
            text = f"timed out after {seconds:g} s: {reason}"
            if call.may_have_written:
                raise CommitUnknown(f"{text}; the change may still take effect") from None
            raise Unavailable(text) from None
