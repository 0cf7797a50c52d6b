# Generated from ../aio/session.py by tools/generate_blocking.py.
"""Connecting to the local daemon, and waiting for its replies."""

from collections.abc import Callable
from pathlib import Path
from typing import Final

from unisono._base.errors import ClusterError, ConnectionLost, CsError, error_from_code
from unisono.engine.client.core import (
    Core,
    Response,
    State,
    cs_error,
    rejection_error,
    version_error,
)
from unisono.engine.client.discovery import Protocol, libqb_endpoint, stream_endpoint
from unisono.engine.client.sync.backend import Connection, open_qb, open_stream
from unisono.engine.client.sync.retry import retry

_BUSY: Final = (CsError.TRY_AGAIN, CsError.BUSY)
"""Transient errors, which occur while the ring is forming or a queue is full."""


def _is_busy(error: ClusterError) -> bool:
    return error.code in _BUSY


def open_session(
    directory: Path | None, protocol: Protocol, deadline: float
) -> tuple[Connection, Protocol]:
    """Connect and complete the handshake, retrying until `deadline` while the daemon is busy.

    Returns:
        The connection and the protocol that it uses.

    Raises:
        ConnectionLost: If the daemon is not running.
        ClusterError: With code ACCESS, SECURITY, VERSION, TIMEOUT or TRY_AGAIN.
    """

    def attempt() -> tuple[Connection, Protocol]:
        connection, detected = _open(directory, protocol, deadline)
        handshake(connection, deadline)
        return connection, detected

    return retry(attempt, _is_busy, deadline)


def _open(
    directory: Path | None, protocol: Protocol, deadline: float
) -> tuple[Connection, Protocol]:
    if protocol is not Protocol.QB:
        try:
            return open_stream(stream_endpoint(directory)), Protocol.STREAM
        except ConnectionLost:
            if protocol is Protocol.STREAM:
                raise
    return open_qb(libqb_endpoint(directory, "cpg"), deadline), Protocol.QB


def handshake(connection: Connection, deadline: float) -> None:
    """Perform the handshake, and close the connection if it fails."""
    try:
        connection.run_locked(connection.core.start_handshake, deadline)
        connection.flush(deadline)
        wait_until(connection, lambda: connection.core.state is State.READY, deadline)
    except BaseException:
        connection.close()
        raise


def wait_until(connection: Connection, done: Callable[[], bool], deadline: float) -> None:
    """Wait until `done()` returns True.

    Raises:
        ClusterError: If the daemon rejects the pending request, disconnects or times out.
    """
    core = connection.core
    while True:
        seen = core.version
        if done():
            return
        if core.rejection is not None:
            raise rejection_error(core.rejection, core.name)
        if core.incompatible_daemon is not None:
            raise version_error(core.incompatible_daemon)
        core.check()
        connection.wait_for_change(seen, deadline)


def retry_while_busy(
    connection: Connection, request: Callable[[], None], done: Callable[[], bool], deadline: float
) -> None:
    """Send `request` and wait until `done()`, repeating it while the daemon is busy."""

    def attempt() -> None:
        connection.run_locked(request, deadline)
        connection.flush(deadline)
        wait_until(connection, done, deadline)

    retry(attempt, _is_busy, deadline)


def query_once(connection: Connection, query: Callable[[Core], int], deadline: float) -> Response:
    """Send a query and return its response. Raises ClusterError."""
    core = connection.core
    core.check()
    request_id = connection.run_locked(lambda: query(core), deadline)
    try:
        connection.flush(deadline)
        wait_until(connection, lambda: core.has_response(request_id), deadline)
    finally:
        response = core.pop_response(request_id)
    assert response is not None
    if response.error != CsError.OK:
        raise error_from_code(cs_error(response.error))
    return response
