"""Blocking request-response access to the libqb services of unisonod or Corosync.

This is how Corosync's command-line tools use libqb's lib/ipcc.c. Except in `Service.call`, an error
reply raises an exception, so that callers cannot mistake it for a result.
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
from unisono._os.linux.endpoint import default_endpoint, instance_endpoint
from unisono.engine.client.instance import Instance, find_instance
from unisono.engine.client.qb_client import connect
from unisono.engine.client.sync.retry import is_try_again, retry
from unisono.engine.wire.ipc import qb

CALL_SECONDS_MAX: Final = 30.0
VOTE_SECONDS_MAX: Final = 600.0
"""The timeout for requests that other processes must approve. libqb waits indefinitely."""
PAUSE_SECONDS: Final = 1.0
_T = TypeVar("_T")


class ServiceError(ClusterError):
    """An error reply from the daemon. `number` preserves codes that CsError does not define."""

    def __init__(self, number: int) -> None:
        known = number in CsError.__members__.values()
        super().__init__(CsError(number) if known else CsError.LIBRARY)
        self.number = number


def error_name(error: ClusterError) -> str:
    """Return the C name of an error's code, such as `CS_ERR_NOT_EXIST`."""
    number = error_number(error)
    is_known = number == error.code
    return f"CS_ERR_{error.code.name}" if is_known else f"CS_ERR_{number}"


def error_number(error: ClusterError) -> int:
    """Return an error's code as the cs_error_t number that the daemon sent."""
    return error.number if isinstance(error, ServiceError) else int(error.code)


def check(number: int) -> None:
    """Raise ServiceError unless `number` is CS_OK."""
    if number != CsError.OK:
        raise ServiceError(number)


@contextmanager
def report_errors_as(text: str) -> Iterator[None]:
    """Convert a ClusterError into a UsageError that reads `text` followed by the code's C name."""
    try:
        yield
    except ClusterError as error:
        raise UsageError(text + error_name(error)) from error


def retry_try_again(operation: Callable[[], _T], attempts: int) -> _T:
    """Call `operation` up to `attempts` times, one second apart, while it fails with TRY_AGAIN."""
    retries = iter(range(1, attempts))
    return retry(
        operation,
        lambda error: is_try_again(error) and next(retries, None) is not None,
        None,
        delay=PAUSE_SECONDS,
    )


def await_verdict(question: Callable[[], _T]) -> _T:
    """Repeat a question about quorum while a daemon that has been paused is asking its peers."""
    return retry(question, is_try_again, time.monotonic() + CALL_SECONDS_MAX)


class Service:
    """A connection to one libqb service: cmap, cfg, cpg, quorum or votequorum."""

    def __init__(self, name: str, instance: Instance = None) -> None:
        """Connect to the service `name`. The instance defaults to `$UNISONO_INSTANCE`."""
        directory = find_instance(instance)
        endpoint = instance_endpoint(directory, name) if directory else default_endpoint(name)
        self._client = connect(endpoint)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection."""
        self._client.close()

    def fileno(self) -> int:
        """Return the descriptor to poll for events."""
        return self._client.fileno()

    def descriptors(self) -> list[int]:
        """Return the descriptors to poll for events and for the daemon's exit."""
        return [self._client.fileno(), self._client.liveness_fileno()]

    def call(self, request: bytes, seconds: float = CALL_SECONDS_MAX) -> memoryview:
        """Send a request and return the raw reply, without checking its error code."""
        return memoryview(self._client.call(request, seconds))

    def try_send(self, request: bytes) -> bool:
        """Send a request that has no reply. Return False if the daemon is not accepting any."""
        is_sent = not self._client.flow_control and self._client.try_send((request,))
        self._client.announce()
        return is_sent

    def execute(self, request: bytes, seconds: float = CALL_SECONDS_MAX) -> None:
        """Send a request whose reply is only a status. Raises ServiceError if it fails."""
        check(self._decode(qb.decode_status, self.call(request, seconds)))

    def query(self, request: bytes, decode: Callable[[memoryview], tuple[int, _T]]) -> _T:
        """Send a request and return the decoded result. Raises ServiceError if it fails."""
        error, result = self._decode(decode, self.call(request))
        check(error)
        return result

    def read_event(self) -> memoryview | None:
        """Return the next event, or None if none is available."""
        event = self._client.read_event()
        return None if event is None else memoryview(event)

    def wait_for_event(self, seconds: float = CALL_SECONDS_MAX) -> memoryview:
        """Wait for the next event, or raise ClusterTimeout after `seconds` (may be infinite)."""
        deadline = time.monotonic() + seconds
        while (event := self.read_event()) is None:
            remaining = deadline - time.monotonic()
            if remaining <= 0:
                raise ClusterTimeout
            poll = select.poll()
            for descriptor in self.descriptors():
                poll.register(descriptor, select.POLLIN)
            poll.poll(min(remaining, CALL_SECONDS_MAX) * 1000)
        return event

    def _decode(self, decode: Callable[[memoryview], _T], reply: memoryview) -> _T:
        try:
            return decode(reply)
        except WireError as error:
            raise ConnectionLost(f"malformed reply from the daemon: {error}") from error
