"""The states and inputs of the membership protocol; `ring.TABLE` holds the transitions.

A node is OPERATIONAL while it has a ring. Token loss, a foreign message or a join moves it to
GATHER, where joins are exchanged until all candidates propose the same set. The candidate with the
lowest ID then sends a commit token. A node enters COMMIT on the token's first rotation and RECOVERY
on the second, in which the old ring's messages are exchanged over the new ring. Once every member
has them, each becomes OPERATIONAL and delivers the missing messages, the transitional configuration
and the regular configuration. See Corosync's exec/totemsrp.c.
"""

from enum import Enum


class State(Enum):
    """A state of the membership protocol."""

    STARTING = "starting"
    OPERATIONAL = "operational"
    GATHER = "gather"
    COMMIT = "commit"
    RECOVERY = "recovery"
    LEFT = "left"


class Input(Enum):
    """An event that can trigger a transition; discarded messages never become inputs."""

    INTERFACE_UP = "interface up"
    TOKEN_LOST = "token lost"
    FOREIGN_MESSAGE = "foreign message"
    JOIN_HEARD = "join received"
    MEMBERSHIP_DIFFERS = "membership differs"
    CONSENSUS_REACHED = "consensus reached"
    CONSENSUS_TIMEOUT = "consensus timeout"
    JOIN_TIMER = "join timer"
    COMMIT_OFFERED = "commit token offered"
    COMMIT_COMPLETE = "commit token complete"
    COMMIT_RETURNED = "commit token returned"
    RECOVERED = "recovered"
    RECEIVE_FAILED = "failed to receive"
    LEAVE_DUE = "leave due"
    SYNC_OVERDUE = "sync timeout"
    MEMBER_SILENT = "member silent"
    RECOVERY_STUCK = "recovery stuck"
    GATHER_ORDERED = "gather requested"
