"""The client of all control sockets. `unisono._base.control` describes the protocol."""

import json
import socket
from contextlib import suppress
from typing import Any

from unisono._base.control import LEVELS, RESPONSE_BYTES_MAX, find_mismatch, make_header
from unisono._base.errors import ClusterError, ClusterTimeout, CsError, UnisonoError, WireError
from unisono._base.levels import Levels
from unisono._base.limits import MIB
from unisono._os.linux.endpoint import Endpoint


class ControlError(UnisonoError):
    """A command was rejected, declined or could not be delivered."""


class NotRunning(ControlError):
    """Nothing listens on the control socket."""


def send_request(
    endpoint: Endpoint, seconds: float, levels: Levels = LEVELS, /, **request: object
) -> dict[str, Any]:
    """Send a command to the socket at a path, and return the response. Raises ControlError."""
    name, path = endpoint.name, endpoint.path
    try:
        with endpoint.connect(seconds) as stream:
            with suppress(ConnectionError):  # the response says why the server has hung up
                stream.sendall(json.dumps(make_header(levels) | request).encode())
            response = read_response(stream, name, seconds, levels)
    except (FileNotFoundError, NotADirectoryError, ConnectionRefusedError):
        raise NotRunning(f"cannot reach {name} at {path}") from None
    except PermissionError:
        raise ControlError(f"permission denied for {path}: run this command as root") from None
    except UnisonoError as error:
        raise ControlError(str(error)) from error
    except OSError as error:
        raise ControlError(f"cannot reach {name} at {path}: {error.strerror or error}") from error
    if "error" in response:
        raise ControlError(str(response["error"]))
    return response


def read_response(
    stream: socket.socket, name: str, seconds: float, levels: Levels = LEVELS
) -> dict[str, Any]:
    """Return the response of the server `name`, without its header.

    Raises:
        ClusterTimeout: If the server is silent for that many seconds.
        ClusterError: With code VERSION, if it has no level in common with this process.
        WireError: If the response is missing or is not a JSON object.
    """
    data, response = bytearray(), None
    stream.settimeout(seconds)
    try:
        with suppress(ConnectionResetError):  # the server need not have read the request
            while len(data) < RESPONSE_BYTES_MAX and (part := stream.recv(MIB)):
                data += part
    except TimeoutError:
        raise ClusterTimeout(f"{name} did not respond within {seconds:g} s") from None
    if not data:
        raise WireError(f"{name} closed the connection: it has stopped or does not admit this user")
    with suppress(ValueError, RecursionError):
        response = json.loads(data)
    if not isinstance(response, dict):
        raise WireError(f"invalid response from {name}: expected a JSON object")
    header = response.pop("control", None)
    if mismatch := find_mismatch(name, client=make_header(levels), server=header):
        raise ClusterError(CsError.VERSION, mismatch)
    return response
