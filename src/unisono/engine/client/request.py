"""One-shot administrative requests to the local daemon over the stream protocol.

`call` sends any such request, and `send_keyring_command` the one that manages cluster keys. Each
request uses its own blocking connection. If the daemon is still forming its ring, the request waits
for it. Every wait has a timeout, and a callback reports what a long wait is for.
"""

import json
import socket
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias

from unisono._base.errors import (
    ClusterError,
    ClusterTimeout,
    ConnectionLost,
    CsError,
    WireError,
    error_from_code,
)
from unisono._base.framing import FrameDecoder
from unisono._os.linux.endpoint import peer_credentials
from unisono.engine.client.core import cs_error, version_error
from unisono.engine.client.discovery import connect_stream, stream_endpoint
from unisono.engine.client.sync.retry import is_try_again, retry
from unisono.engine.wire import stream_protocol

REQUEST_ID: Final = 1
"""The request ID. It is constant because each connection carries a single request."""
_RECEIVE_BYTES: Final = 64 * 1024
_TIMEOUT_SECONDS_MIN: Final = 0.05
_GRACE_SECONDS: Final = 15.0
"""The timeout for the handshake, and the margin added to the daemon's own timeout."""
_REPORT_AFTER_SECONDS: Final = 3.0
"""How long to wait before reporting what the request is waiting for."""
_UNRESPONSIVE: Final = (
    "The daemon (process {}) is running but not responding. Check its log, and restart it if the "
    "problem persists; the other nodes will keep running"
)
WaitCallback: TypeAlias = Callable[[str], object]


class KeyringResponse(NamedTuple):
    """A progress report or the final response. Progress reports have the error code OK."""

    is_final: bool
    error: CsError
    body: dict[str, Any]


def call(
    directory: Path | None,
    request: bytes,
    *,
    seconds: float,
    on_wait: WaitCallback = lambda _text: None,
) -> Iterator[stream_protocol.Progress | stream_protocol.Answer]:
    """Send a request, and yield the progress reports followed by the final response.

    Args:
        directory: The instance directory, or None for the system-wide daemon.
        request: The encoded request frame, which must use `REQUEST_ID`.
        seconds: How long the daemon may wait for other nodes.
        on_wait: Called during a long wait with a description of what is being waited for.

    Raises:
        ConnectionLost: If the daemon is not running or disconnects.
        ClusterTimeout: If the daemon does not respond in time.
        ClusterError: With code ACCESS, SECURITY or VERSION, if the handshake fails.
    """
    with _connect(directory, time.monotonic() + _GRACE_SECONDS, on_wait) as stream:
        stream.sendall(request)
        deadline = time.monotonic() + seconds + _GRACE_SECONDS
        for frame in _read_frames(stream, deadline, partial(on_wait, "the other nodes")):
            match stream_protocol.decode_to_client(frame):
                case stream_protocol.Progress() as progress:
                    yield progress
                case stream_protocol.Answer() as answer:
                    yield answer
                    return
                case _:
                    continue


def send_keyring_command(
    directory: Path | None,
    verb: stream_protocol.Verb,
    argument: bytes = b"",
    *,
    force: bool = False,
    seconds: float,
) -> Iterator[KeyringResponse]:
    """Send a keyring command, and yield the progress reports followed by the final response.

    The daemon waits up to `seconds` for the other nodes. The exceptions are those of `call`. Key
    material is only sent to a daemon that runs as root or as the current user, and is never
    displayed.
    """
    request = stream_protocol.encode_keyring(
        REQUEST_ID, verb, argument, force=force, timeout_ms=round(seconds * 1000)
    )
    for message in call(directory, request, seconds=seconds):
        is_final = isinstance(message, stream_protocol.Answer)
        error = (
            cs_error(message.error) if isinstance(message, stream_protocol.Answer) else CsError.OK
        )
        yield KeyringResponse(is_final, error, _decode_keyring_body(message.body))


def _connect(directory: Path | None, deadline: float, on_wait: WaitCallback) -> socket.socket:
    """Connect and complete the handshake, retrying while the daemon is forming its ring."""
    attempt = partial(_handshake, directory, deadline, on_wait)
    try:
        return retry(attempt, is_try_again, min(time.monotonic() + _REPORT_AFTER_SECONDS, deadline))
    except ClusterError as error:
        if not is_try_again(error):
            raise
    on_wait("the daemons to agree on a membership")
    return retry(attempt, is_try_again, deadline)


def _handshake(directory: Path | None, deadline: float, on_wait: WaitCallback) -> socket.socket:
    stream = connect_stream(stream_endpoint(directory))
    pid = peer_credentials(stream).pid
    on_slow_handshake = partial(on_wait, f"the daemon (process {pid})")
    try:
        stream.settimeout(max(deadline - time.monotonic(), _TIMEOUT_SECONDS_MIN))
        stream.sendall(stream_protocol.encode_hello())
        match stream_protocol.decode_to_client(
            next(_read_frames(stream, deadline, on_slow_handshake))
        ):
            case stream_protocol.Welcome():
                pass
            case stream_protocol.Incompatible(daemon):
                raise version_error(daemon)
            case stream_protocol.Reply(_, error):
                raise error_from_code(cs_error(error))
            case other:
                raise WireError(f"unexpected handshake response {other}: expected WELCOME")
    except ClusterTimeout:
        stream.close()
        raise ClusterTimeout(_UNRESPONSIVE.format(pid)) from None
    except OSError as reason:
        stream.close()
        raise ConnectionLost from reason
    except BaseException:
        stream.close()
        raise
    return stream


def _read_frames(
    stream: socket.socket, deadline: float, on_wait: Callable[[], object]
) -> Iterator[memoryview]:
    """Yield frames as they arrive until `deadline`, and call `on_wait` once if that is slow."""
    decoder = FrameDecoder()
    wake_at = min(time.monotonic() + _REPORT_AFTER_SECONDS, deadline)
    while True:
        stream.settimeout(max(wake_at - time.monotonic(), _TIMEOUT_SECONDS_MIN))
        try:
            chunk = stream.recv(_RECEIVE_BYTES)
        except TimeoutError:
            if wake_at == deadline:
                raise ClusterTimeout from None
            on_wait()
            wake_at = deadline
            continue
        except OSError as reason:
            raise ConnectionLost from reason
        if not chunk:
            raise ConnectionLost
        decoder.feed(chunk)
        yield from iter(decoder.next, None)


def _decode_keyring_body(body: memoryview) -> dict[str, Any]:
    try:
        return dict(json.loads(bytes(body) or b"{}"))
    except ValueError as error:
        raise WireError(f"the daemon's response is not valid JSON: {error}") from error
