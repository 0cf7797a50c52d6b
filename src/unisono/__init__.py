"""Unisono is a high-availability cluster engine that is compatible with Corosync, with a replicated
store, fencing and supervision built on it.

Reads are current, and a lock protects the writes under it::

    async with unisono.connect() as cluster, cluster.lock("invoice") as lock:
        numbers = await lock.open("numbers", unisono.Dict[str, int])
        await numbers.set("invoice", await numbers.get("invoice", 0) + 1)

`connect` creates a client, and `embedded` runs a member in this process. `unisono.blocking` has the
same API without asyncio. The names are imported on first use.
"""  # noqa: D205  # the project's description does not fit on one line

from unisono._base.lazy import lazy_exports

TYPE_CHECKING = False  # importing typing would slow down the fence agent
if TYPE_CHECKING:
    from unisono import admin, ais, blocking, replication, sam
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
    from unisono._base.version import __version__
    from unisono.engine.client.aio.group import Group
    from unisono.engine.values import Batch, Gap, GroupMember, Message, Reason, Ring, View
    from unisono.store.client.aio.cluster import Cluster
    from unisono.store.client.aio.collection_types import Counter, Set
    from unisono.store.client.aio.connect import connect
    from unisono.store.client.aio.dictionary import Dict
    from unisono.store.client.aio.job_queue import Queue
    from unisono.store.client.aio.lease import Lease
    from unisono.store.client.aio.locks import Lock
    from unisono.store.client.entries import Enqueued, Entry, Job, KeyEvent, Put
    from unisono.store.client.fences import timeout
    from unisono.store.embedded.api import embedded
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
            "unisono._base.version": ("__version__",),
            "unisono.store.client.aio.cluster": ("Cluster",),
            "unisono.store.client.aio.connect": ("connect",),
            "unisono.engine.client.aio.group": ("Group",),
            "unisono.store.embedded.api": ("embedded",),
            "unisono.admin": (),
            "unisono.ais": (),
            "unisono.blocking": (),
            "unisono.replication": (),
            "unisono.store.client.aio.collection_types": ("Counter", "Set"),
            "unisono.store.client.aio.dictionary": ("Dict",),
            "unisono.store.client.aio.lease": ("Lease",),
            "unisono.store.client.aio.locks": ("Lock",),
            "unisono.store.client.aio.job_queue": ("Queue",),
            "unisono.store.client.fences": ("timeout",),
            "unisono.store.client.entries": ("Job", "Enqueued", "Entry", "KeyEvent", "Put"),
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
    "__version__",
    "admin",
    "ais",
    "blocking",
    "connect",
    "embedded",
    "replication",
    "sam",
    "timeout",
]
