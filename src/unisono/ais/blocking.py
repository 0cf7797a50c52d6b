"""The thread-safe blocking API for the AIS services.

It mirrors `unisono.ais`, which also provides the value types. Apart from `backend`, the modules
behind it are generated from `unisono.ais.client.aio` by `make rewrite`.
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.ais.client.sync.checkpoints import Checkpoint
    from unisono.ais.client.sync.events import Channel, Subscription
    from unisono.ais.client.sync.link import Notices
    from unisono.ais.client.sync.locks import Lock, LockRefused, Resource
    from unisono.ais.client.sync.queues import Group, Message, Queue
    from unisono.ais.client.sync.session import Session, connect
    from unisono.ais.client.sync.timers import Timer
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.ais.client.sync.checkpoints": ("Checkpoint",),
            "unisono.ais.client.sync.events": ("Channel", "Subscription"),
            "unisono.ais.client.sync.locks": ("Lock", "LockRefused", "Resource"),
            "unisono.ais.client.sync.link": ("Notices",),
            "unisono.ais.client.sync.queues": ("Group", "Message", "Queue"),
            "unisono.ais.client.sync.session": ("Session", "connect"),
            "unisono.ais.client.sync.timers": ("Timer",),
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
