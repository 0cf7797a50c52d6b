"""The blocking API, for programs that do not use asyncio.

It has the same names as the asyncio API, and may be used from several threads, under gevent and
across `fork`. A call does its own I/O in the calling thread. A background thread runs only for a
lease that has to be renewed, a mirror or an embedded member.

A message has been written to the daemon by the time `Group.send` returns, and iterating over a
group blocks like Corosync's `cpg_dispatch(CS_DISPATCH_BLOCKING)`.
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
        CsError,
        LeaseLost,
        PermissionDenied,
        QuotaExceeded,
        StorageError,
        Unavailable,
        UnisonoError,
        UsageError,
    )
    from unisono.engine.client.sync.group import Group
    from unisono.engine.values import Batch, Gap, GroupMember, Message, Reason, Ring, View
    from unisono.store.client.entries import Enqueued, Entry, Job, KeyEvent, Put
    from unisono.store.client.fences import timeout
    from unisono.store.client.sync.cluster import Cluster
    from unisono.store.client.sync.collection_types import Counter, Set
    from unisono.store.client.sync.connect import connect
    from unisono.store.client.sync.dictionary import Dict
    from unisono.store.client.sync.job_queue import Queue
    from unisono.store.client.sync.lease import Lease
    from unisono.store.client.sync.locks import Lock
    from unisono.store.embedded.blocking_api import embedded
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono._base.errors": (
                "ClusterError",
                "ClusterTimeout",
                "CommitUnknown",
                "Compacted",
                "ConfigError",
                "ConnectionLost",
                "CsError",
                "LeaseLost",
                "PermissionDenied",
                "QuotaExceeded",
                "StorageError",
                "Unavailable",
                "UnisonoError",
                "UsageError",
            ),
            "unisono.engine.values": (
                "Batch",
                "Gap",
                "GroupMember",
                "Message",
                "Reason",
                "Ring",
                "View",
            ),
            "unisono.store.client.sync.cluster": ("Cluster",),
            "unisono.store.client.sync.connect": ("connect",),
            "unisono.engine.client.sync.group": ("Group",),
            "unisono.store.embedded.blocking_api": ("embedded",),
            "unisono.store.client.fences": ("timeout",),
            "unisono.store.client.entries": ("Job", "Enqueued", "Entry", "KeyEvent", "Put"),
            "unisono.store.client.sync.collection_types": ("Counter", "Set"),
            "unisono.store.client.sync.dictionary": ("Dict",),
            "unisono.store.client.sync.lease": ("Lease",),
            "unisono.store.client.sync.locks": ("Lock",),
            "unisono.store.client.sync.job_queue": ("Queue",),
        },
    )

__all__ = [
    "Batch",
    "Cluster",
    "ClusterError",
    "ClusterTimeout",
    "CommitUnknown",
    "Compacted",
    "ConfigError",
    "ConnectionLost",
    "Counter",
    "CsError",
    "Dict",
    "Enqueued",
    "Entry",
    "Gap",
    "Group",
    "GroupMember",
    "Job",
    "KeyEvent",
    "Lease",
    "LeaseLost",
    "Lock",
    "Message",
    "PermissionDenied",
    "Put",
    "Queue",
    "QuotaExceeded",
    "Reason",
    "Ring",
    "Set",
    "StorageError",
    "Unavailable",
    "UnisonoError",
    "UsageError",
    "View",
    "connect",
    "embedded",
    "timeout",
]
