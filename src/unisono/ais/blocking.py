"""The thread-safe blocking API for the AIS services.

It mirrors `unisono.ais`, which also provides the value types. Apart from `backend`, the modules
behind it are generated from `unisono.ais._client.aio` by `make rewrite`.
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.ais._client.sync.checkpoints import Checkpoint
    from unisono.ais._client.sync.events import Channel, Subscription
    from unisono.ais._client.sync.locks import Lock, LockRefused, Resource
    from unisono.ais._client.sync.notices import Notices
    from unisono.ais._client.sync.queues import Group, Message, Queue
    from unisono.ais._client.sync.session import Session, connect
    from unisono.ais._client.sync.timers import Timer
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.ais._client.sync.checkpoints": ("Checkpoint",),
            "unisono.ais._client.sync.events": ("Channel", "Subscription"),
            "unisono.ais._client.sync.locks": ("Lock", "LockRefused", "Resource"),
            "unisono.ais._client.sync.notices": ("Notices",),
            "unisono.ais._client.sync.queues": ("Group", "Message", "Queue"),
            "unisono.ais._client.sync.session": ("Session", "connect"),
            "unisono.ais._client.sync.timers": ("Timer",),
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
