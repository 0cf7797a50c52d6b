"""Access: which local processes may do what.

Corosync:    corosync exec/ipc_glue.c (cs_ipcs_connection_accept).
Invariants:  only effective ids count, supplementary groups do not; a grant covers every service.
"""

from enum import Enum

from unisono._base.config.settings import AccessSettings
from unisono._base.ipc_interface import Credentials


class Role(Enum):
    """What a request needs."""

    READ = 1
    """Learns something."""
    WRITE = 2
    """Takes part: joins, sends, and whatever Corosync allows to everybody who may connect."""
    ADMIN = 3
    """Changes keys or settings, has files written."""


def is_allowed(
    credentials: Credentials, service: int, role: Role, access: AccessSettings, owner: int
) -> bool:
    """The policy: root and `owner` may all, group 0 and those with a uidgid rule read and write.

    `owner` is the daemon's own effective uid: who could end the daemon may also order it.
    """
    del service  # the rules of corosync.conf(5), uidgid, name none
    if credentials.uid in (0, owner):
        return True
    if role is Role.ADMIN:
        return False
    return credentials.gid == 0 or credentials.uid in access.uids or credentials.gid in access.gids
