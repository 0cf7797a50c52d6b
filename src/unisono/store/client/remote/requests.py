"""The calls that a client has yet to answer."""

from collections.abc import Callable
from typing import Any, Final, TypeAlias, TypeVar, final

from msgspec import Struct

from unisono._base.errors import ClusterError, CsError, UsageError
from unisono._base.text import show_value
from unisono.store.client.fences import Fence
from unisono.store.limits import COMMANDS_PER_BATCH_MAX
from unisono.store.wire import messages

R = TypeVar("R")
T = TypeVar("T")
Convert: TypeAlias = Callable[[R], T] | None
CLOSED: Final = "the connection to the cluster has been closed"


class Outcome(Struct, eq=False, kw_only=True):
    """How a call has ended. Only its first outcome counts."""

    is_done: bool = False
    """Whether there is an outcome, or the caller has given up."""
    result: Any = None
    """As decoded. It has the type that the call declares, and a `cast` would slow every call."""
    error: Exception | None = None
    is_silent: bool = False
    """Whether asyncio should not report the error if the call is never awaited."""
    notify: "Callable[[Outcome], object] | None" = None
    """Is passed the call once it has an outcome, unless the caller is reading the connection."""

    def finish(self, result: object, error: Exception | None = None) -> None:
        """Complete the call."""
        if not self.is_done:
            self.result, self.error = result, error
            if self.notify is not None:
                self.notify(self)
            self.is_done = True  # last, so that an interrupted notification is repeated

    def fail(self, error: Exception, *, is_silent: bool = True) -> None:
        """Raise an error in the caller. One that may affect many calls `is_silent`."""
        if isinstance(error, StopIteration):  # coroutines cannot raise it (PEP 479)
            error = RuntimeError(f"user code raised {error!r}")
        if not self.is_done:
            self.is_silent = is_silent
            self.finish(None, error)


class PendingCall(Outcome, eq=False):
    """A call."""

    deadline: float
    patience: float
    """How long an outage it is meant to outlast, in seconds."""


class WriteDestination(Struct, frozen=True):
    """What the commands of one write have in common."""

    kind: str
    name: bytes
    lease: int = 0
    """The only session in which they may run, or 0 for any."""
    fences: tuple[Fence, ...] = ()
    batch_max: int = COMMANDS_PER_BATCH_MAX
    keeps_lease: bool = False
    window: int = 0
    """If their results may be large, how many such commands may be in flight."""


@final
class Command(PendingCall, eq=False):
    """A call that changes something."""

    destination: WriteDestination
    name: str
    arguments: tuple[object, ...]
    size: int
    order: int = 0
    """Its position among the client's commands and queries."""
    is_clean_up: bool = False
    outlives_session: bool = False
    """Whether it is idempotent, and still matters once its session has ended."""


@final
class ClientQuery(PendingCall, eq=False):
    """A read. It may be sent any number of times."""

    kind: str
    name: bytes
    method: str
    arguments: bytes
    waits: bool
    is_leased: bool = False
    order: int = 0
    """Its position among the client's commands and queries, and its ID on the wire."""


class Condition(PendingCall, eq=False):
    """A call that waits for a state of the client."""

    is_met: Callable[[], object]
    needs_session: bool = False


def encode_name(name: str | bytes) -> bytes:
    """Return a name as it is sent. Raises UsageError if it cannot be."""
    try:
        if len(name) > messages.NAME_BYTES_MAX:  # before it is copied
            raise UsageError(f"name too long (maximum {messages.NAME_BYTES_MAX} bytes)")
        data = name if isinstance(name, bytes) else name.encode()
    except (UnicodeError, AttributeError, TypeError):
        raise UsageError(
            f"invalid name {show_value(name)}: expected a valid Unicode string"
        ) from None
    if len(data) > messages.NAME_BYTES_MAX:
        raise UsageError(f"name too long: {len(data)} bytes (maximum {messages.NAME_BYTES_MAX})")
    return data


def describe_backlog(count_max: int) -> ClusterError:
    """Return the error for a call that finds the queue full."""
    problem = f"too many queued commands or reads (maximum {count_max})"
    return ClusterError(CsError.QUEUE_FULL, f"{problem}: await some before sending more")
