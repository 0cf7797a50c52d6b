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
    from unisono._base.errors import LeaseLost as LeaseLost
    from unisono.ais import blocking as blocking
    from unisono.ais import sa as sa
    from unisono.ais.client.aio.checkpoints import Checkpoint as Checkpoint
    from unisono.ais.client.aio.events import Channel as Channel
    from unisono.ais.client.aio.events import Subscription as Subscription
    from unisono.ais.client.aio.link import Notices as Notices
    from unisono.ais.client.aio.locks import Lock as Lock
    from unisono.ais.client.aio.locks import Resource as Resource
    from unisono.ais.client.aio.queues import Group as Group
    from unisono.ais.client.aio.queues import Message as Message
    from unisono.ais.client.aio.queues import Queue as Queue
    from unisono.ais.client.aio.session import Session as Session
    from unisono.ais.client.aio.session import connect as connect
    from unisono.ais.client.core import LockRefused as LockRefused
    from unisono.ais.client.core import Refusal as Refusal
    from unisono.ais.client.values import QUEUE as QUEUE
    from unisono.ais.client.values import QueueAttributes as QueueAttributes
    from unisono.ais.client.values import table as table
    from unisono.ais.wire.ckpt import CheckpointAttributes as CheckpointAttributes
    from unisono.ais.wire.ckpt import Part as Part
    from unisono.ais.wire.ckpt import Range as Range
    from unisono.ais.wire.clm import Change as Change
    from unisono.ais.wire.clm import ClusterNode as ClusterNode
    from unisono.ais.wire.clm import ClusterView as ClusterView
    from unisono.ais.wire.evt import Event as Event
    from unisono.ais.wire.evt import Filter as Filter
    from unisono.ais.wire.evt import FilterKind as FilterKind
    from unisono.ais.wire.lck import LockStatus as LockStatus
    from unisono.ais.wire.lck import LockWanted as LockWanted
    from unisono.ais.wire.msg import GroupChange as GroupChange
    from unisono.ais.wire.msg import GroupMembers as GroupMembers
    from unisono.ais.wire.msg import GroupPolicy as GroupPolicy
    from unisono.ais.wire.msg import Replied as Replied
    from unisono.ais.wire.objects import ALL_RIGHTS as ALL_RIGHTS
    from unisono.ais.wire.objects import EVERYBODY as EVERYBODY
    from unisono.ais.wire.objects import EVERYBODY_RECEIVES as EVERYBODY_RECEIVES
    from unisono.ais.wire.objects import EVERYBODY_SENDS as EVERYBODY_SENDS
    from unisono.ais.wire.objects import SAME_CREDENTIALS as SAME_CREDENTIALS
    from unisono.ais.wire.objects import Entry as Entry
    from unisono.ais.wire.objects import Kind as Kind
    from unisono.ais.wire.objects import Principal as Principal
    from unisono.ais.wire.objects import Right as Right
    from unisono.ais.wire.objects import for_group as for_group
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono._base.errors": ("LeaseLost",),
            "unisono.ais.client.aio.checkpoints": ("Checkpoint",),
            "unisono.ais.client.aio.events": ("Channel", "Subscription"),
            "unisono.ais.client.aio.locks": ("Lock", "Resource"),
            "unisono.ais.client.aio.link": ("Notices",),
            "unisono.ais.client.aio.queues": ("Group", "Message", "Queue"),
            "unisono.ais.client.aio.session": ("Session", "connect"),
            "unisono.ais.blocking": (),
            "unisono.ais.client.core": ("LockRefused", "Refusal"),
            "unisono.ais.sa": (),
            "unisono.ais.client.values": ("QUEUE", "QueueAttributes", "table"),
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
                "Replied",
            ),
        },
    )
