"""docs/reference/ais-protocol.md: what programs and unisono-aisd say to each other, by number.

Usage: python -m tools.generate_ais_protocol [--check]
"""

import sys
from collections.abc import Iterator
from enum import IntEnum
from types import NoneType
from typing import Any, get_args, get_origin, get_type_hints

from tools.pages import REFERENCE, finish
from unisono.ais._wire import ckpt, clm, evt, identity, lck, msg
from unisono.ais._wire.messages import MESSAGES
from unisono.ais._wire.objects import Response
from unisono.ais._wire.stream import VERSION, FrameKind, Goodbye, Hello, Welcome

TARGET = REFERENCE / "ais-protocol.md"
FRAMES = {
    FrameKind.HELLO: ("program", "record `Hello`; the first frame"),
    FrameKind.REQUEST: ("program", "a message; the sequence is 1, 2, 3 and so on"),
    FrameKind.CONFIRMED: ("program", "nothing; the program has all answers up to this sequence"),
    FrameKind.WELCOME: ("daemon", "record `Welcome`; the answer to `Hello`"),
    FrameKind.RESULT: ("daemon", "record `Response`; the sequence is that of the request"),
    FrameKind.NOTICE: ("daemon", "a message that was not asked for; the sequence is 0"),
    FrameKind.GOODBYE: ("daemon", "record `Goodbye`; then the connection ends"),
}
FLAGS = (
    identity.Right, identity.CredentialFlag, ckpt.CheckpointFlag, ckpt.Update, evt.ChannelFlag,
    msg.QueueFlag, msg.GroupTrack, lck.LockFlag, clm.Track,
)  # fmt: skip
"""Several of them are added up, in fields that are numbers."""
HEAD = f"""\
<!-- Written by tools/generate_ais_protocol.py from unisono.ais._wire; do not edit. -->
# Stream protocol of the AIS services

Programs in other languages can use checkpoints, events, queues and locks without a library: they
connect to the stream socket `/run/unisono-aisd/ais.sock`, and speak version {VERSION} of this
protocol. The kernel tells the daemon who they are. All numbers are little-endian.

This program keeps a value in the cluster:

```{{literalinclude}} ../../examples/ais_client.c
:language: c
```

## Frames

A frame has a header of 16 bytes: the length of the whole frame in four bytes, its kind in one,
three zero bytes, and the sequence in eight. The body follows.

| kind | number | from | body |
|---|---|---|---|
"""
RECORDS = """
A program confirms answers from time to time, since the daemons keep them until then; with 256
answers that are not confirmed, requests are refused with TRY_AGAIN. Notices can come before the
answer to the request that they follow from.

## Records

A record is its fixed part, followed by the contents. The fixed part has the fields in their
order: a number or enumeration takes eight bytes (signed), a truth value also eight (0 or 1), and
a byte string four, for its length. Other fields have nothing there. The contents have, in the
same order, the byte strings, and all other fields:

| field | contents |
|---|---|
| record | the record |
| list | the number of items in four bytes, then each item |
| optional | a list of no or one item |

A byte string that is itself an item of a list is its length in four bytes, then the bytes.

Times are nanoseconds; `END` is 2^63 - 1. An `Response` has the code 1 if all went well; then its
body is a message.

"""
MESSAGES_HEAD = """
## Messages

A message is its number in two bytes, then its record. [The replicated
state](../explanation/ais.md) says which requests there are for what, and the docstrings in
`unisono.ais._wire` what their fields mean.

| number | message | fields |
|---|---|---|
"""


def kind_name(kind: Any) -> str:
    """How the page calls the kind of a field."""
    if isinstance(kind, type) and issubclass(kind, IntEnum):
        return f"`{kind.__name__}`"
    if kind in (int, bool, bytes):
        return {int: "number", bool: "truth value", bytes: "byte string"}[kind]
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is tuple:
        return f"list of {kind_name(arguments[0])}"
    if NoneType in arguments:
        return f"optional {kind_name(next(argument for argument in arguments if argument is not NoneType))}"
    return f"`{kind.__name__}`"


def fields(record: Any) -> str:
    """All fields of a record with their kinds."""
    hints = get_type_hints(record)
    return "; ".join(f"{name}: {kind_name(hints[name])}" for name in record._fields) or "none"


def inner(kind: Any) -> Iterator[Any]:
    """Records and enumerations within a kind."""
    arguments = get_args(kind)
    if arguments:
        for argument in arguments:
            yield from inner(argument)
    elif isinstance(kind, type) and issubclass(kind, IntEnum):
        yield kind
    elif hasattr(kind, "_fields"):
        yield kind
        for get_type_hint in get_type_hints(kind).values():
            yield from inner(get_type_hint)


def text() -> str:
    """The page."""
    lines = [HEAD]
    lines += [
        f"| `{kind.name}` | {kind.value} | {sender} | {body} |\n"
        for kind, (sender, body) in FRAMES.items()
    ]
    lines.append(RECORDS)
    first = (Hello, Welcome, Response, Goodbye)
    used = dict.fromkeys(first)
    for record in (*first, *MESSAGES.values()):
        for hint in get_type_hints(record).values():
            used |= dict.fromkeys(inner(hint))
    messages = set(MESSAGES.values())
    lines.append("| record | fields |\n|---|---|\n")
    lines += [
        f"| `{kind.__name__}` | {fields(kind)} |\n"
        for kind in used
        if hasattr(kind, "_fields") and kind not in messages
    ]
    used |= dict.fromkeys(FLAGS)
    lines.append("\n| enumeration or flags | values |\n|---|---|\n")
    lines += [
        f"| `{kind.__name__}` | {', '.join(f'{item.name} {item.value}' for item in kind)} |\n"
        for kind in used
        if issubclass(kind, IntEnum)
    ]
    lines.append(MESSAGES_HEAD)
    lines += [
        f"| {number} | `{kind.__name__}` | {fields(kind)} |\n" for number, kind in MESSAGES.items()
    ]
    return "".join(lines)


if __name__ == "__main__":
    sys.exit(finish({TARGET: text()}))
