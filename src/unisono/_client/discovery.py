"""Discovery: where the local daemon listens, and whether it is the right one.

Invariants:  nobody but root or this user may pose as the daemon (the kernel says who listens).
"""

import os
import socket
import warnings
from enum import Enum
from pathlib import Path
from typing import Final

from unisono._base.errors import ClusterError, CsError, UsageError
from unisono._linux.credentials import peer_credentials
from unisono._linux.qb.endpoint import Endpoint, default_endpoint, instance_endpoint

INSTANCE_VARIABLE: Final = "UNISONO_INSTANCE"
"""Environment variable: directory of the instance to connect to by default."""

FENCED_RUN_DIR: Final = Path("/run/unisono-fenced")
"""Of the machine's default daemon."""
AIS_RUN_DIR: Final = Path("/run/unisono-aisd")
"""The same."""


class Protocol(Enum):
    """How to speak to the daemon."""

    AUTO = "auto"
    """The stream protocol if it is there, else libqb."""
    STREAM = "stream"
    QB = "qb"


def find_instance(instance: str | os.PathLike[str] | None) -> Path | None:
    """The directory of the instance, or None for the machine's default daemon."""
    chosen = instance or os.environ.get(INSTANCE_VARIABLE)
    return Path(chosen) if chosen else None


def read_protocol(protocol: str) -> Protocol:
    """The Protocol of this name; UsageError."""
    if protocol == "native":
        text = "protocol='native' is called 'stream' now; the old name goes with the next release"
        warnings.warn(text, DeprecationWarning, stacklevel=3)
        return Protocol.STREAM
    try:
        return Protocol(protocol)
    except ValueError:
        raise UsageError(f"protocol {protocol!r}; use 'auto', 'stream' or 'qb'") from None


def stream_endpoint(directory: Path | None) -> Endpoint:
    """Where our daemon serves the stream protocol."""
    if directory is None:
        return Endpoint("unisono")
    return Endpoint("unisono", directory / "unisono.sock")


def fenced_endpoint(directory: Path | None) -> Endpoint:
    """Where unisono-fenced tells its status."""
    path = directory / "fenced-status.sock" if directory else FENCED_RUN_DIR / "status.sock"
    return Endpoint("unisono-fenced", path)


def confirmation_endpoint(directory: Path | None) -> Endpoint:
    """Where unisono-fenced in cluster mode hears that a lost host is off."""
    return Endpoint("unisono-fenced", (directory or FENCED_RUN_DIR) / "fenced-confirm.sock")


def ais_endpoint(directory: Path | None) -> Endpoint:
    """Where unisono-aisd serves programs."""
    return Endpoint("unisono-aisd", (directory or AIS_RUN_DIR) / "ais.sock")


def cpg_endpoint(directory: Path | None) -> Endpoint:
    """Where our daemon or Corosync serves CPG over libqb."""
    return default_endpoint("cpg") if directory is None else instance_endpoint(directory, "cpg")


def connect_stream(endpoint: Endpoint, *trusted: int) -> socket.socket:
    """A connected, non-blocking stream socket to a daemon that is root's or ours; never waits.

    `trusted`: other users whose daemon it may be.
    ConnectionLost when nobody listens; TRY_AGAIN when its backlog is full; ACCESS; SECURITY.
    """
    stream = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        stream.connect(endpoint.address)
        uid = peer_credentials(stream).uid
        if uid not in (0, os.geteuid(), *trusted):
            raise endpoint.foreign_server(uid)
    except BlockingIOError as reason:
        stream.close()
        raise ClusterError(CsError.TRY_AGAIN) from reason
    except PermissionError as reason:
        stream.close()
        text = f"Permission denied: this user may not open {endpoint}"
        raise ClusterError(CsError.ACCESS, text) from reason
    except OSError as reason:
        stream.close()
        raise endpoint.no_daemon() from reason
    except BaseException:
        stream.close()
        raise
    return stream


def connect_ais(directory: Path | None) -> socket.socket:
    """The same to the AIS daemon, which has a user of its own.

    Root decides who that is: the directory below /run belongs to him.
    """
    endpoint = ais_endpoint(directory)
    if directory is not None:
        return connect_stream(endpoint)
    try:
        return connect_stream(endpoint, AIS_RUN_DIR.lstat().st_uid)
    except FileNotFoundError as reason:
        raise endpoint.no_daemon() from reason
