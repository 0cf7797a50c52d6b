"""The protocol of the admin socket, through which `unisono store` reaches a running member.

A connection carries one request and one response. Each is a length-prefixed MessagePack frame.
The command may be newer than the member, so a release may add requests, and fields with defaults to
the results. Anything else needs a new version.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Final, Generic, TypeAlias, TypeVar

from msgspec import Meta, Struct, msgpack

from unisono._base.levels import Levels
from unisono._base.limits import KIB, MIB
from unisono._base.version import VERSION
from unisono._base.wire.framing import FrameDecoder

VERSIONS: Final = Levels(1, 1)
SOCKET_NAME: Final = "admin.sock"
LENGTH_BYTES: Final = 4
REQUEST_BYTES_MAX: Final = 4 * KIB
RESPONSE_BYTES_MAX: Final = 64 * MIB
TIMEOUT_SECONDS_MAX: Final = 86_400.0

T = TypeVar("T")


class Sender(Struct, frozen=True, kw_only=True):
    """The fields that the requests of all versions have."""

    versions: Levels = VERSIONS
    release: str = VERSION


class _Request(Sender, frozen=True, tag=True, forbid_unknown_fields=True):
    timeout: Annotated[float, Meta(gt=0, le=TIMEOUT_SECONDS_MAX)]
    """How long the member may wait for the cluster, in seconds."""


class GetStatus(_Request, frozen=True):
    """Asks for a `StoreStatus`."""


class ListObjects(_Request, frozen=True):
    """Asks for a list of `ObjectInfo`."""


class ShowObject(_Request, frozen=True):
    """Asks for the contents of an object, as JSON text."""

    name: str


class Flush(_Request, frozen=True):
    """Waits until the member's files contain every write that has been committed."""


class ChangeVoters(_Request, frozen=True):
    """Changes the voters, and asks for the resulting `StoreStatus`."""

    add: tuple[str, ...]
    remove: tuple[str, ...]


class Quota(_Request, frozen=True):
    """Asks for the `MemoryQuota`, after changing it if a size is given."""

    bytes_max: int | None


class RaiseLevel(_Request, frozen=True):
    """Raises the format level, and asks for the resulting `StoreStatus`."""


Request: TypeAlias = (
    Quota | GetStatus | ListObjects | ShowObject | Flush | ChangeVoters | RaiseLevel
)


class Response(Struct, Generic[T], frozen=True):
    """The result of a request, or else the reason why it failed."""

    result: T | None = None
    error: str = ""


def encode_frame(message: Struct) -> bytes:
    """Encode a request or a response, including its length."""
    body = msgpack.encode(message)
    return len(body).to_bytes(LENGTH_BYTES, "little") + body


def create_decoder(bytes_max: int) -> FrameDecoder:
    """Return a decoder for frames of at most `bytes_max`."""
    return FrameDecoder(LENGTH_BYTES, bytes_max, includes_header=False)


@contextmanager
def socket_address(data_dir: Path) -> Iterator[str]:
    """Yield a path to the admin socket that fits into `sun_path`, however long `data_dir` is."""
    descriptor = os.open(data_dir, os.O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{descriptor}/{SOCKET_NAME}"
    finally:
        os.close(descriptor)
