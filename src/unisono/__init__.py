"""Unisono: replicated data, locks and totally ordered messages for a cluster.

Reads are current, and a lock protects the writes under it::

    async with unisono.connect() as cluster:
        numbers = await cluster.open("numbers", unisono.Dict[str, int])
        async with cluster.lock("invoice"):
            await numbers.set("invoice", await numbers.get("invoice", 0) + 1)

`connect` creates a client, and `embedded` runs a member in this process. `unisono.blocking` has the
same API without asyncio. The names are imported on first use.
"""

from unisono._base.lazy import lazy_exports

TYPE_CHECKING = False  # importing typing would slow down the fence agent
if TYPE_CHECKING:
    from unisono import admin, ais, blocking, replicated, sam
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
    from unisono._base.version import __version__
    from unisono._client.aio.cluster import Cluster
    from unisono._client.aio.connect import connect
    from unisono._client.aio.group import Group
    from unisono._engine.embedded.api import embedded
    from unisono.replicated._client.aio.collection_types import Counter, Set
    from unisono.replicated._client.aio.dictionary import Dict
    from unisono.replicated._client.aio.job_queue import Queue
    from unisono.replicated._client.aio.lease import Lease
    from unisono.replicated._client.aio.locks import Lock
    from unisono.replicated._client.deadlines import timeout
    from unisono.replicated._client.entries import Entry, KeyEvent, Put
    from unisono.replicated._client.job import Job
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
            "unisono._base.version": ("__version__",),
            "unisono._client.aio.cluster": ("Cluster",),
            "unisono._client.aio.connect": ("connect",),
            "unisono._client.aio.group": ("Group",),
            "unisono._engine.embedded.api": ("embedded",),
            "unisono.admin": (),
            "unisono.ais": (),
            "unisono.blocking": (),
            "unisono.replicated": (),
            "unisono.replicated._client.aio.collection_types": ("Counter", "Set"),
            "unisono.replicated._client.aio.dictionary": ("Dict",),
            "unisono.replicated._client.aio.lease": ("Lease",),
            "unisono.replicated._client.aio.locks": ("Lock",),
            "unisono.replicated._client.aio.job_queue": ("Queue",),
            "unisono.replicated._client.deadlines": ("timeout",),
            "unisono.replicated._client.job": ("Job",),
            "unisono.replicated._client.entries": ("Entry", "KeyEvent", "Put"),
            "unisono.sam": (),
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
    "__version__",
    "admin",
    "ais",
    "blocking",
    "connect",
    "embedded",
    "replicated",
    "sam",
    "timeout",
]
