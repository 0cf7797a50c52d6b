"""Functions on data directories and backups, and the results of `Cluster.admin`."""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono._client.aio.admin import Admin
    from unisono.replicated._log.status import StoreMember, StoreStatus, StoreWait
    from unisono.replicated._server.admin.offline import (
        StoreReport,
        backup_store,
        force_new_cluster,
        inspect_store,
        read_object,
        restore_backup,
    )
    from unisono.replicated._server.admin.overview import MemoryQuota
    from unisono.replicated._state.catalog import ObjectInfo
    from unisono.replicated._wire.lock_info import LockHolder, LockInfo
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono._client.aio.admin": ("Admin",),
            "unisono.replicated._wire.lock_info": ("LockHolder", "LockInfo"),
            "unisono.replicated._log.status": ("StoreMember", "StoreStatus", "StoreWait"),
            "unisono.replicated._server.admin.offline": (
                "StoreReport",
                "backup_store",
                "force_new_cluster",
                "inspect_store",
                "read_object",
                "restore_backup",
            ),
            "unisono.replicated._server.admin.overview": ("MemoryQuota",),
            "unisono.replicated._state.catalog": ("ObjectInfo",),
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
