"""Keyring: one question about authkeys to the local daemon, and what it says until the last word.

Interface:   KEYRING of the stream protocol (wire.stream_protocol).
Invariants:  the key goes to a daemon that is root's or ours, and nowhere else; bytes are not shown.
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
    """What the daemon says: progress, or the answer; `error` is CsError.OK for progress."""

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
    """Progress, then the answer, which is the last; the daemon waits for others for `seconds`.

    ConnectionLost without a daemon; ClusterError ACCESS, SECURITY, VERSION, TIMEOUT.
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
        raise WireError(f"the daemon's answer is not JSON: {reason}") from reason
