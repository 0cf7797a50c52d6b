"""Which clients a member admits. The functions in this module block."""

from __future__ import annotations

import grp
import os
import pwd
import ssl
import sys
from collections.abc import Callable, Collection, Container, Iterable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from unisono._base.errors import ConfigError, UsageError
from unisono._base.limits import MIB
from unisono._os.linux.syscalls import memfd_create
from unisono._os.trusted_path import (
    Role,
    check_path,
)
from unisono.store.server.certificates import Authority
from unisono.store.wire.permissions import READ_WRITE, UNRESTRICTED, Permissions, parse_account
from unisono.store.wire.tls import create_context

REVOKED_BYTES_MAX: Final = MIB


def create_member_context(cluster_key: bytes) -> ssl.SSLContext:
    """Return a context with a new certificate, whose private key touches no disk on Linux."""
    authority, context = Authority(cluster_key), create_context(is_server=True)
    context.load_verify_locations(cadata=authority.certificate.decode())
    with ExitStack() as stack:
        if sys.platform == "linux":
            stack.callback(os.close, descriptor := memfd_create("unisono-tls"))
            path = Path(f"/proc/self/fd/{descriptor}")
        else:
            path = Path(stack.enter_context(TemporaryDirectory()), "member.pem")
        # Given an incomplete chain, OpenSSL would build and verify it in every handshake.
        path.write_bytes(authority.issue_member() + authority.certificate)
        context.load_cert_chain(path)
    return context


def revoked_path(key_file: Path) -> Path:
    """Return the default location of the list of revoked names."""
    return key_file.with_name(f"{key_file.name}.revoked")


def name_serial(name: str, serial: int) -> str:
    """Return the line that revokes one certificate of a client, rather than all of them."""
    return f"{name}:{serial:x}"


def read_revoked(path: Path) -> frozenset[str]:
    """Return the names in a list with one per line, which need not exist. Raises ConfigError."""
    try:
        check_path(path, Role.FILE)
        with path.open("rb") as file:
            data = file.read(REVOKED_BYTES_MAX + 1)
    except FileNotFoundError:
        return frozenset()
    except OSError as error:
        raise ConfigError(f"cannot read the revoked names in {path}: {error.strerror}") from error
    if len(data) > REVOKED_BYTES_MAX:
        raise ConfigError(f"{path} is too large (maximum {REVOKED_BYTES_MAX} bytes)")
    return frozenset(filter(None, map(str.strip, data.decode(errors="replace").splitlines())))


class UnixAccounts:
    """The local users and groups that a member admits. Only the constructor blocks."""

    def __init__(self, users: Iterable[str | int], groups: Iterable[str | int]) -> None:
        """Resolve the arguments of `parse_account`. Raises UsageError."""
        self._users = _resolve("user", users, lambda name: pwd.getpwnam(name).pw_uid)
        self._groups = _resolve("group", groups, lambda name: grp.getgrnam(name).gr_gid)
        self.is_private = not (self._users or self._groups)
        owners = {0, os.geteuid()}
        for uid, permissions in self._users:
            if uid in owners and permissions not in (None, UNRESTRICTED):
                raise UsageError(
                    f"cannot restrict user {uid}: root and the member's own user have all "
                    "permissions; run the client as another user"
                )
        self._users += [(uid, UNRESTRICTED) for uid in owners]
        self._names = _find_user_names({uid for uid, _ in self._users}, dict(self._groups))

    def name(self, uid: int) -> str:
        """Return the name under which a user's clients are shown."""
        return f"unix:{self._names.get(uid, uid)}"

    def find_permissions(self, uid: int, gids: Container[int]) -> Permissions | None:
        """Return all that a user and its groups have been granted, or None if none is admitted."""
        found = [each or READ_WRITE for number, each in self._users if number == uid]
        found += [each or READ_WRITE for number, each in self._groups if number in gids]
        if len(found) <= 1:
            return found[0] if found else None
        return Permissions.from_grants(grant for each in found for grant in each.grants)


def _resolve(
    kind: str, accounts: Iterable[str | int], find: Callable[[str], int]
) -> list[tuple[int, Permissions | None]]:
    if isinstance(accounts, str | int):
        raise UsageError(f"expected a list of {kind}s, got {accounts!r}: use [{accounts!r}]")
    if isinstance(accounts, Mapping):  # its values would be ignored
        raise UsageError(f"expected a list of {kind}s, such as ['NAME:read=PREFIX'], got a mapping")
    resolved = []
    for name, permissions in map(parse_account, map(str, accounts)):
        try:
            resolved.append((int(name) if name.isdecimal() else find(name), permissions))
        except KeyError:
            raise UsageError(f"unknown {kind} {name!r}") from None
    return resolved


def _find_user_names(uids: Iterable[int], gids: Collection[int]) -> dict[int, str]:
    """Look names up in advance, since a directory service could stall the event loop."""
    names = {each.pw_uid: each.pw_name for each in pwd.getpwall()} if gids else {}
    for uid in uids:
        with suppress(KeyError):
            names[uid] = pwd.getpwuid(uid).pw_name
    return names
