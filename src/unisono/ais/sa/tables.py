"""Functions of the standard that are one request each: how its parameters become the request's.

`unisono.ais.sa` says how they are called; the first handle is left out here.
"""

from collections.abc import Callable
from typing import Any, Final

from unisono._base.errors import ClusterError, CsError
from unisono.ais._client.values import Name, encoded
from unisono.ais._wire import ckpt, clm, evt, lck, msg
from unisono.ais._wire.ckpt import CheckpointAttributes, Part, Range
from unisono.ais._wire.msg import QueueAttributes
from unisono.ais._wire.objects import Close, Kind, Unlink
from unisono.ais.sa.service import Function


def _itself(result: Any) -> tuple[Any, ...]:
    return (result,)


def _about(request: Callable[..., Any], **more: Any) -> Function:
    """A function whose first parameter is the handle of something open."""
    return Function(request, is_about_opening=True, **more)


def _unlink(kind: Kind) -> Function:
    return Function(lambda name: Unlink(kind, encoded(name)))


def _open_checkpoint(
    name: Name, attributes: tuple[int, ...] | None, flags: int, timeout: int
) -> ckpt.OpenCheckpoint:
    made = None if attributes is None else CheckpointAttributes(*attributes)
    return ckpt.OpenCheckpoint(encoded(name), flags, made, timeout=timeout)


def _create_section(
    checkpoint: int, attributes: tuple[Name, int], data: bytes
) -> ckpt.CreateSection:
    section, expires = attributes
    return ckpt.CreateSection(checkpoint, encoded(section), expires, data)


def _open_queue(
    name: Name, attributes: tuple[int, tuple[int, ...], int] | None, flags: int, timeout: int
) -> msg.OpenQueue:
    made = None
    if attributes is not None:
        creation, sizes, retention = attributes
        made = QueueAttributes(tuple(sizes), bool(creation), retention)
    return msg.OpenQueue(encoded(name), flags, made, timeout=timeout)


def _open_resource(name: Name, flags: int, timeout: int) -> lck.OpenResource:
    if flags & ~1:
        raise ClusterError(CsError.BAD_FLAGS, "use SA_LCK_RESOURCE_CREATE")
    return lck.OpenResource(encoded(name), bool(flags), timeout=timeout)


def _arrival(request: msg.OpenQueue) -> str:
    wanted = request.flags & msg.QueueFlag.RECEIVE_CALLBACK
    return "saMsgMessageReceivedCallback" if wanted else ""


def _send(to: Name, message: msg.Send, timeout: int) -> msg.Send:
    return message._replace(destination=encoded(to), timeout=timeout)


def _call(to: Name, message: msg.Send, timeout: int, reply_bytes_max: int) -> msg.Send:
    return _send(to, message, timeout)._replace(reply_bytes_max=reply_bytes_max)


def _reply(reply: msg.Send, sender: int, timeout: int) -> msg.Reply:
    return msg.Reply(sender, reply.data, reply.type, reply.version, reply.claim, timeout)


_close: Final = _about(Close, is_close=True)

