"""Checks of request arguments that do not depend on the state. Each raises `RequestError`.

The services apply them to every request. `unisono.ais.sa` also applies them before it sends an
asynchronous request, which must report invalid arguments immediately.
"""

from typing import Final

from unisono._base.errors import CsError
from unisono.ais.limits import (
    AIS_AREA_BYTES_MAX,
    AIS_MESSAGE_BYTES_MAX,
    AIS_NAME_BYTES_MAX,
    AIS_REQUEST_BYTES_MAX,
    AIS_SECTION_BYTES_MAX,
    AIS_SECTIONS_MAX,
)
from unisono.ais.services.context import RequestError
from unisono.ais.wire.ckpt import CheckpointAttributes, CheckpointFlag, CreationFlag
from unisono.ais.wire.msg import NO_REPLY, PRIORITIES, QueueAttributes, QueueFlag, Send

_UPDATE_MODES: Final = (
    CreationFlag.ALL_REPLICAS,
    CreationFlag.ACTIVE_REPLICA,
    CreationFlag.ACTIVE_REPLICA_WEAK,
)


def check_name(name: bytes) -> None:
    """Raise `RequestError` if `name` is not a valid object name."""
    if not 0 < len(name) <= AIS_NAME_BYTES_MAX or b"\0" in name:
        raise RequestError(
            CsError.INVALID_PARAM,
            f"invalid name of {len(name)} bytes: expected 1 to {AIS_NAME_BYTES_MAX} bytes "
            "without NUL",
        )


def check_timeout(timeout: int) -> None:
    """Raise TIMEOUT for a request that has been given no time."""
    if timeout <= 0:
        raise RequestError(CsError.TIMEOUT)


def check_duration(duration: int) -> None:
    """Raise INVALID_PARAM if a retention time is negative."""
    if duration < 0:
        raise RequestError(CsError.INVALID_PARAM, f"duration must not be negative, got {duration}")


def _check_create_flag(flag: int, attributes: object) -> None:
    if bool(flag) != (attributes is not None):
        raise RequestError(
            CsError.INVALID_PARAM,
            "attributes must be given if and only if the CREATE flag is set",
        )


def check_open_checkpoint(flags: int, attributes: CheckpointAttributes | None) -> None:
    """Check the flags and creation attributes with which a checkpoint is opened."""
    if not flags or flags & ~7:
        raise RequestError(
            CsError.BAD_FLAGS,
            f"invalid open flags {flags:#x}: expected a combination of READ, WRITE and CREATE",
        )
    _check_create_flag(flags & CheckpointFlag.CREATE, attributes)
    if attributes is not None:
        _check_checkpoint_attributes(attributes)


def _check_checkpoint_attributes(attributes: CheckpointAttributes) -> None:
    """Raise `RequestError` if the checkpoint attributes are invalid."""
    update, size, retention, sections, section_bytes, name_bytes = attributes
    if update & ~15 or update & 7 not in _UPDATE_MODES:
        raise RequestError(
            CsError.INVALID_PARAM,
            f"invalid update flags {update:#x}: expected exactly one update mode",
        )
    if min(size, retention, section_bytes, name_bytes) < 0 or sections < 1:
        raise RequestError(
            CsError.INVALID_PARAM,
            "sizes and retention must not be negative and sections_max must be positive, got "
            f"{attributes}",
        )
    if name_bytes > AIS_NAME_BYTES_MAX:
        raise RequestError(
            CsError.INVALID_PARAM,
            f"section name limit too large: {name_bytes} bytes (maximum {AIS_NAME_BYTES_MAX})",
        )
    if sections * (name_bytes + 4) > AIS_REQUEST_BYTES_MAX:
        raise RequestError(
            CsError.INVALID_PARAM,
            f"{sections} section names of {name_bytes} bytes do not fit in one response of "
            f"{AIS_REQUEST_BYTES_MAX} bytes",
        )
    if size > sections * section_bytes:
        raise RequestError(
            CsError.INVALID_PARAM,
            f"checkpoint size {size} exceeds {sections} sections of {section_bytes} bytes",
        )
    if section_bytes > AIS_SECTION_BYTES_MAX or sections > AIS_SECTIONS_MAX:
        limits = f"{AIS_SECTIONS_MAX} sections of {AIS_SECTION_BYTES_MAX} bytes"
        raise RequestError(
            CsError.INVALID_PARAM,
            f"checkpoint too large: {sections} sections of {section_bytes} bytes (maximum "
            f"{limits})",
        )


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
    _check_create_flag(flags & QueueFlag.CREATE, attributes)
    if attributes is not None:
        _check_queue_attributes(attributes)


def _check_queue_attributes(attributes: QueueAttributes) -> None:
    """Raise `RequestError` if the queue attributes are invalid."""
    sizes, _, retention = attributes
    if len(sizes) != PRIORITIES or min(*sizes, retention) < 0:
        raise RequestError(
            CsError.INVALID_PARAM,
            f"expected {PRIORITIES} non-negative area sizes and a non-negative retention, "
            f"got {len(sizes)} sizes and retention {retention}",
        )
    if max(sizes) > AIS_AREA_BYTES_MAX:
        raise RequestError(
            CsError.TOO_BIG,
            f"priority area too large: {max(sizes)} bytes (maximum {AIS_AREA_BYTES_MAX})",
        )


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
