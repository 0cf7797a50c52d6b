"""Functions on data directories and backups, and the results of `Cluster.admin`."""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.replication.status import StoreMember, StoreStatus, StoreWait
    from unisono.store.client.aio.admin import Admin
    from unisono.store.server.admin.offline import (
        StoreReport,
        backup_store,
        force_new_cluster,
        inspect_store,
        read_object,
        restore_backup,
    )
    from unisono.store.server.admin.overview import MemoryQuota
    from unisono.store.state.catalog import ObjectInfo
    from unisono.store.wire.payloads import LockHolder, LockInfo
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.store.client.aio.admin": ("Admin",),
            "unisono.store.wire.payloads": ("LockHolder", "LockInfo"),
            "unisono.replication.status": ("StoreMember", "StoreStatus", "StoreWait"),
            "unisono.store.server.admin.offline": (
                "StoreReport",
                "backup_store",
                "force_new_cluster",
                "inspect_store",
                "read_object",
                "restore_backup",
            ),
            "unisono.store.server.admin.overview": ("MemoryQuota",),
            "unisono.store.state.catalog": ("ObjectInfo",),
        },
    )

__all__ = [
    "Admin",
    "LockHolder",
    "LockInfo",
    "MemoryQuota",
    "ObjectInfo",
    "StoreMember",
    "StoreReport",
    "StoreStatus",
    "StoreWait",
    "backup_store",
    "force_new_cluster",
    "inspect_store",
    "read_object",
    "restore_backup",
]
