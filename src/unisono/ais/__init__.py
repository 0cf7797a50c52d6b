"""The SA Forum AIS services: checkpoints, events, message queues, locks and membership.

`connect` returns an asyncio session with the local `unisono-aisd`. `ais.blocking` offers the same
API without `await`, and `ais.sa` offers the standard's function names for ported applications.

Every message and event carries its sender's credentials, as reported by the kernel on the sending
node. If the daemon is lost and the session cannot reconnect, all waiting calls raise
`ConnectionLost`.
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono._base.errors import LeaseLost
    from unisono.ais import blocking, sa
    from unisono.ais._client.aio.checkpoints import Checkpoint
    from unisono.ais._client.aio.events import Channel, Subscription
    from unisono.ais._client.aio.locks import Lock, LockRefused, Resource
    from unisono.ais._client.aio.notices import Notices
    from unisono.ais._client.aio.queues import Group, Message, Queue
    from unisono.ais._client.aio.session import Session, connect
    from unisono.ais._client.aio.timers import Timer
    from unisono.ais._client.core import Refusal
    from unisono.ais._client.values import QUEUE, table
    from unisono.ais._wire.ckpt import CheckpointAttributes, Part, Range
    from unisono.ais._wire.clm import Change, ClusterNode, ClusterView
    from unisono.ais._wire.evt import Event, Filter, FilterKind
    from unisono.ais._wire.identity import (
        ALL_RIGHTS,
        EVERYBODY,
        EVERYBODY_RECEIVES,
        EVERYBODY_SENDS,
        SAME_CREDENTIALS,
        Entry,
        Principal,
        Right,
        for_group,
    )
    from unisono.ais._wire.lck import LockStatus, LockWanted
    from unisono.ais._wire.msg import (
        GroupChange,
        GroupMembers,
        GroupPolicy,
        QueueAttributes,
        Replied,
    )
    from unisono.ais._wire.objects import Kind
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono._base.errors": ("LeaseLost",),
            "unisono.ais._client.aio.checkpoints": ("Checkpoint",),
            "unisono.ais._client.aio.events": ("Channel", "Subscription"),
            "unisono.ais._client.aio.locks": ("Lock", "LockRefused", "Resource"),
            "unisono.ais._client.aio.notices": ("Notices",),
            "unisono.ais._client.aio.queues": ("Group", "Message", "Queue"),
            "unisono.ais._client.aio.session": ("Session", "connect"),
            "unisono.ais._client.aio.timers": ("Timer",),
            "unisono.ais.blocking": (),
            "unisono.ais._client.core": ("Refusal",),
            "unisono.ais.sa": (),
            "unisono.ais._client.values": ("QUEUE", "table"),
            "unisono.ais._wire.ckpt": ("CheckpointAttributes", "Part", "Range"),
            "unisono.ais._wire.clm": ("Change", "ClusterNode", "ClusterView"),
            "unisono.ais._wire.evt": ("Event", "Filter", "FilterKind"),
            "unisono.ais._wire.identity": (
                "ALL_RIGHTS",
                "EVERYBODY",
                "EVERYBODY_RECEIVES",
                "EVERYBODY_SENDS",
                "SAME_CREDENTIALS",
                "Entry",
                "Principal",
                "Right",
                "for_group",
            ),
            "unisono.ais._wire.lck": ("LockStatus", "LockWanted"),
            "unisono.ais._wire.msg": (
                "GroupChange",
                "GroupMembers",
                "GroupPolicy",
                "QueueAttributes",
                "Replied",
            ),
            "unisono.ais._wire.objects": ("Kind",),
        },
    )

__all__ = [
    "ALL_RIGHTS",
    "EVERYBODY",
    "EVERYBODY_RECEIVES",
    "EVERYBODY_SENDS",
    "QUEUE",
    "SAME_CREDENTIALS",
    "Change",
    "Channel",
    "Checkpoint",
    "CheckpointAttributes",
    "ClusterNode",
    "ClusterView",
    "Entry",
    "Event",
    "Filter",
    "FilterKind",
    "Group",
    "GroupChange",
    "GroupMembers",
    "GroupPolicy",
    "Kind",
    "LeaseLost",
    "Lock",
    "LockRefused",
    "LockStatus",
    "LockWanted",
    "Message",
    "Notices",
    "Part",
    "Principal",
    "Queue",
    "QueueAttributes",
    "Range",
    "Refusal",
    "Replied",
    "Resource",
    "Right",
    "Session",
    "Subscription",
    "Timer",
    "blocking",
    "connect",
    "for_group",
    "sa",
    "table",
]
