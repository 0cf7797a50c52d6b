"""`unisono fence confirm`: an administrator has seen that a lost host is off.

Interface:   `confirm`; the hosts' daemon on this machine is asked over its Unix socket.
Invariants:  what a confirmation means is said before it is made.
"""

import json
import socket
import sys
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._client.discovery import confirmation_endpoint
from unisono._fencing.limits import FENCING_CONFIRMATION_SECONDS_MAX
from unisono._runtime.printable import printable

_ANSWER_BYTES_MAX: Final = 1 << 20


class ConfirmationError(UnisonoError):
    """It was not made; the text says why."""


def confirm(host: str, directory: Path | None, *, is_sure: bool) -> str:
    """Ask what it would mean, let the administrator decide, and confirm. ConfirmationError."""
    path = confirmation_endpoint(directory).path
    assert path is not None
    meaning = _ask(path, {"host": host})
    if not is_sure:
        print(printable(meaning), file=sys.stderr)
        if not sys.stdin.isatty():
            raise ConfirmationError("nothing was confirmed: add --yes when you are sure")
        print(f"Is {host} certainly off? Type yes: ", end="", file=sys.stderr, flush=True)
        if sys.stdin.readline().strip() != "yes":
            raise ConfirmationError("nothing was confirmed")
    return _ask(path, {"host": host, "is_sure": True})


def _ask(path: Path, request: dict[str, object]) -> str:
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as stream:
            stream.settimeout(FENCING_CONFIRMATION_SECONDS_MAX + 1)
            stream.connect(str(path))
            stream.sendall(json.dumps(request).encode())
            data = b""
            while (part := stream.recv(_ANSWER_BYTES_MAX)) and len(data) < _ANSWER_BYTES_MAX:
                data += part
        answer = json.loads(data)
    except PermissionError as reason:
        raise ConfirmationError(f"permission denied for {path}: do it as root") from reason
    except (OSError, ValueError) as reason:
        raise ConfirmationError(
            f"no unisono-fenced in cluster mode answers at {path}: confirm on a host that runs it"
        ) from reason
    if "error" in answer:
        raise ConfirmationError(str(answer["error"]))
    return str(answer.get("text", ""))
