"""Generate docs/reference/ais-protocol.md from the AIS wire types.

Usage: python -m tools.generate_ais_protocol [--check]
"""

import sys
from collections.abc import Iterator
from enum import IntEnum
from types import NoneType
from typing import Annotated, Any, get_args, get_origin, get_type_hints

from tools.pages import REFERENCE, ROOT, finish, quote_file
from unisono.ais.limits import AIS_ITEMS_MAX
from unisono.ais.wire import ckpt, clm, evt, lck, msg, objects
from unisono.ais.wire.messages import MESSAGES
from unisono.ais.wire.objects import Response
from unisono.ais.wire.records import Bound
from unisono.ais.wire.stream import FrameKind, Goodbye, Hello, Welcome
from unisono.ais.wire.versions import CLIENT_LEVELS

TARGET = REFERENCE / "ais-protocol.md"
FRAMES = {
    FrameKind.HELLO: ("client", "record `Hello`; the first frame"),
    FrameKind.REQUEST: ("client", "a message; sequence numbers are consecutive and start at 1"),
    FrameKind.CONFIRMED: ("client", "none; acknowledges all responses up to this sequence number"),
    FrameKind.RENEW: ("client", "none; renews the lease, and is answered with `Renewed`"),
    FrameKind.WELCOME: ("daemon", "record `Welcome`; the reply to `Hello`"),
    FrameKind.RESULT: ("daemon", "record `Response`, with the request's sequence number"),
    FrameKind.NOTICE: ("daemon", "a notification message, with sequence number 0"),
    FrameKind.GOODBYE: ("daemon", "record `Goodbye`; the daemon then closes the connection"),
}
FLAGS = (
    objects.Right, objects.CredentialFlag, ckpt.CheckpointFlag, ckpt.CreationFlag,
    evt.ChannelFlag,
    msg.QueueFlag, msg.GroupTrack, lck.LockFlag, clm.Track,
)  # fmt: skip
"""The enumerations whose values are combined as bit flags in integer fields."""
HEAD = f"""\
<!-- Written by tools/generate_ais_protocol.py from unisono.ais.wire; do not edit. -->
# Stream protocol of the AIS services

Clients in other languages can use checkpoints, events, queues and locks without a library. They
connect to the Unix stream socket `/run/unisono-aisd/ais.sock` and speak levels {CLIENT_LEVELS} of
this protocol. The daemon identifies them by their kernel credentials. Integers outside of
MessagePack are little-endian.

`Hello` states the lowest and highest [level](formats.md#ais-daemon) that the client supports, and a
release for error messages, which may be empty. `Welcome` returns the chosen level.

This C program stores a value in a checkpoint:

{quote_file(ROOT / "examples" / "ais_client.c")}

## Frames

A frame starts with a 16-byte header: the total frame length (four bytes), the frame type (one
byte), three zero bytes and the sequence number (eight bytes). The body follows.

| type | number | sender | body |
|---|---|---|---|
"""
RECORDS = f"""
The daemons keep each response until the client acknowledges it with `CONFIRMED`. While 256
responses are unacknowledged, requests fail with TRY_AGAIN. A notification can arrive before the
response to the request that caused it.

## Leases

A client that holds or waits for locks sends `RENEW` eight times per
[lease](../explanation/ais.md#locks-are-leases), starting before its first `Lock`. These frames have
increasing sequence numbers of their own, and only one may be unanswered. If `Renewed` has a
duration, the lease lasts that long from when the frame was *sent*. Use a grant only while the lease
runs, and give up all locks for good before it ends. After a reconnection, `EndLease` frees the
locks of the lost connection early. `Recalled` asks the client to release its locks now.

A client that never sends `RENEW` keeps its locks while it is connected. It depends on its daemon to
report their loss, which a daemon that hangs cannot do.

## Records

A record is a [MessagePack](https://msgpack.org/) array of its fields, in the order below. Send all
of them. The daemon accepts every MessagePack format that can hold a value, so a client without a
library can always write the widest one.

| field | MessagePack type |
|---|---|
| integer, enumeration | int, from -2^63 to 2^63 - 1 |
| boolean | bool |
| byte string | bin |
| record | array |
| list | array of at most {AIS_ITEMS_MAX:,} items |
| optional | nil, or the value |

The tables below give the maximum length of each list and byte string in a request. The daemon
refuses a request that exceeds one without decoding the rest, and may do so before it has answered
earlier requests. The code is TOO_BIG for the data of an event or a message, NOT_EXIST for the name
of an existing section, BAD_HANDLE for an incarnation, and otherwise INVALID_PARAM. A request that
is too short to have a message number closes the connection.

`Hello` and `Goodbye` are not MessagePack. Their layout never changes, so that any two releases can
report a version mismatch:

| record | layout |
|---|---|
| `Hello` | length of the release (four bytes), lowest and highest level (eight each), release |
| `Goodbye` | code (eight bytes), length of the reason (four bytes), reason |

Times are in nanoseconds, and `END` is 2^63 - 1. A successful `Response` has code 1, and its body is
a message.

"""
MESSAGES_HEAD = """
## Messages

A message is a two-byte number followed by its record. [The design of the AIS
services](../explanation/ais.md) explains how requests are processed, and the docstrings in
`unisono.ais.wire` describe their fields.

The daemons apply the default checks to every client. An empty `expect` accepts only the caller's
own objects and reserved names, and a `policy` that is not empty must equal that of an existing
object. To reopen an object after a reconnection, pass the `incarnation` from its `Opened`.

| number | message | fields |
|---|---|---|
"""
FUNCTIONS = """
## Requests for the standard functions

A request's result is `Done` unless the table names another. A function and its asynchronous form
use the same request, and a connection stands for a service handle. Error codes have the values of
`SaAisErrorT`, as listed with [the standard functions](ais-functions.md).

| function | request | result |
|---|---|---|
| `saClmClusterTrack` | `TrackCluster` | `ClusterView` |
| `saClmClusterTrackStop` | `StopTracking` | |
| `saClmClusterNodeGet` | `GetNode` | `ClusterNode` |
| Closing or unlinking any object | `Close`, `Unlink` | |
| `saCkptCheckpointOpen` | `OpenCheckpoint` | `Opened` |
| `saCkptCheckpointRetentionDurationSet` | `SetRetention` | |
| `saCkptCheckpointStatusGet` | `GetCheckpointStatus` | `CheckpointStatus` |
| `saCkptActiveReplicaSet`, `saCkptCheckpointSynchronize` | `SetActiveReplica`, `Synchronize` | |
| `saCkptSectionCreate` | `CreateSection` | `SectionName` |
| `saCkptSectionDelete`, `saCkptSectionExpirationTimeSet` | `DeleteSection`, `SetExpiration` | |
| `saCkptSectionIterationInitialize` | `Iterate` | `SectionNames` |
| `saCkptSectionIterationNext` | `NextSection` | `SectionStatus` |
| `saCkptCheckpointWrite`, `saCkptSectionOverwrite` | `Write`, `Overwrite` | |
| `saCkptCheckpointRead` | `Read` | `ReadData` |
| `saEvtChannelOpen` | `OpenChannel` | `Opened` |
| `saEvtEventPublish` | `Publish` | `Published` |
| `saEvtEventRetentionTimeClear` | `ClearRetention` | |
| `saEvtEventSubscribe`, `saEvtEventUnsubscribe` | `Subscribe`, `Unsubscribe` | |
| `saMsgQueueOpen` | `OpenQueue` | `Opened` |
| `saMsgQueueStatusGet` | `GetQueueStatus` | `QueueStatus` |
| `saMsgQueueRetentionTimeSet` | `SetQueueRetention` | |
| `saMsgQueueGroupCreate`, `saMsgQueueGroupDelete` | `CreateGroup`, `Unlink` | |
| `saMsgQueueGroupInsert`, `saMsgQueueGroupRemove` | `InsertQueue`, `RemoveQueue` | |
| `saMsgQueueGroupTrack` | `TrackGroup`, until `Close` | `GroupMembers` |
| `saMsgMessageSend`, `saMsgMessageReply` | `Send`, `Reply` | |
| `saMsgMessageSendReceive` | `Send` with `reply_bytes_max` | `Replied` |
| `saMsgMessageGet` | `Get` | `Received` |
| `saMsgMessageCancel` | `CancelGets` | |
| `saLckResourceOpen` | `OpenResource` | `Opened` |
| `saLckResourceLock` | `Lock` | `Locked` |
| `saLckResourceUnlock`, `saLckLockPurge` | `Unlock`, `Purge` | |

Of the other requests, `CheckAccess` returns `AccessDecision`, `GetLimits` returns `Limits`,
`ListObjects` returns `Objects`, and `GetOutcome` returns `Outcome`. `Put` creates a section and
returns `SectionName`, or overwrites it and returns `Done`. An `expires` of 0 keeps the section's
expiration time. `GetSections` returns `SectionStatuses`, and so replaces many `NextSection`.

`Put` and `GetSections` need level 6 of this protocol, and format level 6 in the cluster. Below that
they fail with INVALID_PARAM and a reason that starts with `unknown message type`.

The notifications are `Closed`, `QuorumChanged`, `ClusterView`, `SectionsChanged`, `EventDelivered`,
`MessageArrived`, `QueueCapacity`, `GroupMembers`, `LockWanted`, `Renewed` and `Recalled`.
"""


