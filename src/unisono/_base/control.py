"""The protocol of the control sockets, through which commands reach a daemon or a member.

A connection carries one JSON request and one JSON response, after which the server closes it. The
request has the keys of `make_header`, a "command" and its arguments. The response has the server's
header under "control", and "error" if the command failed. A status socket has only one thing to
say, so it responds without waiting for a request.

The module also defines what the daemons exchange with the shared packages: the request for a
blackbox dump, and the status of the recorder and of disk writes.
"""

from typing import Final, TypedDict

from unisono._base.errors import CsError, WireError
from unisono._base.event import event
from unisono._base.ids import ClientId
from unisono._base.levels import Levels, clean_release, common, describe_mismatch
from unisono._base.limits import KIB, MIB
from unisono._base.version import VERSION

LEVELS: Final = Levels(1, 1)
"""The levels of the daemons' sockets. A member's admin socket has a range of its own."""
REQUEST_BYTES_MAX: Final = 16 * KIB
RESPONSE_BYTES_MAX: Final = 64 * MIB


def make_header(levels: Levels = LEVELS) -> dict[str, object]:
    """Return the release and the levels that a request or a response states."""
    return {"release": VERSION, "levels": [*levels]}


def find_mismatch(name: str, *, client: object, server: object) -> str:
    """Return why a client cannot use the server `name`, or "". May raise WireError."""
    (our_release, ours), (release, theirs) = _decode_header(client), _decode_header(server)
    if common([ours, theirs]) is not None:
        return ""
    return describe_mismatch(
        "control protocol",
        name,
        theirs=theirs,
        ours=ours,
        their_release=release,
        our_release=our_release,
        remedy=(
            f"Use the commands of release {release}. After an upgrade, restart {name}, and install "
            "the libvirt hook again if this host has one"
        ),
    )


def _decode_header(header: object) -> tuple[str, Levels]:
    match header:
        case {"release": str(release), "levels": [int(low), int(high)]}:
            return clean_release(release), Levels(low, high)
    raise WireError("the control message states no version")


@event
class DumpReport:
    """The result of a `DumpRequested`. `text` is the path of the dump or an error message."""

    client: ClientId
    request: int
    error: CsError
    text: bytes = b""


@event
class DumpRequested:
    """An authorised client's request to dump the blackbox, to be answered with `DumpReport`."""

    client: ClientId
    request: int
    for_libqb: bool = False
    """Whether the client intends to read the dump with libqb's tools."""


class RecorderStatus(TypedDict):
    """The state of the blackbox."""

    on: bool
    bytes: int
    missed: int
    dumper: int
    """Process ID of the crash dump helper, or 0 if it is not running."""


class DiskWriteStatus(TypedDict):
    """The state of a file that the node writes in the background."""

    path: str
    pending_ms: int
    """How long the write in flight has taken so far, or 0 if there is none."""
    last_ms: int
    """The duration of the last completed write."""
    error: str
    """The error of the last write, or "" if it succeeded."""
