"""Locating and authenticating the local daemons.

A client asks the kernel for the listener's user before it sends anything, and applies
`Endpoint.check_server`.
"""

import os
import socket
import zlib
from dataclasses import replace
from enum import Enum
from pathlib import Path
from typing import Final

from unisono._base.errors import ClusterError, CsError, UsageError
from unisono._linux.credentials import peer_credentials
from unisono._linux.qb.endpoint import Endpoint, default_endpoint, instance_endpoint

FENCED_RUN_DIR: Final = Path("/run/unisono-fenced")
"""The runtime directory of the system-wide unisono-fenced."""
FENCED_PID_FILES: Final = (f"{FENCED_RUN_DIR}/pid", "/run/unisono-fenced.pid")
"""Its PID file with and without systemd."""
FENCED_STATE_DIR: Final = Path("/var/lib/unisono-fenced")
AIS_RUN_DIR: Final = Path("/run/unisono-aisd")
"""The runtime directory of the system-wide unisono-aisd."""
AIS_STATUS_SOCKET: Final = "ais-status.sock"
"""The name of the socket, next to the client socket, on which unisono-aisd serves its status."""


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
            f"invalid protocol {protocol!r}: expected 'auto', 'stream' or 'qb'"
        ) from None


def stream_endpoint(directory: Path | None) -> Endpoint:
    """Return the endpoint on which unisonod serves the stream protocol."""
    if directory is None:
        return Endpoint("unisono")
    return Endpoint("unisono", directory / "unisono.sock")


def status_endpoint(directory: Path | None) -> Endpoint:
    """Return the endpoint on which unisonod reports its status at any time."""
    return Endpoint("unisono-status", directory and directory / "status.sock")


def fenced_endpoint(directory: Path | None) -> Endpoint:
    """Return the endpoint on which unisono-fenced serves its status."""
    path = directory / "fenced-status.sock" if directory else FENCED_RUN_DIR / "status.sock"
    return Endpoint("unisono-fenced", path)


def fenced_control_path(directory: Path | None) -> Path:
    """Return the socket on which unisono-fenced serves its administrator and the libvirt hook."""
    return (directory or FENCED_RUN_DIR) / "fenced-control.sock"


def fenced_suffix(directory: Path | None) -> str:
    """Return what distinguishes the file names of one unisono-fenced from those of the others."""
    return f".{zlib.crc32(bytes(directory.resolve())):08x}" if directory else ""


def fenced_link_path(directory: Path) -> Path:
    """Return the link to the instance directory of a unisono-fenced on the system-wide ring."""
    return FENCED_RUN_DIR / f"instance{fenced_suffix(directory)}"


def find_fenced_instances() -> list[Path]:
    """Return the directories of this host's further unisono-fenced daemons, running or not."""
    named = FENCED_STATE_DIR.parent.glob(f"{FENCED_STATE_DIR.name}-*")
    paths = (*named, *FENCED_RUN_DIR.glob("instance.*"))
    return sorted({path.resolve() for path in paths if os.access(f"{path}/", os.F_OK)})


def unused_hook_path(control_socket: Path) -> Path:
    """Return the file that exists only while no host relies on that daemon's libvirt hook."""
    is_system_wide = control_socket.parent == FENCED_RUN_DIR
    directory = FENCED_STATE_DIR if is_system_wide else control_socket.parent
    return directory / "hook-unused"


def ais_endpoint(directory: Path | None) -> Endpoint:
    """Return the endpoint on which unisono-aisd accepts clients."""
    directory = directory or AIS_RUN_DIR
    return Endpoint("unisono-aisd", directory / "ais.sock", has_account=directory == AIS_RUN_DIR)


def ais_status_endpoint(directory: Path | None) -> Endpoint:
    """Return the endpoint on which unisono-aisd serves its status."""
    return replace(ais_endpoint(directory), path=(directory or AIS_RUN_DIR) / AIS_STATUS_SOCKET)


def libqb_endpoint(directory: Path | None, service: str) -> Endpoint:
    """Return the endpoint of a libqb service of unisonod or Corosync, such as "cpg"."""
    return default_endpoint(service) if directory is None else instance_endpoint(directory, service)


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
