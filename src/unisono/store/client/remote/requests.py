"""The calls that a client has yet to answer."""

from collections.abc import Callable
from typing import Any, Final, Protocol, TypeAlias, final

from msgspec import Struct

from unisono._base.errors import ClusterError, CsError, UsageError
from unisono.store.client.fences import Fence
from unisono.store.limits import COMMANDS_PER_BATCH_MAX
from unisono.store.wire import messages

Convert: TypeAlias = Callable[[Any], Any] | None
CLOSED: Final = "the connection to the cluster has been closed"


class Waiter(Protocol):
    """The caller's end of a call: an asyncio future, or something like it."""

    @property
    def done(self) -> Callable[[], bool]:
        """Returns True if there is an outcome, or the caller has given up."""

    def set_result(self, result: Any, /) -> None:
        """Complete the call."""

    def set_exception(self, error: Exception, /) -> None:
        """Fail the call."""

    def exception(self) -> object:
        """Mark the error as seen."""


class PendingCall(Struct, eq=False):
    """A call. Only its first outcome counts."""

    waiter: Waiter
    deadline: float
    patience: float
    """How long an outage it is meant to outlast, in seconds."""
    convert: Convert

    def finish(self, value: Any) -> None:
        """Return a value to the caller."""
        if self.waiter.done():
            return
        if self.convert is not None:
            try:
                value = self.convert(value)
            except Exception as error:  # noqa: BLE001  # re-raised in the caller
                self.throw(error)
                return
        self.waiter.set_result(value)

    def throw(self, error: Exception) -> None:
        """Raise an error of the call itself, which asyncio reports if it is never awaited."""
        if isinstance(error, StopIteration):  # coroutines cannot raise it (PEP 479)
            error = RuntimeError(f"user code raised {error!r}")
        if not self.waiter.done():
            self.waiter.set_exception(error)

    def fail(self, error: Exception) -> None:
        """Raise an error that may affect many calls, silently if this one is never awaited."""
        if not self.waiter.done():
            self.waiter.set_exception(error)
            self.waiter.exception()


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
    arguments: tuple[Any, ...]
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
    order: int = 0
    """Its position among the client's commands and queries, and its ID on the wire."""


class Condition(PendingCall, eq=False):
    """A call that waits for a state of the client."""

    is_met: Callable[[], object]
    needs_session: bool = False


def encode_name(name: str | bytes) -> bytes:
    """Return a name as it is sent. Raises UsageError if it cannot be."""
    try:
        data = name if isinstance(name, bytes) else name.encode()
    except (UnicodeError, AttributeError):
        raise UsageError(f"invalid name {name!r}: expected a valid Unicode string") from None
    if len(data) > messages.NAME_BYTES_MAX:
        raise UsageError(f"name too long: {len(data)} bytes (maximum {messages.NAME_BYTES_MAX})")
    return data


def describe_excess(data: bytes) -> ClusterError:
    """Return the error for encoded arguments that do not fit into a request."""
    message = f"arguments too large: {len(data)} bytes (maximum {messages.OPERATION_BYTES_MAX})"
    return ClusterError(CsError.TOO_BIG, message)


def describe_backlog(count_max: int) -> ClusterError:
    """Return the error for a call that finds the queue full."""
    problem = f"too many queued commands or reads (maximum {count_max})"
    return ClusterError(CsError.QUEUE_FULL, f"{problem}: await some before sending more")
