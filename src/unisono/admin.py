"""Functions on data directories and backups, and the results of `Cluster.admin`."""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.replication.status import StoreMember as StoreMember
    from unisono.replication.status import StoreStatus as StoreStatus
    from unisono.replication.status import StoreWait as StoreWait
    from unisono.store.server.admin.offline import StoreReport as StoreReport
    from unisono.store.server.admin.offline import backup_store as backup_store
    from unisono.store.server.admin.offline import force_new_cluster as force_new_cluster
    from unisono.store.server.admin.offline import inspect_store as inspect_store
    from unisono.store.server.admin.offline import read_object as read_object
    from unisono.store.server.admin.offline import restore_backup as restore_backup
    from unisono.store.server.admin.overview import MemoryQuota as MemoryQuota
    from unisono.store.state.catalog import ObjectInfo as ObjectInfo
    from unisono.store.wire.payloads import LockHolder as LockHolder
    from unisono.store.wire.payloads import LockInfo as LockInfo
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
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
