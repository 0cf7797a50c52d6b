"""The states of a node, and what can happen to it; `ring.TABLE` says what follows from what.

Corosync:    corosync exec/totemsrp.c; the paper's membership protocol.

A node is OPERATIONAL while it has a ring. What disturbs the ring (its token is lost, a stranger is
heard, somebody proposes another membership) makes it GATHER: joins are exchanged until all
candidates propose the same set. The lowest of them sends a commit token round; who takes it up is
in COMMIT, and who sees it come round complete is in RECOVERY: there the messages of the old ring
are exchanged over the new one. When every member has them, each becomes OPERATIONAL, delivers what
was missing, and announces first the transitional, then the regular configuration.

An input stands here after its guards passed: a join that a guard discards is no input.
"""

from enum import Enum


class State(Enum):
    """Where in its life a node is."""

    STARTING = "starting"
    OPERATIONAL = "operational"
    GATHER = "gather"
    COMMIT = "commit"
    RECOVERY = "recovery"
    LEFT = "left"


class Input(Enum):
    """What can happen to a node, after the guards."""

    INTERFACE_UP = "interface up"
    TOKEN_LOST = "token lost"
    FOREIGN_MESSAGE = "foreign message"
    JOIN_HEARD = "join heard"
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
    SYNC_OVERDUE = "synchronisation overdue"
    MEMBER_SILENT = "member silent"
    RECOVERY_STUCK = "recovery stuck"
    GATHER_ORDERED = "gather ordered"
