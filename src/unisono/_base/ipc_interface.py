"""The IPC interface: all that the local IPC servers and the services say to each other.

Interface:   requests up (`ClientConnected`, `ClientRequest`, `ClientGone`), effects down
             (`Reply`, `Notify`, ...).
Corosync:    corosync exec/ipc_glue.c.
Invariants:  ipc never decodes a service's message; services never see a socket.
"""

from enum import IntEnum
from typing import Final

from unisono._base.errors import CsError
from unisono._base.event import event
from unisono._base.ids import ClientId, Pid
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Buffer


class Service(IntEnum):
    """Local services: Corosync's numbers, and ours from 100 on."""

    CMAP = 0
    CFG = 1
    CPG = 2
    QUORUM = 3
    VOTEQUORUM = 5
    STREAM = 100


ANSWERING: Final = frozenset((Service.CMAP, Service.CFG, Service.QUORUM, Service.VOTEQUORUM))
"""They answer while the membership changes, which takes long when a quorum device is silent."""


@event
class Credentials:
    """Who is at the other end, as the kernel says (SCM_CREDENTIALS or SO_PEERCRED)."""

    pid: Pid
    uid: int
    gid: int


# -- requests, ipc to services --------------------------------------------------------------------


@event
class ClientConnected:
    """A client passed the access check and may now speak to `service`."""

    client: ClientId
    service: Service
    credentials: Credentials


@event
class ClientRequest:
    """One whole message of a client, valid only during the call: copy what you keep."""

    client: ClientId
    message: memoryview


@event
class DumpReport:
    """The answer to a `DumpAsked` with the same fields; `text` is the file's path, or why not."""

    client: ClientId
    request: int
    error: CsError
    text: bytes = b""


@event
class KeysChanged:
    """Other values may stand under the keys of CMAP that begin so, which the daemon provides."""

    prefix: str


@event
class ClientGone:
    """The client disconnected, died, or was disconnected."""

    client: ClientId


@event
class ClientBehind:
    """The client has not taken all that was written to it."""

    client: ClientId
    is_slow: bool = False
    """Whether it leaves so much unread that others have to wait for it."""


@event
class ReadersBehind:
    """These clients read, and leave much unread: all of them, each time."""

    clients: frozenset[ClientId]


# -- effects, services to ipc ---------------------------------------------------------------------


@event
class Reply:
    """The answer to the client's oldest unanswered request."""

    client: ClientId
    message: Buffer


@event
class Notify:
    """What the client did not ask for just now: a delivery, a view. Pieces are gathered."""

    client: ClientId
    pieces: list[Buffer]


@event
class Disconnect:
    """Drop this client: it broke the protocol, or does what `event` says. `ClientGone` follows."""

    client: ClientId
    reason: str
    event: LogEvent = LogEvent.CLIENT_MALFORMED


@event
class PauseClients:
    """Read no requests of clients until `ResumeClients`; connections may end meanwhile."""


@event
class AnswerClients:
    """Read requests to the services of `ANSWERING`, until `PauseClients` comes again."""


@event
class ResumeClients:
    """Read requests again."""


@event
class HoldClient:
    """Read no requests of this client until `ReleaseClient`."""

    client: ClientId


@event
class ReleaseClient:
    """Read its requests again."""

    client: ClientId


@event
class DumpAsked:
    """A client, which may, wants the blackbox written to a file; answer by `DumpReport`."""

    client: ClientId
    request: int
    for_libqb: bool = False
    """It will read the file with libqb's tools."""


@event
class ReopenLogs:
    """An administrator has moved the log files away."""


@event
class StoreExpectedVotes:
    """The most votes that were ever expected: the next life of this daemon must know them."""

    votes: int


@event
class ShutDown:
    """The daemon must end now: `clean` leaves the ring first; `status` is the exit status."""

    reason: str
    clean: bool
    status: int
