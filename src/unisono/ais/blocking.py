"""The thread-safe blocking API for the AIS services.

It mirrors `unisono.ais`, which also provides the value types. Apart from `backend`, the modules
behind it are generated from `unisono.ais.client.aio` by `make rewrite`.
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.ais.client.core import LockRefused as LockRefused
    from unisono.ais.client.sync.checkpoints import Checkpoint as Checkpoint
    from unisono.ais.client.sync.events import Channel as Channel
    from unisono.ais.client.sync.events import Subscription as Subscription
    from unisono.ais.client.sync.link import Notices as Notices
    from unisono.ais.client.sync.locks import Lock as Lock
    from unisono.ais.client.sync.locks import Resource as Resource
    from unisono.ais.client.sync.queues import Group as Group
    from unisono.ais.client.sync.queues import Message as Message
    from unisono.ais.client.sync.queues import Queue as Queue
    from unisono.ais.client.sync.session import Session as Session
    from unisono.ais.client.sync.session import connect as connect
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.ais.client.sync.checkpoints": ("Checkpoint",),
            "unisono.ais.client.sync.events": ("Channel", "Subscription"),
            "unisono.ais.client.sync.locks": ("Lock", "Resource"),
            "unisono.ais.client.core": ("LockRefused",),
            "unisono.ais.client.sync.link": ("Notices",),
            "unisono.ais.client.sync.queues": ("Group", "Message", "Queue"),
            "unisono.ais.client.sync.session": ("Session", "connect"),
        },
    )
