"""The blocking API: the same names as asyncio's, without `await`; safe in a thread.

Interface:   `connect` to the local daemon, through the client core; `embedded` needs none.
Corosync:    corosync lib/cpg.c with cpg_dispatch(CS_DISPATCH_BLOCKING).
Invariants:  a send has gone to the daemon when the call returns; iteration blocks.
Must not:    an event loop, a thread of its own, unless there are objects, locks or members.
See:         `session`, `group` and `node` are made from `unisono._client.aio` (make rewrite).
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono._base.errors import (
        ClusterError,
        ClusterTimeout,
        CommitUnknown,
        ConnectionLost,
        UnisonoError,
        UsageError,
    )
    from unisono._base.values import Batch, Gap, Member, Message, Reason, Ring, View
    from unisono._client.sync.deadline import timeout
    from unisono._client.sync.group import Group
    from unisono._client.sync.object_node import Node, connect
    from unisono._engine.embedded.blocking_node import embedded
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono._base.errors": (
                "ClusterError",
                "ClusterTimeout",
                "CommitUnknown",
                "ConnectionLost",
                "UnisonoError",
                "UsageError",
            ),
            "unisono._client.sync.deadline": ("timeout",),
            "unisono._client.sync.group": ("Group",),
            "unisono._client.sync.object_node": ("Node", "connect"),
            "unisono._base.values": (
                "Batch",
                "Gap",
                "Member",
                "Message",
                "Reason",
                "Ring",
                "View",
            ),
            "unisono._engine.embedded.blocking_node": ("embedded",),
        },
    )

__all__ = [
    "Batch",
    "ClusterError",
    "ClusterTimeout",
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
