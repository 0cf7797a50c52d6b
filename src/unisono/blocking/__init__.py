"""The blocking API: the same names as asyncio's, without `await`; safe in a thread.

Interface:   `connect` to the local daemon, through the client core; `embedded` needs none.
Corosync:    corosync lib/cpg.c with cpg_dispatch(CS_DISPATCH_BLOCKING).
Invariants:  a send has gone to the daemon when the call returns; iteration blocks.
Must not:    an event loop, a thread of its own, unless there are objects, locks or members.
See:         `session`, `group` and `node` are made from `unisono.aio` (make rewrite).
"""

from typing import TYPE_CHECKING

from unisono.base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.base.errors import (
        ClusterError,
        CommitUnknown,
        ConnectionLost,
        UnisonoError,
        UsageError,
    )
    from unisono.blocking.deadline import timeout
    from unisono.blocking.group import Group
    from unisono.blocking.object_node import Node, connect
    from unisono.client.values import Batch, Gap, Member, Message, Reason, Ring, View
    from unisono.embedding.blocking_node import embedded
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.base.errors": (
                "ClusterError",
                "CommitUnknown",
                "ConnectionLost",
                "UnisonoError",
                "UsageError",
            ),
            "unisono.blocking.deadline": ("timeout",),
            "unisono.blocking.group": ("Group",),
            "unisono.blocking.object_node": ("Node", "connect"),
            "unisono.client.values": (
                "Batch",
                "Gap",
                "Member",
                "Message",
                "Reason",
                "Ring",
                "View",
            ),
            "unisono.embedding.blocking_node": ("embedded",),
        },
    )

__all__ = [
    "Batch",
    "ClusterError",
    "CommitUnknown",
    "ConnectionLost",
    "Gap",
    "Group",
    "Member",
    "Message",
    "Node",
    "Reason",
    "Ring",
    "UnisonoError",
    "UsageError",
    "View",
    "connect",
    "embedded",
    "timeout",
]
