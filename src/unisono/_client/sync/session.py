# Generated from src/unisono/_client/aio/session.py by tools/generate_blocking.py: edit that file.
"""Opening a connection to the local daemon, and insisting while it is busy."""

from collections.abc import Callable
from pathlib import Path
from typing import Final

from unisono._base.errors import ClusterError, ConnectionLost, CsError
from unisono._client.core import State, refusal
from unisono._client.discovery import Protocol, cpg_endpoint, stream_endpoint
from unisono._client.sync.backend import Connection, open_qb, open_stream
from unisono._client.sync.retry import retry

_BUSY: Final = (CsError.TRY_AGAIN, CsError.BUSY)
"""Refusals that pass by themselves: the ring is forming, or a queue is full."""


def _is_busy(error: ClusterError) -> bool:
    return error.code in _BUSY


def open_session(
    directory: Path | None, protocol: Protocol, deadline: float
) -> tuple[Connection, Protocol]:
    """A connection that was greeted, and the protocol that was found; waits for a busy daemon.

    ConnectionLost without a daemon; ClusterError ACCESS, SECURITY, VERSION, TIMEOUT, TRY_AGAIN.
    """

    def attempt() -> tuple[Connection, Protocol]:
        connection, detected = _open(directory, protocol, deadline)
        greet(connection, deadline)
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
    return open_qb(cpg_endpoint(directory), deadline), Protocol.QB


def greet(connection: Connection, deadline: float) -> None:
    """Say who we are; errors of `wait_until`."""
    try:
        connection.order(connection.core.greet, deadline)
        connection.flush(deadline)
        wait_until(connection, lambda: connection.core.state is State.READY, deadline)
    except BaseException:
        connection.close()
        raise


def wait_until(connection: Connection, done: Callable[[], bool], deadline: float) -> None:
    """Wait until `done()`; ClusterError if the daemon refuses, TIMEOUT, ConnectionLost."""
    core = connection.core
    while True:
        seen = core.version
        if done():
            return
        if core.refused is not None:
            raise refusal(core.refused, core.name)
        core.check()
        connection.progress(seen, deadline)


def retry_while_busy(
    connection: Connection, order: Callable[[], None], done: Callable[[], bool], deadline: float
) -> None:
    """Give the order, again while the daemon is busy, until it is done."""

    def attempt() -> None:
        connection.order(order, deadline)
        connection.flush(deadline)
        wait_until(connection, done, deadline)

    retry(attempt, _is_busy, deadline)
