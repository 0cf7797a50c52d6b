"""The SA Forum AIS services: checkpoints, events, message queues, locks and membership.

`connect` returns an asyncio session with the local `unisono-aisd`. `ais.blocking` offers the same
API without `await`, and `ais.sa` offers the standard's function names for ported applications.

Every message and event carries its sender's credentials, as reported by the kernel on the sending
node. If the daemon is lost and the session cannot reconnect, all waiting calls raise
`ConnectionLost`.

Read these first:

* `client/aio/session.py`: the API that an application sees.
* `daemon/service.py`: how the daemon authenticates and serves its clients.
* `services/state.py`: the replicated state machine behind all objects.
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono._base.errors import LeaseLost
    from unisono.ais import blocking, sa
    from unisono.ais.client.aio.checkpoints import Checkpoint
    from unisono.ais.client.aio.events import Channel, Subscription
    from unisono.ais.client.aio.link import Notices
    from unisono.ais.client.aio.locks import Lock, LockRefused, Resource
    from unisono.ais.client.aio.queues import Group, Message, Queue
    from unisono.ais.client.aio.session import Session, connect
    from unisono.ais.client.aio.timers import Timer
    from unisono.ais.client.core import Refusal
    from unisono.ais.client.values import QUEUE, table
    from unisono.ais.wire.ckpt import CheckpointAttributes, Part, Range
    from unisono.ais.wire.clm import Change, ClusterNode, ClusterView
    from unisono.ais.wire.evt import Event, Filter, FilterKind
    from unisono.ais.wire.lck import LockStatus, LockWanted
    from unisono.ais.wire.msg import (
        GroupChange,
        GroupMembers,
        GroupPolicy,
        QueueAttributes,
        Replied,
    )
    from unisono.ais.wire.objects import (
        ALL_RIGHTS,
        EVERYBODY,
        EVERYBODY_RECEIVES,
        EVERYBODY_SENDS,
        SAME_CREDENTIALS,
        Entry,
        Kind,
        Principal,
        Right,
        for_group,
    )
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono._base.errors": ("LeaseLost",),
            "unisono.ais.client.aio.checkpoints": ("Checkpoint",),
            "unisono.ais.client.aio.events": ("Channel", "Subscription"),
            "unisono.ais.client.aio.locks": ("Lock", "LockRefused", "Resource"),
            "unisono.ais.client.aio.link": ("Notices",),
            "unisono.ais.client.aio.queues": ("Group", "Message", "Queue"),
            "unisono.ais.client.aio.session": ("Session", "connect"),
            "unisono.ais.client.aio.timers": ("Timer",),
            "unisono.ais.blocking": (),
            "unisono.ais.client.core": ("Refusal",),
            "unisono.ais.sa": (),
            "unisono.ais.client.values": ("QUEUE", "table"),
            "unisono.ais.wire.ckpt": ("CheckpointAttributes", "Part", "Range"),
            "unisono.ais.wire.clm": ("Change", "ClusterNode", "ClusterView"),
            "unisono.ais.wire.evt": ("Event", "Filter", "FilterKind"),
            "unisono.ais.wire.objects": (
                "ALL_RIGHTS",
                "EVERYBODY",
                "EVERYBODY_RECEIVES",
                "EVERYBODY_SENDS",
                "SAME_CREDENTIALS",
                "Entry",
                "Principal",
                "Right",
                "for_group",
                "Kind",
            ),
            "unisono.ais.wire.lck": ("LockStatus", "LockWanted"),
            "unisono.ais.wire.msg": (
                "GroupChange",
                "GroupMembers",
                "GroupPolicy",
                "QueueAttributes",
                "Replied",
            ),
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
