"""The AIS services without `await`: the same names as `unisono.ais`, safe in threads.

See:         all modules but `backend` are made from `unisono.ais.aio` (make rewrite).
"""

from typing import TYPE_CHECKING

from unisono.base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.ais.blocking.checkpoints import Checkpoint
    from unisono.ais.blocking.events import Channel, Subscription
    from unisono.ais.blocking.locks import Lock, LockRefused, Resource
    from unisono.ais.blocking.notices import Notices
    from unisono.ais.blocking.queues import Group, Message, Queue
    from unisono.ais.blocking.session import Session, connect
    from unisono.ais.blocking.timers import Timer
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.ais.blocking.checkpoints": ("Checkpoint",),
            "unisono.ais.blocking.events": ("Channel", "Subscription"),
            "unisono.ais.blocking.locks": ("Lock", "LockRefused", "Resource"),
            "unisono.ais.blocking.notices": ("Notices",),
            "unisono.ais.blocking.queues": ("Group", "Message", "Queue"),
            "unisono.ais.blocking.session": ("Session", "connect"),
            "unisono.ais.blocking.timers": ("Timer",),
        },
    )

__all__ = [
    "Channel",
    "Checkpoint",
    "Group",
    "Lock",
    "LockRefused",
    "Message",
    "Notices",
    "Queue",
    "Resource",
    "Session",
    "Subscription",
    "Timer",
    "connect",
]
