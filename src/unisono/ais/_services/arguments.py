"""Checks of request arguments that do not depend on the state. Each raises `RequestError`.

The services apply them to every request. `unisono.ais.sa` also applies them before it sends an
asynchronous request, which must report invalid arguments immediately.
"""

from unisono._base.errors import CsError
from unisono.ais._limits import AIS_MESSAGE_BYTES_MAX, AIS_NAME_BYTES_MAX
from unisono.ais._services import checkpoint, message_queue
from unisono.ais._services.context import RequestError
from unisono.ais._wire.ckpt import CheckpointAttributes, CheckpointFlag
from unisono.ais._wire.msg import NO_REPLY, PRIORITIES, QueueAttributes, QueueFlag, Send


def check_open_checkpoint(flags: int, attributes: CheckpointAttributes | None) -> None:
    """Check the flags and creation attributes with which a checkpoint is opened."""
    if not flags or flags & ~7:
        raise RequestError(
            CsError.BAD_FLAGS,
            f"invalid open flags {flags:#x}: expected a combination of READ, WRITE and CREATE",
        )
    if bool(flags & CheckpointFlag.CREATE) != (attributes is not None):
        raise RequestError(
            CsError.INVALID_PARAM,
            "attributes must be given if and only if the CREATE flag is set",
        )
    if attributes is not None:
        checkpoint.check_attributes(attributes)


def check_open_channel(flags: int) -> None:
    """Check the flags with which an event channel is opened."""
    if not flags or flags & ~7:
        raise RequestError(
            CsError.BAD_FLAGS,
            f"invalid open flags {flags:#x}: expected a combination of PUBLISHER, "
            "SUBSCRIBER and CREATE",
        )


def check_open_queue(flags: int, attributes: QueueAttributes | None) -> None:
    """Check the flags and creation attributes with which a queue is opened."""
    if flags & ~7:
        raise RequestError(
            CsError.BAD_FLAGS,
            f"invalid open flags {flags:#x}: expected a combination of CREATE, "
            "RECEIVE_CALLBACK and EMPTY",
        )
    if bool(flags & QueueFlag.CREATE) != (attributes is not None):
        raise RequestError(
            CsError.INVALID_PARAM,
            "attributes must be given if and only if the CREATE flag is set",
        )
    if attributes is not None:
        message_queue.check_attributes(attributes)


def check_send(request: Send) -> None:
    """Check the priority and sizes of a message."""
    if not 0 <= request.priority < PRIORITIES:
        raise RequestError(
            CsError.INVALID_PARAM,
            f"invalid priority {request.priority}: expected 0 to {PRIORITIES - 1}",
        )
    if max(len(request.data), request.reply_bytes_max) > AIS_MESSAGE_BYTES_MAX:
        raise RequestError(
            CsError.TOO_BIG,
            f"message ({len(request.data)} bytes) or reply limit "
            f"({request.reply_bytes_max} bytes) exceeds the maximum of "
            f"{AIS_MESSAGE_BYTES_MAX} bytes",
        )
    if len(request.claim) > AIS_NAME_BYTES_MAX or request.reply_bytes_max < NO_REPLY:
        raise RequestError(
            CsError.INVALID_PARAM,
            f"invalid sender name of {len(request.claim)} bytes (maximum "
            f"{AIS_NAME_BYTES_MAX}) or reply limit {request.reply_bytes_max}",
        )


def check_lock_flags(flags: int) -> None:
    """Check the flags of a lock request."""
    if flags & ~3:
        raise RequestError(
            CsError.BAD_FLAGS,
            f"invalid lock flags {flags:#x}: expected a combination of NO_QUEUE and ORPHAN",
        )
