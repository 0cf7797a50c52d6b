"""The arguments of `Admin.serve`."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from ssl import SSLContext


class ServeOptions(NamedTuple):
    """Where a member listens for clients, and which of them it admits."""

    addresses: tuple[str, ...]
    users: Iterable[str | int] = ()
    groups: Iterable[str | int] = ()
    key_file: str | os.PathLike[str] | None = None
    revoked_file: str | os.PathLike[str] | None = None
    tls: SSLContext | None = None
