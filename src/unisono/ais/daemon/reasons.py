"""The explanations that clients (bytes) and operators (text) get when service is interrupted."""

from typing import Final

from unisono._base.conditions import Code, Condition

LOST: Final = b"this node was partitioned; the cluster has released the client's resources"
_NO_STORAGE: Final = "this node cannot write to its state directory"
DIVERGED_REPEATEDLY: Final = (
    "the replica on this node has diverged repeatedly: check that all nodes run the same "
    "version, and test this host's memory"
)
NEW_STATE: Final = (
    "No daemon has any data, so the cluster starts with an empty state. Unless this is its first "
    "start, all earlier objects are lost: stop the daemons and restore a backup"
)


def describe_refusal(code: Code) -> bytes:
    """Return what a client is told if its request is refused for that reason."""
    if code is Code.DIVERGED:
        return str(Condition(code)).encode()
    text = str(Condition(code)) if code is not Code.DISK_FAILED else _NO_STORAGE
    hint = " (see `unisono ais status`)" * (code in {Code.TOO_FEW_DAEMONS, Code.NO_STATE})
    return f"{text}; the request was not executed{hint}".encode()
