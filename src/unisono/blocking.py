"""The blocking API, for programs that do not use asyncio.

It has the same names as the asyncio API and may be used from several threads. `connect` uses the
local daemon, and `embedded` runs a cluster member inside the process. A message has been written to
the daemon by the time `send` returns, and iterating over a group blocks like Corosync's
`cpg_dispatch(CS_DISPATCH_BLOCKING)`.

Process groups need no background thread. A thread with an event loop is started only for replicated
objects, locks and embedded members.
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono._base.errors import (
        ClusterError,
        ClusterTimeout,
        CommitUnknown,
        Compacted,
        ConfigError,
        ConnectionLost,
        Diverged,
        LeaseExpired,
        LockLost,
        QuotaExceeded,
        StorageError,
        UnisonoError,
        UsageError,
    )
    from unisono._base.values import Batch, Gap, Member, Message, Reason, Ring, View
    from unisono._client.sync.deadline import timeout
    from unisono._client.sync.group import Group
    from unisono._client.sync.object_node import Node, connect
    from unisono._client.sync.object_types import Counter, Dict, Queue, Set
    from unisono._client.sync.objects import ObjectProxy, call, read
    from unisono._client.sync.remote import Client, client
    from unisono._client.sync.shared import shared
    from unisono._client.sync.store import StoreAdmin
    from unisono._client.sync.user_classes import Replicated
    from unisono._engine.embedded.blocking_node import embedded
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono._client.sync.object_types": ("Counter", "Dict", "Queue", "Set"),
            "unisono._client.sync.objects": ("ObjectProxy", "call", "read"),
            "unisono._base.errors": (
                "Compacted",
                "ConfigError",
                "Diverged",
                "LeaseExpired",
                "LockLost",
                "QuotaExceeded",
                "StorageError",
                "ClusterError",
                "ClusterTimeout",
                "CommitUnknown",
                "ConnectionLost",
                "UnisonoError",
                "UsageError",
            ),
            "unisono._client.sync.deadline": ("timeout",),
            "unisono._client.sync.user_classes": ("Replicated",),
            "unisono._client.sync.store": ("StoreAdmin",),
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
            "unisono._client.sync.remote": ("Client", "client"),
            "unisono._client.sync.shared": ("shared",),
            "unisono._engine.embedded.blocking_node": ("embedded",),
        },
    )

__all__ = [
    "Batch",
    "Client",
    "ClusterError",
    "ClusterTimeout",
    "CommitUnknown",
    "Compacted",
    "ConfigError",
    "ConnectionLost",
    "Counter",
    "Dict",
    "Diverged",
    "Gap",
    "Group",
    "LeaseExpired",
    "LockLost",
    "Member",
    "Message",
    "Node",
    "ObjectProxy",
    "Queue",
    "QuotaExceeded",
    "Reason",
    "Replicated",
    "Ring",
    "Set",
    "StorageError",
    "StoreAdmin",
    "UnisonoError",
    "UsageError",
    "View",
    "call",
    "client",
    "connect",
    "embedded",
    "read",
    "shared",
    "timeout",
]
