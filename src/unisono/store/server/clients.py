"""Which clients a member admits, and who they are.

Nothing here is taken from what a client says about itself.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import quote

from unisono.store.wire.permissions import Permissions

if TYPE_CHECKING:
    from ssl import SSLContext

EMBEDDED_NAME: Final = "(embedded)"
"""The name of the clients in a member's own process."""


class Principal(NamedTuple):
    """The authenticated party on one connection."""

    name: str
    """The name in its certificate, `unix:USER` or `EMBEDDED_NAME`."""
    permissions: Permissions
    host: str
    """The IP address from which it has connected, or the member's host name if it is local."""
    pid: int | None = None
    """Its process ID, if the kernel has reported that."""
    expiry_ns: int | None = None
    """When its certificate expires, which TLS only checks during the handshake."""
    is_owner: bool = False
    """Whether it runs as root or as the member's user, and so can read the cluster key."""
    key: str = ""
    """The fingerprint of the cluster key that has signed its certificate, if any."""
    certificate: str = ""
    """`NAME:SERIAL` from its certificate, by which it is revoked. A local client has none."""
    is_single_use: bool = False
    """Whether its certificate is not meant to be renewed."""

    def __str__(self) -> str:
        return f"{self.name} on {self.host}"


def name_certificate(common_name: str) -> str:
    """Return a client's name. Another authority's names must not pass for those of Unix users."""
    return quote(common_name, safe="@* ", errors="backslashreplace")


class ServeOptions(NamedTuple):
    """Where a member listens for clients, and which of them it admits."""

    addresses: tuple[str, ...]
    users: Iterable[str | int] = ()
    groups: Iterable[str | int] = ()
    key_file: str | os.PathLike[str] | None = None
    tls: SSLContext | None = None
