"""The client side of the stream protocol's KEYRING request, which manages cluster keys.

Key material is only sent to a daemon that runs as root or as the current user, and is never
displayed.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from unisono._base.errors import CsError, WireError
from unisono.engine.client.core import cs_error
from unisono.engine.client.request import REQUEST_ID, call
from unisono.engine.wire import stream_protocol


class KeyringResponse(NamedTuple):
    """A progress report or the final response. Progress reports have the error code OK."""

    is_final: bool
    error: CsError
    body: dict[str, Any]


def send_keyring_command(
    directory: Path | None,
    verb: stream_protocol.Verb,
    argument: bytes = b"",
    *,
    force: bool = False,
    seconds: float,
) -> Iterator[KeyringResponse]:
    """Send a keyring command, and yield the progress reports followed by the final response.

    The daemon waits up to `seconds` for the other nodes. The exceptions are those of
    `unisono.engine.client.request.call`.
    """
    request = stream_protocol.encode_keyring(
        REQUEST_ID, verb, argument, force=force, timeout_ms=round(seconds * 1000)
    )
    for message in call(directory, request, seconds=seconds):
        is_final = isinstance(message, stream_protocol.Answer)
        error = (
            cs_error(message.error) if isinstance(message, stream_protocol.Answer) else CsError.OK
        )
        yield KeyringResponse(is_final, error, _decode(message.body))


def _decode(body: memoryview) -> dict[str, Any]:
    try:
        return dict(json.loads(bytes(body) or b"{}"))
    except ValueError as error:
        raise WireError(f"the daemon's response is not valid JSON: {error}") from error
