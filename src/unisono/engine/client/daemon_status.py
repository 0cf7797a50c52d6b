"""The client side of the status sockets of the daemons."""

from typing import Any, Final

from unisono._base.errors import WireError
from unisono._base.levels import Levels
from unisono._os.linux.control_client import read_response
from unisono._os.linux.endpoint import Endpoint, peer_credentials
from unisono.engine.client.core import version_error
from unisono.engine.client.discovery import connect_stream
from unisono.engine.wire.announcement import Announcement
from unisono.engine.wire.stream_protocol import THIS_PROCESS

TIMEOUT_SECONDS: Final = 5.0


def read_status(endpoint: Endpoint, timeout: float = TIMEOUT_SECONDS) -> dict[str, Any]:
    """Return the JSON object that a daemon sends to every client of its status socket.

    Raises:
        ConnectionLost: If no daemon is listening.
        ClusterTimeout: If the daemon is silent for `timeout` seconds.
        ClusterError: As in `connect_stream`.
        WireError: If the response is not a JSON object.
    """
    with connect_stream(endpoint) as stream:
        return read_response(stream, endpoint.name, timeout)


def check_ring_status(status: dict[str, Any]) -> dict[str, Any]:
    """Return a document from unisonod's status socket if its format is compatible.

    Raises:
        ClusterError: With code VERSION, if it has no level in common with this process.
        WireError: If it does not state its levels.
    """
    match status.get("stream_levels"):
        case [int(low), int(high)]:
            daemon = Announcement(Levels(low, high), status.get("daemon", {}).get("version", ""))
        case _:
            raise WireError("unisonod's status has an unknown format: it states no version")
    if THIS_PROCESS.level_with(daemon) is None:
        raise version_error(daemon)
    return status


def find_process(endpoint: Endpoint) -> int:
    """Return the PID of the daemon behind a status socket, or 0 if it is in another namespace.

    Raises:
        ConnectionLost: If no daemon is listening.
        ClusterError: As in `connect_stream`.
    """
    with connect_stream(endpoint) as stream:
        return peer_credentials(stream).pid
