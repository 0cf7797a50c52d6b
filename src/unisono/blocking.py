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
    from unisono._base.values import Batch, Gap, GroupMember, Message, Reason, Ring, View
    from unisono._client.sync.cluster import Cluster
    from unisono._client.sync.connect import connect
    from unisono._client.sync.group import Group
    from unisono._engine.embedded.blocking_api import embedded
    from unisono.replicated._client.deadlines import timeout
    from unisono.replicated._client.entries import Entry, KeyEvent, Put
    from unisono.replicated._client.job import Job
    from unisono.replicated._client.sync.collection_types import Counter, Set
    from unisono.replicated._client.sync.dictionary import Dict
    from unisono.replicated._client.sync.job_queue import Queue
    from unisono.replicated._client.sync.lease import Lease
    from unisono.replicated._client.sync.locks import Lock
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
            "unisono._base.values": (
                "Batch",
                "Gap",
                "GroupMember",
                "Message",
                "Reason",
                "Ring",
                "View",
            ),
            "unisono._client.sync.cluster": ("Cluster",),
            "unisono._client.sync.connect": ("connect",),
            "unisono._client.sync.group": ("Group",),
            "unisono._engine.embedded.blocking_api": ("embedded",),
            "unisono.replicated._client.deadlines": ("timeout",),
            "unisono.replicated._client.job": ("Job",),
            "unisono.replicated._client.sync.collection_types": ("Counter", "Set"),
            "unisono.replicated._client.sync.dictionary": ("Dict",),
            "unisono.replicated._client.sync.lease": ("Lease",),
            "unisono.replicated._client.sync.locks": ("Lock",),
            "unisono.replicated._client.sync.job_queue": ("Queue",),
            "unisono.replicated._client.entries": ("Entry", "KeyEvent", "Put"),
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
