"""Request: one question of an operator's to the local daemon, and what it says until the end.

Interface:   HELLO and one frame (wire.stream_protocol), over a connection of its own.
Invariants:  a daemon whose ring forms is waited for; every wait ends, and who waits for long
             is told for whom.
"""

import socket
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final, TypeAlias

from unisono._base.errors import (
    ClusterError,
    ClusterTimeout,
    ConnectionLost,
    CsError,
    WireError,
    error_from_code,
)
from unisono._base.wire import stream_protocol
from unisono._base.wire.framing import FrameDecoder
from unisono._client.core import cs_error
from unisono._client.discovery import connect_stream, stream_endpoint
from unisono._client.sync.retry import is_try_again, retry
from unisono._linux.credentials import peer_credentials

REQUEST: Final = 1
"""The number of the question, which is the only one."""
_RECEIVE_BYTES: Final = 64 * 1024
_RETRY_SECONDS: Final = 0.05
_GRACE_SECONDS: Final = 15.0
"""Waited for the daemon's own end of waiting, and before that for its greeting."""
_PATIENCE_SECONDS: Final = 3.0
"""Until who waits is told for whom."""
_HANGS: Final = (
    "The daemon (process {}) runs and does not answer. Look into its log; if it stays so, restart "
    "it: the other nodes go on meanwhile"
)
Tell: TypeAlias = Callable[[str], object]


def call(
    directory: Path | None,
    question: bytes,
    *,
    seconds: float,
    tell: Tell = lambda _text: None,
) -> Iterator[stream_protocol.Progress | stream_protocol.Answer]:
    """Progress, then the answer to a frame with the number REQUEST.

    `seconds` is how long the daemon may wait for others; `tell` hears for whom we wait.
    ConnectionLost without a daemon; ClusterError ACCESS, SECURITY, VERSION, TIMEOUT.
    """
    with _greeted(directory, time.monotonic() + _GRACE_SECONDS, tell) as stream:
        stream.sendall(question)
        deadline = time.monotonic() + seconds + _GRACE_SECONDS
        for frame in _frames(stream, deadline, partial(tell, "the other nodes")):
            match stream_protocol.decode_to_client(frame):
                case stream_protocol.Progress() as progress:
                    yield progress
                case stream_protocol.Answer() as answer:
                    yield answer
                    return
                case _:
                    continue


def _greeted(directory: Path | None, deadline: float, tell: Tell) -> socket.socket:
    """A connection that the daemon has accepted; waits while its ring forms."""
    attempt = partial(_greet, directory, deadline, tell)
    try:
        return retry(attempt, is_try_again, min(time.monotonic() + _PATIENCE_SECONDS, deadline))
    except ClusterError as error:
        if not is_try_again(error):
            raise
    tell("the daemons, which do not agree on their members yet")
    return retry(attempt, is_try_again, deadline)


def _greet(directory: Path | None, deadline: float, tell: Tell) -> socket.socket:
    stream = connect_stream(stream_endpoint(directory))
    pid = peer_credentials(stream).pid
    tell_hanging = partial(tell, f"the daemon (process {pid})")
    try:
        stream.settimeout(max(deadline - time.monotonic(), _RETRY_SECONDS))
        stream.sendall(stream_protocol.encode_hello())
        match stream_protocol.decode_to_client(next(_frames(stream, deadline, tell_hanging))):
            case stream_protocol.Welcome(version):
                if version != stream_protocol.VERSION:
                    raise ClusterError(CsError.VERSION)
            case stream_protocol.Reply(_, error):
                raise error_from_code(cs_error(error))
            case other:
                raise WireError(f"the daemon greets with {other}")
    except ClusterTimeout:
        stream.close()
        raise ClusterTimeout(_HANGS.format(pid)) from None
    except OSError as reason:
        stream.close()
        raise ConnectionLost from reason
    except BaseException:
        stream.close()
        raise
    return stream


def _frames(
    stream: socket.socket, deadline: float, tell: Callable[[], object]
) -> Iterator[memoryview]:
    """Frames as they come; `tell` is called if none comes for long. ConnectionLost, TIMEOUT."""
    decoder = FrameDecoder()
    patience = min(time.monotonic() + _PATIENCE_SECONDS, deadline)
    while True:
        stream.settimeout(max(patience - time.monotonic(), _RETRY_SECONDS))
        try:
            chunk = stream.recv(_RECEIVE_BYTES)
        except TimeoutError:
            if patience == deadline:
                raise ClusterTimeout from None
            tell()
            patience = deadline
            continue
        except OSError as reason:
            raise ConnectionLost from reason
        if not chunk:
            raise ConnectionLost
        decoder.feed(chunk)
        yield from iter(decoder.next, None)
