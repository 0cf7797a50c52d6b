"""The client side of the stream protocol's KEYRING request, which manages cluster keys.

Key material is only sent to a daemon that runs as root or as the current user, and is never
displayed.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from unisono._base.errors import CsError, WireError
from unisono._base.wire import stream_protocol
from unisono._client.core import cs_error
from unisono._client.request import REQUEST, call


class Said(NamedTuple):
    """A progress report or the final response. Progress reports have the error code OK."""

    is_answer: bool
    error: CsError
    body: dict[str, Any]


def ask(
    directory: Path | None,
    verb: stream_protocol.Verb,
    argument: bytes = b"",
    *,
    force: bool = False,
    seconds: float,
) -> Iterator[Said]:
    """Send a keyring command, and yield the progress reports followed by the final response.

    The daemon waits up to `seconds` for the other nodes. The exceptions are those of
    `unisono._client.request.call`.
    """
    question = stream_protocol.encode_keyring(
        REQUEST, verb, argument, force=force, timeout_ms=round(seconds * 1000)
    )
    for said in call(directory, question, seconds=seconds):
        is_answer = isinstance(said, stream_protocol.Answer)
        error = cs_error(said.error) if isinstance(said, stream_protocol.Answer) else CsError.OK
        yield Said(is_answer, error, _decode(said.body))


def _decode(body: memoryview) -> dict[str, Any]:
    try:
        return dict(json.loads(bytes(body) or b"{}"))
    except ValueError as reason:
        raise WireError(f"the daemon's response is not valid JSON: {reason}") from reason
