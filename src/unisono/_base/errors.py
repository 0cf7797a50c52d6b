"""Errors as data: one table of code, name, certainty and text; exceptions and tools come from it.

Corosync:    corosync include/corosync/corotypes.h, cs_error_t.
Invariants:  `definite` says whether the operation certainly did not happen.
"""

from enum import IntEnum
from typing import Final, NamedTuple


class CsError(IntEnum):
    """cs_error_t."""

    OK = 1
    LIBRARY = 2
    VERSION = 3
    INIT = 4
    TIMEOUT = 5
    TRY_AGAIN = 6
    INVALID_PARAM = 7
    NO_MEMORY = 8
    BAD_HANDLE = 9
    BUSY = 10
    ACCESS = 11
    NOT_EXIST = 12
    NAME_TOO_LONG = 13
    EXIST = 14
    NO_SPACE = 15
    INTERRUPT = 16
    NAME_NOT_FOUND = 17
    NO_RESOURCES = 18
    NOT_SUPPORTED = 19
    BAD_OPERATION = 20
    FAILED_OPERATION = 21
    MESSAGE_ERROR = 22
    QUEUE_FULL = 23
    QUEUE_NOT_AVAILABLE = 24
    BAD_FLAGS = 25
    TOO_BIG = 26
    NO_SECTIONS = 27
    CONTEXT_NOT_FOUND = 28
    TOO_MANY_GROUPS = 30
    SECURITY = 100


class ErrorRow(NamedTuple):
    """One row of the table: `definite` is True when the operation certainly did not happen."""

    definite: bool
    text: str
    """For people: what happened, and what to do next."""


ERRORS: Final[dict[CsError, ErrorRow]] = {
    CsError.OK: ErrorRow(False, "Success"),
    CsError.LIBRARY: ErrorRow(False, "Connection to the daemon lost: is it running?"),
    CsError.VERSION: ErrorRow(
        True, "Protocol versions differ: install the same version of the library and the daemon"
    ),
    CsError.INIT: ErrorRow(True, "Initialization failed: the daemon's log says why"),
    CsError.TIMEOUT: ErrorRow(
        False, "Timed out waiting for the daemon: try again, or see its log and `unisono status`"
    ),
    CsError.TRY_AGAIN: ErrorRow(
        True, "The daemon is busy or the membership is changing: try again"
    ),
    CsError.INVALID_PARAM: ErrorRow(True, "Invalid parameter"),
    CsError.NO_MEMORY: ErrorRow(True, "Out of memory"),
    CsError.BAD_HANDLE: ErrorRow(True, "Invalid handle: it was closed, or never opened"),
    CsError.BUSY: ErrorRow(True, "Another operation is in progress: try again when it is done"),
    CsError.ACCESS: ErrorRow(
        True, "Permission denied: connect as root, or add this user to a uidgid section"
    ),
    CsError.NOT_EXIST: ErrorRow(True, "Does not exist"),
    CsError.NAME_TOO_LONG: ErrorRow(True, "Name too long"),
    CsError.EXIST: ErrorRow(True, "Already exists"),
    CsError.NO_SPACE: ErrorRow(True, "No space left"),
    CsError.INTERRUPT: ErrorRow(False, "Interrupted by a membership change: try again"),
    CsError.NAME_NOT_FOUND: ErrorRow(True, "Name not found"),
    CsError.NO_RESOURCES: ErrorRow(True, "Too many connections or requests: close some first"),
    CsError.NOT_SUPPORTED: ErrorRow(True, "Not supported by this daemon"),
    CsError.BAD_OPERATION: ErrorRow(True, "Operation not allowed in this state"),
    CsError.FAILED_OPERATION: ErrorRow(False, "Operation failed: the daemon's log says why"),
    CsError.MESSAGE_ERROR: ErrorRow(False, "A message was damaged"),
    CsError.QUEUE_FULL: ErrorRow(True, "Queue full: try again"),
    CsError.QUEUE_NOT_AVAILABLE: ErrorRow(True, "Queue not available"),
    CsError.BAD_FLAGS: ErrorRow(True, "Invalid flags"),
    CsError.TOO_BIG: ErrorRow(True, "Message too large"),
    CsError.NO_SECTIONS: ErrorRow(True, "No more entries"),
    CsError.CONTEXT_NOT_FOUND: ErrorRow(True, "Context not found"),
    CsError.TOO_MANY_GROUPS: ErrorRow(True, "Too many groups"),
    CsError.SECURITY: ErrorRow(True, "Security check failed"),
}


class UnisonoError(Exception):
    """Root of every exception that this package raises on purpose."""


class WireError(UnisonoError):
    """The peer's bytes are wrong: count, log event, drop, go on."""


class UsageError(UnisonoError):
    """Our caller is wrong; the text says what to do instead."""


class ConfigError(UnisonoError):
    """The configuration is wrong; the text names place, key, what was found, what is allowed."""


class AddressUnavailable(ConfigError):
    """The address or port cannot be had now; that may pass without another configuration."""


class ClusterError(UnisonoError):
    """An operation on the cluster failed with a cs_error_t; `definite` as in the table.

    `text` is for where more is known than the table says: what happened, and what to do next.
    """

    def __init__(self, code: CsError, text: str = "") -> None:
        row = ERRORS[code]
        super().__init__(text or row.text)
        self.code = code
        self.definite = row.definite


class CommitUnknown(UnisonoError):
    """`commit` does not know whether the message has been, or will be, delivered.

    The membership changed, the daemon was lost, or this partition has no quorum. The message may
    have reached all members, some or none, and may still arrive. What to do: wait for a quorate
    `View`, and commit the message again if it has not arrived. Number your messages, or make sure
    that they do no harm if they arrive twice.
    """


class LockLost(UnisonoError):
    """A lock of the cluster was lost while its block ran: somebody else may have it by now."""


class Diverged(UnisonoError):
    """A copy of a replicated object has come to something else than the others: it has ended.

    The text names the first command that had another effect there. The other copies go on.
    """


NOT_HELD: Final = "the ring broke before every member had it"
_NO_QUORUM: Final = "the partition that ordered it is not quorate"


def find_doubt(*, transitional: bool, quorate: bool | None) -> str:
    """Why an own safe message that came back may not stay; empty: it will.

    `quorate` is the verdict of the last view before it, None where nobody told one.
    """
    return NOT_HELD if transitional else _NO_QUORUM if quorate is False else ""


class ConnectionLost(ClusterError):
    """The local daemon went away."""

    def __init__(self, text: str = "") -> None:
        super().__init__(CsError.LIBRARY, text)


class ClusterTimeout(ClusterError, TimeoutError):
    """An operation did not complete in time.

    Groups, AIS services and replicated objects all report timeouts with this exception. It is both
    a `ClusterError` with code `CsError.TIMEOUT` and a built-in `TimeoutError` (and therefore an
    `OSError`). A request that timed out may still take effect.

    Args:
        text: The error message. Defaults to a generic description.

    Example:
        >>> async with node.group("orders") as group:
        ...     view = await group.next()
        ...     try:
        ...         await group.next(timeout=0.01)
        ...     except TimeoutError as error:
        ...         print(error.code.name)
        TIMEOUT
    """

    def __init__(self, text: str = "") -> None:
        super().__init__(CsError.TIMEOUT, text)


def error_from_code(code: CsError, text: str = "") -> ClusterError:
    """Return the exception for an error code that the daemon has reported."""
    return ClusterTimeout(text) if code is CsError.TIMEOUT else ClusterError(code, text)
