"""`unisono group listen`: print the messages and membership changes of a group."""

import base64
import json
import sys
from collections.abc import Iterator, Sequence
from typing import Any, Final

from unisono._base.errors import UnisonoError
from unisono._os.command import (
    EXIT_FAILED,
    CommandParser,
    add_instance,
    as_bytes,
    between,
    printable,
)
from unisono.engine.client.sync.node import connect
from unisono.engine.values import Message, View

COUNT_MAX: Final = 10**12


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "group listen",
        "Join a group and print its messages and membership changes until interrupted. Members, "
        "including this process, are shown as NODE:PID.",
        {
            0: "--count messages were printed",
            1: "the connection to the daemon failed or was lost",
            130: "interrupted by Ctrl-C",
        },
    )
    parser.add_argument("group", metavar="GROUP", help="name of the group")
    parser.add_argument(
        "--count",
        type=between(1, COUNT_MAX, int),
        metavar="N",
        help="exit after N messages (default: run until interrupted)",
    )
    parser.add_argument(
        "--json",
        action="store_true",
        help="print one JSON object per line; messages are in `text`, or in `base64` if not UTF-8",
    )
    add_instance(parser)
    return parser


def run(arguments: Sequence[str]) -> int:
    """Print events until `--count` messages have arrived, and return the exit status."""
    options = parser().parse_args(arguments)
    remaining = options.count
    try:
        with (
            connect(options.instance) as node,
            node.group(as_bytes(options.group)) as group,
        ):
            for event in group:
                lines = [json.dumps(as_json(event))] if options.json else describe(event)
                for line in lines:
                    print(line, flush=True)
                if remaining is not None and isinstance(event, Message):
                    remaining -= 1
                    if not remaining:
                        break
    except UnisonoError as error:
        print(f"unisono group listen: {error}", file=sys.stderr)
        return EXIT_FAILED
    return 0


def describe(event: object) -> Iterator[str]:
    """Yield the lines of text that describe an event."""
    match event:
        case Message(sender, data):
            text = data.decode(errors="backslashreplace")
            yield f"{sender}  {printable(text)}"
        case View(members, joined, left):
            yield from (f"* {member} joined" for member in joined)
            yield from (
                f"* {member} left ({leave_reason.name.lower()})"
                for member, leave_reason in left.items()
            )
            yield f"* members: {' '.join(map(str, members))}"


def as_json(event: object) -> dict[str, Any]:
    """Convert an event for JSON output."""
    match event:
        case Message(sender, data):
            try:
                content = {"text": data.decode()}
            except UnicodeDecodeError:
                content = {"base64": base64.b64encode(data).decode()}
            return {"event": "message", "sender": str(sender), **content}
        case View(members, joined, left):
            return {
                "event": "members",
                "members": [str(member) for member in members],
                "joined": [str(member) for member in joined],
                "left": {
                    str(member): leave_reason.name.lower() for member, leave_reason in left.items()
                },
            }
        case _:
            return {"event": type(event).__name__.lower()}
