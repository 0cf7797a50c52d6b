"""`unisono group send`: send messages to a group from the shell.

The exit status is 0 only if every member of the group has received every message.
"""

import os
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from unisono._base.errors import UnisonoError, UsageError
from unisono._base.limits import MIB
from unisono._os.command import EXIT_FAILED, CommandParser, add_instance, as_bytes
from unisono.engine.client.sync.group import Group
from unisono.engine.client.sync.node import connect

READ_BYTES: Final = 64 * 1024
"""Size of one read from standard input. The lines of one read are sent as a batch."""


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "group send",
        "Join a group, send messages to it and leave. Every member of the group receives them in "
        "the same order; `unisono group listen GROUP` prints them.",
        {
            0: "all members of the group received all messages",
            1: "the connection to the daemon failed, or delivery was not confirmed",
        },
    )
    parser.add_argument("group", metavar="GROUP", help="name of the group")
    parser.add_argument(
        "text",
        nargs="*",
        metavar="TEXT",
        help="words to send as one message (default: send each line of standard input)",
    )
    add_instance(parser)
    return parser


def run(arguments: Sequence[str]) -> int:
    """Send the messages, wait until they are committed and return the exit status."""
    options = parser().parse_args(arguments)
    lines = iter([[as_bytes(" ".join(options.text))]]) if options.text else read_lines()
    try:
        with (
            connect(options.instance) as node,
            node.group(as_bytes(options.group)) as group,
        ):
            _send(group, lines)
    except UnisonoError as error:
        print(f"unisono group send: {error}", file=sys.stderr)
        return EXIT_FAILED
    return 0


def read_lines() -> Iterator[list[bytes]]:
    """Yield the lines of standard input in batches as they arrive, without their newlines."""
    rest = b""
    while chunk := os.read(sys.stdin.fileno(), READ_BYTES):
        *lines, rest = (rest + chunk).split(b"\n")
        if len(rest) > MIB:
            raise UsageError(
                f"input line too long: more than {MIB} bytes, the maximum message size"
            )
        if lines:
            yield lines
    if rest:
        yield [rest]


def _send(group: Group, batches: Iterator[list[bytes]]) -> None:
    """Send the batches. Delivery is ordered, so committing the last message commits its batch."""
    group._prepare_commit()  # a refusal must come before the first message
    receiver = threading.Thread(target=_discard, args=[group], daemon=True)
    receiver.start()
    for *lines, last in batches:
        group.send_many(lines)
        group.commit(last)
    group.leave()
    receiver.join()


def _discard(group: Group) -> None:
    """Read and discard events, because a member that stops reading blocks the others."""
    with suppress(UnisonoError):  # the sending thread gets the same error
        for _ in group.batches():
            pass
