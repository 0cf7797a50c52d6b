"""Which clients a member admits. The functions in this module block."""

from __future__ import annotations

import grp
import os
import pwd
import ssl
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from unisono._base.crypto.certificates import Authority
from unisono._base.crypto.keys import AUTHKEY_BYTES_MAX, AUTHKEY_BYTES_MIN, expand_hex_key
from unisono._base.errors import ConfigError, UsageError
from unisono._base.limits import MIB
from unisono._linux.key_file import read_key_file
from unisono._linux.syscalls import memfd_create
from unisono.replicated._client.remote.tls import create_context

REVOKED_BYTES_MAX: Final = MIB


def read_cluster_key(path: Path) -> bytes:
    """Return the key from which certificates are derived. Raises ConfigError."""
    key = expand_hex_key(read_key_file(path, AUTHKEY_BYTES_MAX))
    if not AUTHKEY_BYTES_MIN <= len(key) <= AUTHKEY_BYTES_MAX:
        expected = f"{AUTHKEY_BYTES_MIN} to {AUTHKEY_BYTES_MAX} bytes"
        raise ConfigError(f"{path} is not a cluster key: expected {expected}")
    return key


def create_member_context(cluster_key: bytes) -> ssl.SSLContext:
    """Return a context with a new certificate, whose private key never touches a disk."""
    authority, context = Authority(cluster_key), create_context(is_server=True)
    context.load_verify_locations(cadata=authority.certificate.decode())
    with os.fdopen(memfd_create("unisono-tls"), "wb", buffering=0) as file:
        file.write(authority.issue_member())
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    return context


def revoked_path(key_file: Path) -> Path:
    """Return the default location of the list of revoked names."""
    return key_file.with_name(f"{key_file.name}.revoked")


def read_revoked(path: Path) -> frozenset[str]:
    """Return the names in a list with one per line, which need not exist. Raises ConfigError."""
    try:
        with path.open("rb") as file:
            data = file.read(REVOKED_BYTES_MAX + 1)
    except FileNotFoundError:
        return frozenset()
    except OSError as error:
        raise ConfigError(f"cannot read the revoked names in {path}: {error.strerror}") from error
    if len(data) > REVOKED_BYTES_MAX:
        raise ConfigError(f"{path} is too large (maximum {REVOKED_BYTES_MAX} bytes)")
    return frozenset(filter(None, map(str.strip, data.decode(errors="replace").splitlines())))


def resolve_users(users: Iterable[str | int]) -> frozenset[int]:
    """Return the IDs of users. Raises UsageError."""
    return _resolve("user", users, lambda name: pwd.getpwnam(name).pw_uid)


def resolve_groups(groups: Iterable[str | int]) -> frozenset[int]:
    """Return the IDs of groups. Raises UsageError."""
    return _resolve("group", groups, lambda name: grp.getgrnam(name).gr_gid)


def _resolve(kind: str, names: Iterable[str | int], find: Callable[[str], int]) -> frozenset[int]:
    if isinstance(names, str | int):
        raise UsageError(f"expected a list of {kind}s, got {names!r}: use [{names!r}]")
    numbers = set()
    for name in map(str, names):
        try:
            numbers.add(int(name) if name.isdecimal() else find(name))
        except KeyError:
            raise UsageError(f"unknown {kind} {name!r}") from None
    return frozenset(numbers)
