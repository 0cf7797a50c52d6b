"""The store of objects and locks, and replication of your own state machine.

`replicate` is the low-level interface. Most programs use the objects of `unisono.Cluster` instead.
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.replicated._log.events import Synced, Waiting
    from unisono.replicated._log.replica import Replica, replicate
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.replicated._log.events": ("Synced", "Waiting"),
            "unisono.replicated._log.replica": ("Replica", "replicate"),
        },
    )

__all__ = ["Replica", "Synced", "Waiting", "replicate"]
