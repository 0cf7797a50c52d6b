"""Client for the control socket of the local unisono-fenced."""

import json
import socket
from pathlib import Path
from typing import Any, Final

from unisono._base.errors import UnisonoError
from unisono._client.discovery import fenced_control_path
from unisono._fencing.core.versions import CONTROL_HEADER
from unisono._fencing.limits import FENCING_CONTROL_SECONDS_MAX

_ANSWER_BYTES_MAX: Final = 1 << 20


class ControlError(UnisonoError):
    """A command was rejected, declined or could not be delivered."""


class NoDaemon(ControlError):
    """No daemon listens on the control socket."""


def send_command(directory: Path | None, command: str, **arguments: object) -> dict[str, Any]:
    """Send a command to the daemon and return its response; raise ControlError on failure."""
    path = fenced_control_path(directory)
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as stream:
            stream.settimeout(FENCING_CONTROL_SECONDS_MAX + 1)
            stream.connect(str(path))
            stream.sendall(json.dumps({**CONTROL_HEADER, "command": command, **arguments}).encode())
            data = b""
            while (part := stream.recv(_ANSWER_BYTES_MAX)) and len(data) < _ANSWER_BYTES_MAX:
                data += part
        response: dict[str, Any] = json.loads(data)
    except PermissionError as reason:
        raise ControlError(f"permission denied for {path}: run this command as root") from reason
    except (OSError, ValueError) as reason:
        is_absent = isinstance(reason, FileNotFoundError | ConnectionRefusedError)
        raise (NoDaemon if is_absent else ControlError)(
            f"cannot reach unisono-fenced at {path}: it must be running here in cluster mode"
        ) from reason
    if "error" in response:
        raise ControlError(str(response["error"]))
    return response
