"""`unisono fence confirm`: lets an administrator confirm that a lost host is powered off.

The command talks to the local unisono-fenced over its Unix socket. Unless `--yes` is given, it
explains the consequences and prompts first.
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
    """The confirmation was rejected, declined or could not be delivered."""


def confirm(host: str, directory: Path | None, *, is_sure: bool) -> str:
    """Confirm that `host` is off, prompting unless `is_sure`, and return the daemon's message.

    Raises:
        ConfirmationError: If the user declines, or the daemon is unreachable or refuses.
    """
    path = confirmation_endpoint(directory).path
    assert path is not None
    explanation = _send_request(path, {"host": host})
    if not is_sure:
        print(printable(explanation), file=sys.stderr)
        if not sys.stdin.isatty():
            raise ConfirmationError(
                "not confirmed: standard input is not a terminal; use --yes to confirm "
                "without a prompt"
            )
        print(
            f"Have you verified that {host} is powered off? Type yes to confirm: ",
            end="",
            file=sys.stderr,
            flush=True,
        )
        if sys.stdin.readline().strip() != "yes":
            raise ConfirmationError('not confirmed: the answer was not "yes"')
    return _send_request(path, {"host": host, "is_sure": True})


def _send_request(path: Path, request: dict[str, object]) -> str:
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as stream:
            stream.settimeout(FENCING_CONFIRMATION_SECONDS_MAX + 1)
            stream.connect(str(path))
            stream.sendall(json.dumps(request).encode())
            data = b""
            while (part := stream.recv(_ANSWER_BYTES_MAX)) and len(data) < _ANSWER_BYTES_MAX:
                data += part
        response = json.loads(data)
    except PermissionError as reason:
        raise ConfirmationError(
            f"permission denied for {path}: run this command as root"
        ) from reason
    except (OSError, ValueError) as reason:
        raise ConfirmationError(
            f"cannot reach unisono-fenced at {path}: run this command on a host in cluster mode"
        ) from reason
    if "error" in response:
        raise ConfirmationError(str(response["error"]))
    return str(response.get("text", ""))
