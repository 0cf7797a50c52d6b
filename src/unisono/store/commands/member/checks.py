"""What `unisono member` checks before it starts, and the words in which it reports a mistake.

Joining a ring costs the other members a view change, and the log then looks like a success. So the
member first tries its directory and its sockets. That reserves nothing: the real attempts can still
fail.
"""

import errno
import os
import re
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import mkdtemp
from typing import Final

from unisono._base.errors import ConfigError, UnisonoError, UsageError
from unisono._os.linux.listen_socket import check_socket_path
from unisono.replication.storage.layout import LogFiles, check_directory, check_layout
from unisono.replication.storage.records import storage_errors
from unisono.replication.storage.reserve import Reserve
from unisono.store.client.member_options import SHARING_ADVICE
from unisono.store.wire.addresses import parse_address

_NAMES: Final = "listen|advertise|peers|size|namespace|failover_timeout"
_ARGUMENT: Final = re.compile(rf"`({_NAMES})`|^({_NAMES})(?=:| must)|\b({_NAMES})(?==')")
"""An argument of `embedded`, in each of the ways in which its errors name one."""


def name_options(error: Exception) -> str:
    """Return an error's message, with the command's options in place of Python arguments."""
    text = str(error).removesuffix(f". {SHARING_ADVICE}").replace("`voters` or ", "")
    return _ARGUMENT.sub(lambda match: "--" + match[0].strip("`").replace("_", "-"), text)


@contextmanager
def blame(option: str) -> Iterator[None]:
    """Name the option that is the cause of any error in the block."""
    try:
        yield
    except UnisonoError as error:
        error.args = (f"{option}: {error}",)
        raise
    except (OSError, UnicodeError) as error:
        raise ConfigError(f"{option}: {getattr(error, 'strerror', None) or error}") from error


def check_data_dir(directory: Path, *, is_default: bool) -> None:
    """Raise an error if the directory is in use, untrusted, or cannot be created."""
    with storage_errors("open", directory):
        check_directory(directory)
        if directory.is_dir():
            with Reserve(LogFiles(directory)).lock_directory():
                check_layout(directory)
            return
    try:
        ancestor = next(filter(os.path.lexists, (directory, *directory.parents)))
        Path(mkdtemp(dir=ancestor)).rmdir()
    except OSError as error:
        text = f"cannot create the data directory {directory}: {error.strerror}"
        if is_default:
            raise UsageError(f"{text}; pass --data-dir") from None
        raise ConfigError(f"--data-dir: {text}") from None


def check_address(address: str, data_dir: Path, *, may_await_dns: bool) -> None:
    """Raise OSError or UsageError if the member could not serve clients at an address."""
    if isinstance(target := parse_address(address), str):
        if data_dir.exists() or Path(target).absolute().parent != data_dir:
            check_socket_path(target)
        return
    bound: tuple[object, ...] = ()
    try:
        for family, *_, bound in socket.getaddrinfo(*target, type=socket.SOCK_STREAM):
            with socket.socket(family) as trial:  # it does not listen, so no client gets through
                trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                if family == socket.AF_INET6:
                    trial.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                trial.bind(bound)
    except OSError as error:
        # A new container's name may lead nowhere, or to its old address, until the ring has formed.
        is_lasting = error.errno in {errno.EADDRINUSE, errno.EACCES}
        if is_lasting or target.host in bound or not may_await_dns:
            raise
