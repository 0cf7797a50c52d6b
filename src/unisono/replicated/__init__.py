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
    from unisono.replicated._client.barriers import Barrier
    from unisono.replicated._client.elections import Leader, Leadership
    from unisono.replicated._client.lock_admin import LockHolder, LockInfo
    from unisono.replicated._client.locks import Lock
    from unisono.replicated._log.status import StoreMember, StoreStatus
    from unisono.replicated._server.admin.live import StoreAdmin
    from unisono.replicated._server.admin.offline import (
        StoreReport,
        backup_store,
        force_new_cluster,
        inspect_store,
        read_object,
        restore_backup,
    )
    from unisono.replicated._server.admin.quota import MemoryQuota
    from unisono.replicated._state.catalog import ObjectInfo
    from unisono.replicated._state.collection_types import Counter, Queue, Set
    from unisono.replicated._state.keys.dictionary import Dict
    from unisono.replicated._state.keys.results import Entry, KeyEvent, Put
    from unisono.replicated._state.replicated_object import Change, Replicated, command
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.replicated._server.admin.live": ("StoreAdmin",),
            "unisono.replicated._server.admin.offline": (
                "StoreReport",
                "backup_store",
                "force_new_cluster",
                "inspect_store",
                "read_object",
                "restore_backup",
            ),
            "unisono.replicated._server.admin.quota": ("MemoryQuota",),
            "unisono.replicated._log.status": ("StoreMember", "StoreStatus"),
            "unisono.replicated._state.catalog": ("ObjectInfo",),
            "unisono.replicated._client.barriers": ("Barrier",),
            "unisono.replicated._client.elections": ("Leader", "Leadership"),
            "unisono.replicated._client.lock_admin": ("LockHolder", "LockInfo"),
            "unisono.replicated._client.locks": ("Lock",),
            "unisono._base.errors": (
                "Compacted",
                "Diverged",
                "LeaseExpired",
                "LockLost",
                "QuotaExceeded",
                "StorageError",
            ),
            "unisono.replicated._state.collection_types": ("Counter", "Queue", "Set"),
            "unisono.replicated._state.keys.dictionary": ("Dict",),
            "unisono.replicated._state.keys.results": ("Entry", "KeyEvent", "Put"),
            "unisono.replicated._state.replicated_object": ("Change", "Replicated", "command"),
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
