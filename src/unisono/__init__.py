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
    from unisono import admin as admin
    from unisono import ais as ais
    from unisono import blocking as blocking
    from unisono import replication as replication
    from unisono import sam as sam
    from unisono._base.errors import ClusterError as ClusterError
    from unisono._base.errors import ClusterTimeout as ClusterTimeout
    from unisono._base.errors import CommitUnknown as CommitUnknown
    from unisono._base.errors import Compacted as Compacted
    from unisono._base.errors import ConfigError as ConfigError
    from unisono._base.errors import ConnectionLost as ConnectionLost
    from unisono._base.errors import CsError as CsError
    from unisono._base.errors import LeaseLost as LeaseLost
    from unisono._base.errors import PermissionDenied as PermissionDenied
    from unisono._base.errors import QuotaExceeded as QuotaExceeded
    from unisono._base.errors import StorageError as StorageError
    from unisono._base.errors import Unavailable as Unavailable
    from unisono._base.errors import UnisonoError as UnisonoError
    from unisono._base.errors import UsageError as UsageError
    from unisono._base.version import __version__ as __version__
    from unisono.engine.client.aio.group import Group as Group
    from unisono.engine.values import Batch as Batch
    from unisono.engine.values import Gap as Gap
    from unisono.engine.values import GroupMember as GroupMember
    from unisono.engine.values import Message as Message
    from unisono.engine.values import Reason as Reason
    from unisono.engine.values import Ring as Ring
    from unisono.engine.values import View as View
    from unisono.store.client.aio.admin import Admin as Admin
    from unisono.store.client.aio.cluster import Cluster as Cluster
    from unisono.store.client.aio.collection_types import Counter as Counter
    from unisono.store.client.aio.collection_types import Set as Set
    from unisono.store.client.aio.connect import connect as connect
    from unisono.store.client.aio.dictionary import Dict as Dict
    from unisono.store.client.aio.dictionary import DictMirror as DictMirror
    from unisono.store.client.aio.dictionary import KeyWatch as KeyWatch
    from unisono.store.client.aio.dictionary import Scan as Scan
    from unisono.store.client.aio.job_queue import Queue as Queue
    from unisono.store.client.aio.lease import Lease as Lease
    from unisono.store.client.aio.locks import Acquisition as Acquisition
    from unisono.store.client.aio.locks import Barrier as Barrier
    from unisono.store.client.aio.locks import Lock as Lock
    from unisono.store.client.entries import Enqueued as Enqueued
    from unisono.store.client.entries import Entry as Entry
    from unisono.store.client.entries import Job as Job
    from unisono.store.client.entries import KeyEvent as KeyEvent
    from unisono.store.client.entries import Put as Put
    from unisono.store.client.fences import timeout as timeout
    from unisono.store.embedded.api import embedded as embedded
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
            "unisono.store.client.aio.dictionary": ("Dict", "DictMirror", "KeyWatch", "Scan"),
            "unisono.store.client.aio.admin": ("Admin",),
            "unisono.store.client.aio.lease": ("Lease",),
            "unisono.store.client.aio.locks": ("Acquisition", "Barrier", "Lock"),
            "unisono.store.client.aio.job_queue": ("Queue",),
            "unisono.store.client.fences": ("timeout",),
            "unisono.store.client.entries": ("Job", "Enqueued", "Entry", "KeyEvent", "Put"),
            "unisono.sam": (),
        },
    )
