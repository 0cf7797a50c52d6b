"""One request after the other to a libqb service of the daemon, which may be a stock Corosync.

Interface:   `Service("cmap")`, in `with`: `call`, `read`, `await_event`; all raise ClusterError.
Corosync:    libqb lib/ipcc.c as the tools of Corosync use it.
Invariants:  a reply that says no is an exception: no caller can take it for an answer.
"""

import select
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, Self, TypeVar

from unisono._base.errors import (
    ClusterError,
    ClusterTimeout,
    ConnectionLost,
    CsError,
    UsageError,
    WireError,
)
from unisono._base.wire.ipc import qb
from unisono._client.discovery import find_instance
from unisono._client.qb_client import connect
from unisono._client.sync.retry import is_try_again, retry
from unisono._linux.qb.endpoint import default_endpoint, instance_endpoint

CALL_SECONDS_MAX: Final = 30.0
VOTE_SECONDS_MAX: Final = 600.0
"""For what other programs and nodes have to agree to (ours; libqb waits for ever)."""
PAUSE_SECONDS: Final = 1.0
Answer = TypeVar("Answer")


class ServiceError(ClusterError):
    """The daemon said no, with a number that may be newer than our table."""

    def __init__(self, number: int) -> None:
        known = number in CsError.__members__.values()
        super().__init__(CsError(number) if known else CsError.LIBRARY)
        self.number = number


def error_name(error: ClusterError) -> str:
    """The name that C programs know: `CS_ERR_NOT_EXIST`."""
    number = error_number(error)
    is_known = number == error.code
    return f"CS_ERR_{error.code.name}" if is_known else f"CS_ERR_{number}"


def error_number(error: ClusterError) -> int:
    """The cs_error_t."""
    return error.number if isinstance(error, ServiceError) else int(error.code)


def check(number: int) -> None:
    """ServiceError unless this cs_error_t is OK."""
    if number != CsError.OK:
        raise ServiceError(number)


@contextmanager
def naming(text: str) -> Iterator[None]:
    """Turn the daemon's refusal of what is done inside into a line: this text, the error's name."""
    try:
        yield
    except ClusterError as error:
        raise UsageError(text + error_name(error)) from error


def insist(act: Callable[[], Answer], attempts: int) -> Answer:
    """What `act` returns; while the daemon says TRY_AGAIN, once a second, so many times."""
    retries = iter(range(1, attempts))
    return retry(
        act,
        lambda error: is_try_again(error) and next(retries, None) is not None,
        None,
        delay=PAUSE_SECONDS,
    )


class Service:
    """A connection to the service of this name: cmap, cfg, cpg, quorum or votequorum."""

    def __init__(self, name: str, instance: str | None = None) -> None:
        """Connect to the daemon of `instance`, or as UNISONO_INSTANCE says. ClusterError."""
        directory = find_instance(instance)
        endpoint = instance_endpoint(directory, name) if directory else default_endpoint(name)
        self._client = connect(endpoint)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End the connection."""
        self._client.close()

    def fileno(self) -> int:
        """Readable when an event may be there."""
        return self._client.fileno()

    def descriptors(self) -> list[int]:
        """Readable when an event may be there, or the daemon has gone."""
        return [self._client.fileno(), self._client.liveness_fileno()]

    def call(self, request: bytes, seconds: float = CALL_SECONDS_MAX) -> memoryview:
        """The reply, whatever it says."""
        return memoryview(self._client.call(request, seconds))

    def order(self, request: bytes, seconds: float = CALL_SECONDS_MAX) -> None:
        """A request whose reply only says whether it was done. ServiceError."""
        check(self._decoded(qb.decode_status, self.call(request, seconds)))

    def ask(self, request: bytes, decode: Callable[[memoryview], tuple[int, Answer]]) -> Answer:
        """The answer that `decode` finds in the reply beside its cs_error_t. ServiceError."""
        error, answer = self._decoded(decode, self.call(request))
        check(error)
        return answer

    def read_event(self) -> memoryview | None:
        """The next event, or None; never waits."""
        event = self._client.read_event()
        return None if event is None else memoryview(event)

    def await_event(self, seconds: float = CALL_SECONDS_MAX) -> memoryview:
        """The next event, however long it takes with `seconds` infinite. ClusterError TIMEOUT."""
        end = time.monotonic() + seconds
        while (event := self.read_event()) is None:
            left = end - time.monotonic()
            if left <= 0:
                raise ClusterTimeout
            poll = select.poll()
            for descriptor in self.descriptors():
                poll.register(descriptor, select.POLLIN)
            poll.poll(min(left, CALL_SECONDS_MAX) * 1000)
        return event

    def _decoded(self, decode: Callable[[memoryview], Answer], reply: memoryview) -> Answer:
        try:
            return decode(reply)
        except WireError as reason:
            raise ConnectionLost(f"the daemon's reply is damaged: {reason}") from reason
