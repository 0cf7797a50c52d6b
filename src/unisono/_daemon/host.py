"""Lookups of host names, local addresses, users and groups for the configuration parser.

These implement the interfaces in `unisono.engine.config.hosts`, which performs no I/O itself.
"""

import errno
import grp
import ipaddress
import os
import pwd
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from unisono._os.linux.interfaces import LocalAddress, local_addresses
from unisono._os.text_file import read_text
from unisono._os.trusted_path import Role, explain_distrust

UIDGID_FILES_MAX: Final = 1_024
"""Maximum number of files read from uidgid.d. This limit is specific to Unisono."""
_FAMILIES: Final = {"ipv4": socket.AF_INET, "ipv6": socket.AF_INET6}


class SystemResolver:
    """A resolver backed by the system's host, user and group databases."""

    def resolve(self, name: str, ip_version: str) -> Sequence[str]:
        """Return a host's numeric addresses in order of preference. Raises OSError if unknown."""
        family = _FAMILIES.get(ip_version, socket.AF_UNSPEC)
        results = socket.getaddrinfo(name, None, family, socket.SOCK_DGRAM)
        return [str(entry[4][0]) for entry in results]

    def user(self, name: str) -> int | None:
        """Return the UID for a user name, or None if there is no such user."""
        try:
            return pwd.getpwnam(name).pw_uid
        except KeyError:
            return None

    def group(self, name: str) -> int | None:
        """Return the GID for a group name, or None if there is no such group."""
        try:
            return grp.getgrnam(name).gr_gid
        except KeyError:
            return None


def user_name(numeric_id: int) -> str:
    """Return the user name for a UID, or an empty string if there is none."""
    try:
        return pwd.getpwuid(numeric_id).pw_name
    except (KeyError, OverflowError, OSError):
        return ""


def group_name(numeric_id: int) -> str:
    """Return the group name for a GID, or an empty string if there is none."""
    try:
        return grp.getgrgid(numeric_id).gr_name
    except (KeyError, OverflowError, OSError):
        return ""


class LocalHost:
    """The local host's name and addresses, and the node ID given on the command line, if any."""

    __slots__ = ("addresses", "names", "node_id")

    def __init__(self, node_id: int | None = None) -> None:
        """Query the kernel for the host name and addresses. Raises OSError on failure."""
        self.node_id = node_id
        self.names: Sequence[str] = (os.uname().nodename,)
        self.addresses: Sequence[str] = [
            f"{_with_zone(entry)}/{entry.prefix_length}" for entry in local_addresses()
        ]


def _with_zone(entry: LocalAddress) -> str:
    """Return the address, with a `%interface` suffix if it is an IPv6 link-local address."""
    is_link_local = ipaddress.ip_address(entry.address).is_link_local and ":" in entry.address
    return f"{entry.address}%{entry.interface}" if is_link_local else entry.address


def read_uidgid_files(config_file: str) -> list[tuple[str, str]]:
    """Return the path and content of each file in the uidgid.d next to `config_file`.

    Unreadable files are skipped, but one that is too large raises OSError. As in Corosync, if
    `config_file` is a symlink, the directory is looked up next to the link rather than its target.
    """
    results = []
    try:
        names = sorted(Path(config_file).parent.joinpath("uidgid.d").iterdir())
    except OSError:
        return []
    for path in names[:UIDGID_FILES_MAX]:
        try:
            if path.is_file():
                results.append((str(path), read_text(path)))
        except OSError as error:
            if error.errno == errno.EFBIG:
                raise
    return results


def warn_of_untrusted(*config_files: str | Path) -> list[str]:
    """Return a warning for each configuration file that other users can change.

    Corosync and fence_virtd accept such a file, so their replacements must start with it.
    """
    problems = {file: explain_distrust(file, Role.FILE) for file in config_files}
    return [f"other users can change {file}: {text}" for file, text in problems.items() if text]
