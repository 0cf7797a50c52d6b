"""Replicated objects: data structures that have an identical replica in each process.

Open `Dict`, `Set`, `Queue` or `Counter` with `Node.replicated`, or define your own type with
`Replicated` and `command`. `Lock`, `Leader` and `Barrier` coordinate tasks across the cluster.

Example:
    >>> carts = await node.replicated("carts", replicated.Dict)
    >>> await carts.set("42", ["apple"])
    >>> carts["42"]
    ['apple']
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono._base.errors import (
        Compacted,
        Diverged,
        LeaseExpired,
        LockLost,
        QuotaExceeded,
        StorageError,
    )
    from unisono.replicated._admin.live import StoreAdmin
    from unisono.replicated._admin.offline import (
        StoreReport,
        backup_store,
        force_new_cluster,
        inspect_store,
        read_object,
        restore_backup,
    )
    from unisono.replicated._admin.quota import MemoryQuota
    from unisono.replicated._admin.status import StoreMember, StoreStatus
    from unisono.replicated._aio.barriers import Barrier
    from unisono.replicated._aio.elections import Leader, Leadership
    from unisono.replicated._aio.lock_admin import LockHolder, LockInfo
    from unisono.replicated._aio.locks import Lock
    from unisono.replicated._core.catalog import ObjectInfo
    from unisono.replicated._core.collection_types import Counter, Queue, Set
    from unisono.replicated._core.keys.dictionary import Dict
    from unisono.replicated._core.keys.results import Entry, KeyEvent, Put
    from unisono.replicated._core.replicated_object import Change, Replicated, command
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.replicated._admin.live": ("StoreAdmin",),
            "unisono.replicated._admin.offline": (
                "StoreReport",
                "backup_store",
                "force_new_cluster",
                "inspect_store",
                "read_object",
                "restore_backup",
            ),
            "unisono.replicated._admin.quota": ("MemoryQuota",),
            "unisono.replicated._admin.status": ("StoreMember", "StoreStatus"),
            "unisono.replicated._core.catalog": ("ObjectInfo",),
            "unisono.replicated._aio.barriers": ("Barrier",),
            "unisono.replicated._aio.elections": ("Leader", "Leadership"),
            "unisono.replicated._aio.lock_admin": ("LockHolder", "LockInfo"),
            "unisono.replicated._aio.locks": ("Lock",),
            "unisono._base.errors": (
                "Compacted",
                "Diverged",
                "LeaseExpired",
                "LockLost",
                "QuotaExceeded",
                "StorageError",
            ),
            "unisono.replicated._core.collection_types": ("Counter", "Queue", "Set"),
            "unisono.replicated._core.keys.dictionary": ("Dict",),
            "unisono.replicated._core.keys.results": ("Entry", "KeyEvent", "Put"),
            "unisono.replicated._core.replicated_object": ("Change", "Replicated", "command"),
        },
    )

__all__ = [
    "Barrier",
    "Change",
    "Compacted",
    "Counter",
    "Dict",
    "Diverged",
    "Entry",
    "KeyEvent",
    "Leader",
    "Leadership",
    "LeaseExpired",
    "Lock",
    "LockHolder",
    "LockInfo",
    "LockLost",
    "MemoryQuota",
    "ObjectInfo",
    "Put",
    "Queue",
    "QuotaExceeded",
    "Replicated",
    "Set",
    "StorageError",
    "StoreAdmin",
    "StoreMember",
    "StoreReport",
    "StoreStatus",
    "backup_store",
    "command",
    "force_new_cluster",
    "inspect_store",
    "read_object",
    "restore_backup",
]
