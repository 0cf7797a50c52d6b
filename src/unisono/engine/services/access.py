"""Access control for local clients.

Only the effective uid and gid are checked; supplementary groups are ignored. A grant applies to all
services. See cs_ipcs_connection_accept in Corosync's exec/ipc_glue.c.
"""

from enum import Enum

from unisono._base.control import Credentials
from unisono.engine.config.settings import AccessSettings


class Role(Enum):
    """The privilege level that a request requires."""

    READ = 1
    """Permission to query state."""
    WRITE = 2
    """Permission to join groups, send messages and do what Corosync allows any connected client."""
    ADMIN = 3
    """Permission to change keys or settings, and to make the daemon write files."""


def is_allowed(
    credentials: Credentials, service: int, role: Role, access: AccessSettings, owner: int
) -> bool:
    """Return True if a client with these credentials holds `role`.

    Root and `owner`, the daemon's effective uid, hold every role, since they could kill the daemon
    anyway. Group 0 and the ids listed in uidgid rules hold READ and WRITE.
    """
    del service  # uidgid rules in corosync.conf(5) are not per service
    if credentials.uid in (0, owner):
        return True
    if role is Role.ADMIN:
        return False
    return credentials.gid == 0 or credentials.uid in access.uids or credentials.gid in access.gids
