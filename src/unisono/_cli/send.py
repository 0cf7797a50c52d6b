"""`unisono send`: messages to a group from the shell.

Invariants:  exit status 0 only when every member of the group has every message.
"""

import os
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from unisono import blocking
from unisono._base.errors import UnisonoError, UsageError
from unisono._base.limits import MIB
from unisono._runtime.cli_arguments import EXIT_FAILED, CommandParser, add_instance, as_bytes

READ_BYTES: Final = 64 * 1024
"""Read from standard input at a time: lines that wait there travel together."""


def parser() -> CommandParser:
    """The arguments."""
    parser = CommandParser(
        "send",
        "Join a group, send messages to it and leave. Every member of the group receives them in "
        "the same order; `unisono listen GROUP` prints them.",
        {
            0: "every member of the group has all messages",
            1: "no connection to the daemon, or some members may lack a message",
            2: "wrong arguments",
        },
    )
    parser.add_argument("group", metavar="GROUP", help="name of the group")
    parser.add_argument(
        "text",
        nargs="*",
        metavar="TEXT",
        help="one message, words joined by spaces (default: each line of standard input)",
    )
    add_instance(parser)
    return parser


def run(arguments: Sequence[str]) -> int:
    """Send, and wait until every member has it all."""
    given = parser().parse_args(arguments)
    lines = iter([[as_bytes(" ".join(given.text))]]) if given.text else read_lines()
    try:
        with blocking.connect(given.instance) as node, node.group(as_bytes(given.group)) as group:
            _send(group, lines)
    except UnisonoError as reason:
        print(f"unisono send: {reason}", file=sys.stderr)
        return EXIT_FAILED
    return 0


def read_lines() -> Iterator[list[bytes]]:
    """The lines of standard input without their ends, as many at a time as there are."""
    rest = b""
    while chunk := os.read(sys.stdin.fileno(), READ_BYTES):
        *lines, rest = (rest + chunk).split(b"\n")
        if len(rest) > MIB:
            raise UsageError("a line is longer than 1 MiB, the largest message")
        if lines:
            yield lines
    if rest:
        yield [rest]


def _send(group: blocking.Group, batches: Iterator[list[bytes]]) -> None:
    """Send all; each batch is done when every member has its last message, and so all of it."""
    receiver = threading.Thread(target=_discard, args=[group], daemon=True)
    receiver.start()
    for *lines, last in batches:
        group.send_many(lines)
        group.commit(last)
    group.leave()
    receiver.join()


def _discard(group: blocking.Group) -> None:
    """Read all the time: a member that does not read holds up the others."""
    with suppress(UnisonoError):  # who sends hears of it as well
        for _ in group.batches():
            pass
