"""The thread-safe blocking API for the AIS services.

It mirrors `unisono.ais`, which also provides the value types. Apart from `backend`, the modules
behind it are generated from `unisono.ais.client.aio` by `make rewrite`.
"""

from unisono.ais.client.core import LockRefused
from unisono.ais.client.sync.checkpoints import Checkpoint
from unisono.ais.client.sync.events import Channel, Subscription
from unisono.ais.client.sync.link import Notices
from unisono.ais.client.sync.locks import Lock, Resource
from unisono.ais.client.sync.queues import Group, Message, Queue
from unisono.ais.client.sync.session import Session, connect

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
    "connect",
]
