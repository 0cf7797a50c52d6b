"""The standard functions that map to a single request.

Each entry converts the function's parameters, other than the leading handle, to a request.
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


def _as_output(result: Any) -> tuple[Any, ...]:
    return (result,)


def _object_function(request: Callable[..., Any], **kwargs: Any) -> Function:
    """Describe a function whose first parameter is an object handle."""
    return Function(request, takes_object=True, **kwargs)


def _unlink(kind: Kind) -> Function:
    return Function(lambda name: Unlink(kind, encoded(name)))


def _open_checkpoint(
    name: Name, attributes: tuple[int, ...] | None, flags: int, timeout: int
) -> ckpt.OpenCheckpoint:
    converted = None if attributes is None else CheckpointAttributes(*attributes)
    return ckpt.OpenCheckpoint(encoded(name), flags, converted, timeout=timeout)


def _create_section(
    checkpoint: int, attributes: tuple[Name, int], data: bytes
) -> ckpt.CreateSection:
    section, expires = attributes
    return ckpt.CreateSection(checkpoint, encoded(section), expires, data)


def _open_queue(
    name: Name, attributes: tuple[int, tuple[int, ...], int] | None, flags: int, timeout: int
) -> msg.OpenQueue:
    converted = None
    if attributes is not None:
        creation, sizes, retention = attributes
        converted = QueueAttributes(tuple(sizes), bool(creation), retention)
    return msg.OpenQueue(encoded(name), flags, converted, timeout=timeout)


def _open_resource(name: Name, flags: int, timeout: int) -> lck.OpenResource:
    if flags & ~1:
        raise ClusterError(
            CsError.BAD_FLAGS, f"invalid flags {flags:#x}: expected 0 or SA_LCK_RESOURCE_CREATE"
        )
    return lck.OpenResource(encoded(name), bool(flags), timeout=timeout)


def _receive_callback(request: msg.OpenQueue) -> str:
    wants_callback = request.flags & msg.QueueFlag.RECEIVE_CALLBACK
    return "saMsgMessageReceivedCallback" if wants_callback else ""


def _send(to: Name, message: msg.Send, timeout: int) -> msg.Send:
    return message._replace(destination=encoded(to), timeout=timeout)


def _call(to: Name, message: msg.Send, timeout: int, reply_bytes_max: int) -> msg.Send:
    return _send(to, message, timeout)._replace(reply_bytes_max=reply_bytes_max)


def _reply(reply: msg.Send, sender: int, timeout: int) -> msg.Reply:
    return msg.Reply(sender, reply.data, reply.type, reply.version, reply.claim, timeout)


_close: Final = _object_function(Close, is_close=True)

FUNCTIONS: Final[dict[str, Function]] = {
    # -- CLM
    "saClmClusterTrackStop": Function(clm.StopTracking),
    "saClmClusterNodeGet": Function(
        clm.GetNode,
        _as_output,
        callback="saClmClusterNodeGetCallback",
        output_names="node",
        timeout=1,
    ),
    # -- CKPT
    "saCkptCheckpointOpen": Function(
        _open_checkpoint,
        callback="saCkptCheckpointOpenCallback",
        output_names="checkpoint",
        timeout=3,
    ),
    "saCkptCheckpointClose": _close,
    "saCkptCheckpointUnlink": _unlink(Kind.CHECKPOINT),
    "saCkptCheckpointRetentionDurationSet": _object_function(ckpt.SetRetention),
    "saCkptActiveReplicaSet": _object_function(ckpt.SetActiveReplica),
    "saCkptCheckpointStatusGet": _object_function(
        ckpt.GetCheckpointStatus, outputs_of=_as_output, output_names="status"
    ),
    "saCkptSectionCreate": _object_function(
        _create_section, outputs_of=tuple, output_names="section"
    ),
    "saCkptSectionDelete": _object_function(ckpt.DeleteSection),
    "saCkptSectionExpirationTimeSet": _object_function(ckpt.SetExpiration),
    "saCkptCheckpointWrite": _object_function(
        lambda number, parts: ckpt.Write(
            number, tuple(Part(encoded(name), offset, data) for name, data, offset in parts)
        ),
        output_names="index",
        has_error_index=True,
    ),
    "saCkptSectionOverwrite": _object_function(ckpt.Overwrite),
    "saCkptCheckpointRead": _object_function(
        lambda number, ranges: ckpt.Read(number, tuple(Range(*each) for each in ranges)),
        outputs_of=tuple,
        output_names="data index",
        has_error_index=True,
    ),
    "saCkptCheckpointSynchronize": _object_function(
        ckpt.Synchronize, callback="saCkptCheckpointSynchronizeCallback", timeout=0
    ),
    "saCkptCheckpointTrack": _object_function(lambda number: ckpt.TrackSections(number, True)),
    "saCkptCheckpointTrackStop": _object_function(lambda number: ckpt.TrackSections(number, False)),
    # -- EVT
    "saEvtChannelOpen": Function(
        lambda name, flags, timeout: evt.OpenChannel(encoded(name), flags, timeout=timeout),
        callback="saEvtChannelOpenCallback",
        output_names="channel",
        timeout=2,
    ),
    "saEvtChannelClose": _close,
    "saEvtChannelUnlink": _unlink(Kind.CHANNEL),
    "saEvtEventUnsubscribe": _object_function(evt.Unsubscribe),
    "saEvtEventRetentionTimeClear": _object_function(evt.ClearRetention),
    # -- MSG
    "saMsgQueueOpen": Function(
        _open_queue,
        callback="saMsgQueueOpenCallback",
        output_names="queue",
        timeout=3,
        require_callback=_receive_callback,
    ),
    "saMsgQueueClose": _close,
    "saMsgQueueStatusGet": Function(
        lambda name: msg.GetQueueStatus(encoded(name)), _as_output, output_names="status"
    ),
    "saMsgQueueRetentionTimeSet": _object_function(msg.SetQueueRetention),
    "saMsgQueueUnlink": _unlink(Kind.QUEUE),
    "saMsgQueueCapacityThresholdsSet": _object_function(msg.SetThresholds),
    "saMsgQueueGroupCreate": Function(lambda name, policy: msg.CreateGroup(encoded(name), policy)),
    "saMsgQueueGroupInsert": Function(
        lambda group, queue: msg.InsertQueue(encoded(group), encoded(queue))
    ),
    "saMsgQueueGroupRemove": Function(
        lambda group, queue: msg.RemoveQueue(encoded(group), encoded(queue))
    ),
    "saMsgQueueGroupDelete": _unlink(Kind.GROUP),
    "saMsgMessageSend": Function(_send, callback="saMsgMessageDeliveredCallback", timeout=2),
    "saMsgMessageGet": _object_function(
        msg.Get,
        outputs_of=lambda got: (got, got.sent, got.ident if got.expects_reply else 0),
        output_names="message sent sender",
        timeout=1,
    ),
    "saMsgMessageCancel": _object_function(msg.CancelGets),
    "saMsgMessageSendReceive": Function(
        _call, lambda replied: (replied, replied.sent), output_names="reply sent", timeout=2
    ),
    "saMsgMessageReply": Function(_reply, callback="saMsgMessageDeliveredCallback", timeout=2),
    # -- LCK
    "saLckResourceOpen": Function(
        _open_resource,
        callback="saLckResourceOpenCallback",
        output_names="resource",
        timeout=2,
    ),
    "saLckResourceClose": _close,
    "saLckResourceUnlock": _object_function(
        lck.Unlock, callback="saLckResourceUnlockCallback", is_close=True, timeout=0
    ),
    "saLckLockPurge": _object_function(lck.Purge),
}
