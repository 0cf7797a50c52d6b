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
    from unisono.engine.client.sync.group import Group as Group
    from unisono.engine.values import Batch as Batch
    from unisono.engine.values import Gap as Gap
    from unisono.engine.values import GroupMember as GroupMember
    from unisono.engine.values import Message as Message
    from unisono.engine.values import Reason as Reason
    from unisono.engine.values import Ring as Ring
    from unisono.engine.values import View as View
    from unisono.store.client.entries import Enqueued as Enqueued
    from unisono.store.client.entries import Entry as Entry
    from unisono.store.client.entries import Job as Job
    from unisono.store.client.entries import KeyEvent as KeyEvent
    from unisono.store.client.entries import Put as Put
    from unisono.store.client.fences import timeout as timeout
    from unisono.store.client.sync.admin import Admin as Admin
    from unisono.store.client.sync.cluster import Cluster as Cluster
    from unisono.store.client.sync.collection_types import Counter as Counter
    from unisono.store.client.sync.collection_types import Set as Set
    from unisono.store.client.sync.connect import connect as connect
    from unisono.store.client.sync.dictionary import Dict as Dict
    from unisono.store.client.sync.dictionary import DictMirror as DictMirror
    from unisono.store.client.sync.dictionary import KeyWatch as KeyWatch
    from unisono.store.client.sync.dictionary import Scan as Scan
    from unisono.store.client.sync.job_queue import Queue as Queue
    from unisono.store.client.sync.lease import Lease as Lease
    from unisono.store.client.sync.locks import Acquisition as Acquisition
    from unisono.store.client.sync.locks import Barrier as Barrier
    from unisono.store.client.sync.locks import Lock as Lock
    from unisono.store.embedded.blocking_api import embedded as embedded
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
            "unisono.store.client.sync.dictionary": ("Dict", "DictMirror", "KeyWatch", "Scan"),
            "unisono.store.client.sync.admin": ("Admin",),
            "unisono.store.client.sync.lease": ("Lease",),
            "unisono.store.client.sync.locks": ("Acquisition", "Barrier", "Lock"),
            "unisono.store.client.sync.job_queue": ("Queue",),
        },
    )
