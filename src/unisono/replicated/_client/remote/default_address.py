"""Where a client looks for members if it is given no address."""

import os
from pathlib import Path
from typing import Final

from unisono._base.errors import UsageError

MEMBERS_VARIABLE: Final = "UNISONO_MEMBERS"


def private_socket() -> Path:
    """Return the socket on which `unisono member` serves the current user by default."""
    if runtime_directory := os.environ.get("XDG_RUNTIME_DIR"):
        return Path(runtime_directory, "unisono-member", "member.sock")
    return Path(f"/tmp/unisono-member-{os.geteuid()}", "member.sock")  # noqa: S108  # both ends check the owner


def default_members() -> tuple[tuple[str, ...], int | None]:
    """Return the addresses in the environment, or else that of the user's own member.

    The second item is the user that must own the socket, since anyone could create it in /tmp.
    """
    if members := os.environ.get(MEMBERS_VARIABLE, "").replace(",", " ").split():
        return tuple(members), None
    if not hasattr(os, "geteuid"):
        raise UsageError(f"no address given: pass those of the members, or set {MEMBERS_VARIABLE}")
    return (f"unix:{private_socket()}",), os.geteuid()
