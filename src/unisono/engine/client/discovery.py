"""Locating and authenticating the local daemons.

A client asks the kernel for the listener's user before it sends anything, and applies
`Endpoint.check_server`.
"""

import socket
from enum import Enum
from pathlib import Path

from unisono._base.errors import ClusterError, ConnectionLost, CsError, UnisonoError, UsageError
from unisono._base.text import show_value
from unisono._os.linux.endpoint import (
    Endpoint,
    default_endpoint,
    instance_endpoint,
    peer_credentials,
)


class Protocol(Enum):
    """The IPC protocol between a client and the ring daemon."""

    AUTO = "auto"
    """Use the stream protocol if the daemon offers it, and libqb otherwise."""
    STREAM = "stream"
    QB = "qb"


def parse_protocol(protocol: str) -> Protocol:
    """Parse a protocol name. Raises UsageError if it is unknown."""
    try:
        return Protocol(protocol)
    except ValueError:
        raise UsageError(
            f"invalid protocol {show_value(protocol)}: expected 'auto', 'stream' or 'qb'"
        ) from None


def stream_endpoint(directory: Path | None) -> Endpoint:
    """Return the endpoint on which unisonod serves the stream protocol."""
    if directory is None:
        return Endpoint("unisono")
    return Endpoint("unisono", directory / "unisono.sock")


def status_endpoint(directory: Path | None) -> Endpoint:
    """Return the endpoint on which unisonod reports its status at any time."""
    return Endpoint("unisono-status", directory and directory / "status.sock")


def libqb_endpoint(directory: Path | None, service: str) -> Endpoint:
    """Return the endpoint of a libqb service of unisonod or Corosync, such as "cpg"."""
    return default_endpoint(service) if directory is None else instance_endpoint(directory, service)


def is_listening(endpoint: Endpoint) -> bool:
    """Return True if a server is there, even if it would refuse this user. This never blocks."""
    try:
        connect_stream(endpoint).close()
    except (UnisonoError, OSError) as error:
        return not isinstance(error, ConnectionLost)
    return True


def connect_stream(endpoint: Endpoint) -> socket.socket:
    """Connect to a daemon without blocking, and return the non-blocking socket.

    Raises:
        ConnectionLost: If no daemon is listening.
        ClusterError: With code TRY_AGAIN if the listen backlog is full, ACCESS if the socket is not
            accessible, or SECURITY if the daemon runs as an untrusted user.
    """
    stream = socket.socket(socket.AF_UNIX)
    try:
        stream.setblocking(False)
        stream.connect(endpoint.address)
        endpoint.check_server(peer_credentials(stream).uid)
    except BlockingIOError as reason:
        stream.close()
        raise ClusterError(CsError.TRY_AGAIN) from reason
    except PermissionError as reason:
        stream.close()
        text = f"Permission denied: the current user cannot connect to {endpoint}"
        raise ClusterError(CsError.ACCESS, text) from reason
    except OSError as reason:
        stream.close()
        raise endpoint.not_running_error() from reason
    except BaseException:
        stream.close()
        raise
    return stream
