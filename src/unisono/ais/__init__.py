"""The AIS services for programs: checkpoints, events, message queues, locks and membership.

Interface:   `connect` for asyncio; `ais.blocking` has the same names without `await`, `ais.sa` the
             functions of the standard (`saCkptCheckpointOpen`) for programs that are ported.
Invariants:  whatever is delivered says who sent it, as his node's kernel has told; a lost daemon is
             ConnectionLost in everything that waits.
See:         `core` is the connection without I/O; `aio` the source of `blocking` (make rewrite).
"""

from typing import TYPE_CHECKING

from unisono.base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.ais import blocking, sa
    from unisono.ais.aio.checkpoints import Checkpoint
    from unisono.ais.aio.events import Channel, Subscription
    from unisono.ais.aio.locks import Lock, LockRefused, Resource
    from unisono.ais.aio.notices import Notices
    from unisono.ais.aio.queues import Group, Message, Queue
    from unisono.ais.aio.session import Session, connect
    from unisono.ais.aio.timers import Timer
    from unisono.ais.core import Refusal
    from unisono.ais.values import EVERYBODY, QUEUE, table
    from unisono.wire.ais.ckpt import CheckpointAttributes, Part, Range
    from unisono.wire.ais.clm import Change, ClusterNode, ClusterView
    from unisono.wire.ais.evt import Event, Filter, FilterKind
    from unisono.wire.ais.identity import (
        ALL_RIGHTS,
        EVERYBODY_RECEIVES,
        EVERYBODY_SENDS,
        SAME_CREDENTIALS,
        Entry,
        Principal,
        Right,
        for_group,
    )
    from unisono.wire.ais.lck import LockStatus, LockWanted
    from unisono.wire.ais.msg import (
        GroupChange,
        GroupMembers,
        GroupPolicy,
        QueueAttributes,
        Replied,
    )
    from unisono.wire.ais.objects import Kind
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.ais.aio.checkpoints": ("Checkpoint",),
            "unisono.ais.aio.events": ("Channel", "Subscription"),
            "unisono.ais.aio.locks": ("Lock", "LockRefused", "Resource"),
            "unisono.ais.aio.notices": ("Notices",),
            "unisono.ais.aio.queues": ("Group", "Message", "Queue"),
            "unisono.ais.aio.session": ("Session", "connect"),
            "unisono.ais.aio.timers": ("Timer",),
            "unisono.ais.blocking": (),
            "unisono.ais.core": ("Refusal",),
            "unisono.ais.sa": (),
            "unisono.ais.values": ("EVERYBODY", "QUEUE", "table"),
            "unisono.wire.ais.ckpt": ("CheckpointAttributes", "Part", "Range"),
            "unisono.wire.ais.clm": ("Change", "ClusterNode", "ClusterView"),
            "unisono.wire.ais.evt": ("Event", "Filter", "FilterKind"),
            "unisono.wire.ais.identity": (
                "ALL_RIGHTS",
                "EVERYBODY_RECEIVES",
                "EVERYBODY_SENDS",
                "SAME_CREDENTIALS",
                "Entry",
                "Principal",
                "Right",
                "for_group",
            ),
            "unisono.wire.ais.lck": ("LockStatus", "LockWanted"),
            "unisono.wire.ais.msg": (
                "GroupChange",
                "GroupMembers",
                "GroupPolicy",
                "QueueAttributes",
                "Replied",
            ),
            "unisono.wire.ais.objects": ("Kind",),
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
