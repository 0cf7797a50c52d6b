"""The store of objects and locks, and replication of your own state machine.

`replicate` is the low-level interface. Most programs use the objects of `unisono.Cluster` instead.
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.replication.events import Synced, Waiting
    from unisono.replication.replica import Replica, replicate
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.replication.events": ("Synced", "Waiting"),
            "unisono.replication.replica": ("Replica", "replicate"),
        },
    )

__all__ = ["Replica", "Synced", "Waiting", "replicate"]
