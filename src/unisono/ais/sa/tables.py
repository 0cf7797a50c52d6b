"""The standard functions that map to a single request.

Each entry converts the function's parameters, other than the leading handle, to a request.
Those with an asynchronous form check their arguments, which it must reject immediately if invalid.
"""

from collections.abc import Callable
from functools import wraps
from typing import Any, Final

from unisono._base.errors import ClusterError, CsError
from unisono.ais.client.values import Name, encoded
from unisono.ais.sa.checkpoints import read_request
from unisono.ais.sa.functions import Function
from unisono.ais.sa.service import ObjectHandle
from unisono.ais.services.arguments import (
    check_name,
    check_open_channel,
    check_open_checkpoint,
    check_open_queue,
)
from unisono.ais.wire import ckpt, clm, evt, lck, msg
from unisono.ais.wire.ckpt import CheckpointAttributes, Part
from unisono.ais.wire.msg import QueueAttributes
from unisono.ais.wire.objects import Kind, Unlink


def _as_output(result: Any) -> tuple[Any, ...]:
    return (result,)


def _object_function(request: Callable[..., Any], **kwargs: Any) -> Function:
    """Describe a function on an open object, given a `request` that takes the object's ID."""

    @wraps(request, updated=())
    def build(target: ObjectHandle, *arguments: Any) -> Any:
        return request(target.number, *arguments)

    return Function(build, takes_object=True, **kwargs)


def _unlink(kind: Kind) -> Function:
    return Function(lambda name: Unlink(kind, encoded(name)))


def _valid_name(name: Name) -> bytes:
    check_name(encoded(name))
    return encoded(name)


def _open_channel(name: Name, flags: int, timeout: int) -> evt.OpenChannel:
    check_open_channel(flags)
    return evt.OpenChannel(_valid_name(name), flags, timeout=timeout)


def _open_checkpoint(
    name: Name, attributes: tuple[int, ...] | None, flags: int, timeout: int
) -> ckpt.OpenCheckpoint:
    converted = None if attributes is None else CheckpointAttributes(*attributes)
    check_open_checkpoint(flags, converted)
    return ckpt.OpenCheckpoint(_valid_name(name), flags, converted, timeout=timeout)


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
        if creation & ~1:
            raise ClusterError(
                CsError.BAD_FLAGS,
                f"invalid creation flags {creation:#x}: expected 0 or SA_MSG_QUEUE_PERSISTENT",
            )
        converted = QueueAttributes(tuple(sizes), bool(creation), retention)
    check_open_queue(flags, converted)
    return msg.OpenQueue(_valid_name(name), flags, converted, timeout=timeout)


def _open_resource(name: Name, flags: int, timeout: int) -> lck.OpenResource:
    if flags & ~1:
        raise ClusterError(
            CsError.BAD_FLAGS, f"invalid flags {flags:#x}: expected 0 or SA_LCK_RESOURCE_CREATE"
        )
    return lck.OpenResource(_valid_name(name), bool(flags), timeout=timeout)


def _receive_callback(request: msg.OpenQueue) -> str:
    wants_callback = request.flags & msg.QueueFlag.RECEIVE_CALLBACK
    return "saMsgMessageReceivedCallback" if wants_callback else ""


def _received_outputs(received: msg.Received) -> tuple[Any, ...]:
    was_call = received.expects_reply or received.is_abandoned
    return received, received.sent, received.ident if was_call else 0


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
    "saCkptCheckpointRead": Function(
        read_request, tuple, takes_object=True, output_names="data index", has_error_index=True
    ),
    "saCkptCheckpointSynchronize": _object_function(ckpt.Synchronize, timeout=0),
    "saCkptCheckpointTrack": _object_function(lambda number: ckpt.TrackSections(number, True)),
    "saCkptCheckpointTrackStop": _object_function(lambda number: ckpt.TrackSections(number, False)),
    # -- EVT
    "saEvtChannelOpen": Function(
        _open_channel,
        callback="saEvtChannelOpenCallback",
        output_names="channel",
        timeout=2,
    ),
    "saEvtChannelUnlink": _unlink(Kind.CHANNEL),
    "saEvtEventRetentionTimeClear": _object_function(evt.ClearRetention),
    # -- MSG
    "saMsgQueueOpen": Function(
        _open_queue,
        callback="saMsgQueueOpenCallback",
        output_names="queue",
        timeout=3,
        require_callback=_receive_callback,
    ),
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
    "saMsgMessageGet": _object_function(
        msg.Get,
        outputs_of=_received_outputs,
        output_names="message sent sender",
        timeout=1,
    ),
    "saMsgMessageCancel": _object_function(msg.CancelGets),
    # -- LCK
    "saLckResourceOpen": Function(
        _open_resource,
        callback="saLckResourceOpenCallback",
        output_names="resource",
        timeout=2,
    ),
    "saLckLockPurge": _object_function(lck.Purge),
}