def kind_name(kind: Any) -> str:
    """Return the name of a field's type as the page shows it."""
    if isinstance(kind, type) and issubclass(kind, IntEnum):
        return f"`{kind.__name__}`"
    if kind in (int, bool, bytes):
        return {int: "integer", bool: "boolean", bytes: "byte string"}[kind]
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is Annotated:
        inner_type, *_, bound = arguments
        if not isinstance(bound, Bound):
            return kind_name(inner_type)
        if inner_type is bytes:
            return f"byte string (up to {bound.length_max:,})"
        return f"list (up to {bound.length_max:,}) of {kind_name(get_args(inner_type)[0])}"
    if origin is tuple:
        return f"list of {kind_name(arguments[0])}"
    if NoneType in arguments:
        wrapped = next(argument for argument in arguments if argument is not NoneType)
        return f"optional {kind_name(wrapped)}"
    return f"`{kind.__name__}`"


def fields(record: Any) -> str:
    """Return the fields of a record and their types."""
    hints = get_type_hints(record, include_extras=True)
    return "; ".join(f"{name}: {kind_name(hints[name])}" for name in record._fields) or "none"


def inner(kind: Any) -> Iterator[Any]:
    """Yield the records and enumerations that a type contains."""
    arguments = get_args(kind)
    if arguments:
        for argument in arguments:
            yield from inner(argument)
    elif isinstance(kind, type) and issubclass(kind, IntEnum):
        yield kind
    elif hasattr(kind, "_fields"):
        yield kind
        for hint in get_type_hints(kind).values():
            yield from inner(hint)


def text() -> str:
    """Return the text of the page."""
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
    lines.append(FUNCTIONS)
    return "".join(lines)


if __name__ == "__main__":
    sys.exit(finish({TARGET: text()}))