FUNCTIONS: Final[dict[str, Function]] = {
    # -- CLM
    "saClmClusterTrackStop": Function(clm.StopTracking),
    "saClmClusterNodeGet": Function(
        clm.GetNode, _itself, callback="saClmClusterNodeGetCallback", gives="node", timeout=1
    ),
    # -- CKPT
    "saCkptCheckpointOpen": Function(
        _open_checkpoint, callback="saCkptCheckpointOpenCallback", gives="checkpoint", timeout=3
    ),
    "saCkptCheckpointClose": _close,
    "saCkptCheckpointUnlink": _unlink(Kind.CHECKPOINT),
    "saCkptCheckpointRetentionDurationSet": _about(ckpt.SetRetention),
    "saCkptActiveReplicaSet": _about(ckpt.SetActiveReplica),
    "saCkptCheckpointStatusGet": _about(ckpt.GetCheckpointStatus, outs=_itself, gives="status"),
    "saCkptSectionCreate": _about(_create_section, outs=tuple, gives="section"),
    "saCkptSectionDelete": _about(ckpt.DeleteSection),
    "saCkptSectionExpirationTimeSet": _about(ckpt.SetExpiration),
    "saCkptCheckpointWrite": _about(
        lambda number, parts: ckpt.Write(
            number, tuple(Part(encoded(name), offset, data) for name, data, offset in parts)
        ),
        gives="index", has_part=True,
    ),
    "saCkptSectionOverwrite": _about(ckpt.Overwrite),
    "saCkptCheckpointRead": _about(
        lambda number, ranges: ckpt.Read(number, tuple(Range(*each) for each in ranges)),
        outs=tuple, gives="data index", has_part=True,
    ),
    "saCkptCheckpointSynchronize": _about(
        ckpt.Synchronize, callback="saCkptCheckpointSynchronizeCallback", timeout=0
    ),
    "saCkptCheckpointTrack": _about(lambda number: ckpt.TrackSections(number, True)),
    "saCkptCheckpointTrackStop": _about(lambda number: ckpt.TrackSections(number, False)),
    # -- EVT
    "saEvtChannelOpen": Function(
        lambda name, flags, timeout: evt.OpenChannel(encoded(name), flags, timeout=timeout),
        callback="saEvtChannelOpenCallback", gives="channel", timeout=2,
    ),
    "saEvtChannelClose": _close,
    "saEvtChannelUnlink": _unlink(Kind.CHANNEL),
    "saEvtEventUnsubscribe": _about(evt.Unsubscribe),
    "saEvtEventRetentionTimeClear": _about(evt.ClearRetention),
    # -- MSG
    "saMsgQueueOpen": Function(
        _open_queue, callback="saMsgQueueOpenCallback", gives="queue", timeout=3, needs=_arrival
    ),
    "saMsgQueueClose": _close,
    "saMsgQueueStatusGet": Function(
        lambda name: msg.GetQueueStatus(encoded(name)), _itself, gives="status"
    ),
    "saMsgQueueRetentionTimeSet": _about(msg.SetQueueRetention),
    "saMsgQueueUnlink": _unlink(Kind.QUEUE),
    "saMsgQueueCapacityThresholdsSet": _about(msg.SetThresholds),
    "saMsgQueueGroupCreate": Function(
        lambda name, policy: msg.CreateGroup(encoded(name), policy)
    ),
    "saMsgQueueGroupInsert": Function(
        lambda group, queue: msg.InsertQueue(encoded(group), encoded(queue))
    ),
    "saMsgQueueGroupRemove": Function(
        lambda group, queue: msg.RemoveQueue(encoded(group), encoded(queue))
    ),
    "saMsgQueueGroupDelete": _unlink(Kind.GROUP),
    "saMsgMessageSend": Function(_send, callback="saMsgMessageDeliveredCallback", timeout=2),
    "saMsgMessageGet": _about(
        msg.Get, outs=lambda got: (got, got.sent, got.ident if got.expects_reply else 0),
        gives="message sent sender", timeout=1,
    ),
    "saMsgMessageCancel": _about(msg.CancelGets),
    "saMsgMessageSendReceive": Function(
        _call, lambda replied: (replied, replied.sent), gives="reply sent", timeout=2
    ),
    "saMsgMessageReply": Function(_reply, callback="saMsgMessageDeliveredCallback", timeout=2),
    # -- LCK
    "saLckResourceOpen": Function(
        _open_resource,
        callback="saLckResourceOpenCallback", gives="resource", timeout=2,
    ),
    "saLckResourceClose": _close,
    "saLckResourceUnlock": _about(
        lck.Unlock, callback="saLckResourceUnlockCallback", is_close=True, timeout=0
    ),
    "saLckLockPurge": _about(lck.Purge),
}  # fmt: skip
