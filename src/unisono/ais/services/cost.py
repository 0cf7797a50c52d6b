"""Estimates of the processing cost of requests, used to bound the duration of a batch."""

from collections.abc import Callable
from contextlib import suppress
from typing import Final, cast

from unisono._base.errors import WireError
from unisono.ais.limits import (
    AIS_COMPARISON_BYTES,
    AIS_FANOUT_THRESHOLD,
    AIS_PADDING_BYTES_MAX,
    AIS_PADDING_BYTES_PER_COMPARISON,
    AIS_SECTION_BYTES_MAX,
)
from unisono.ais.services.evt import Channels
from unisono.ais.services.lck import Resources
from unisono.ais.services.state import State
from unisono.ais.wire.ckpt import CreateSection, DeleteSection, Overwrite, Write
from unisono.ais.wire.evt import Publish, Subscribe
from unisono.ais.wire.lck import Lock
from unisono.ais.wire.messages import NUMBERS, Operation, OperationType, decode_message
from unisono.ais.wire.msg import InsertQueue, RemoveQueue, Send
from unisono.ais.wire.objects import Kind, SetPolicy
from unisono.ais.wire.series import decode_run


def weigh(state: State, operation: Operation) -> int:
    """Return an operation's cost, as the equivalent size of ordinary operations in bytes."""
    size, comparisons = len(operation.body), 0
    if operation.input == OperationType.REQUEST and (count := _ESTIMATORS.get(operation.body[:2])):
        with suppress(WireError):  # the request will be rejected
            comparisons = count(state, operation.body)
    return size + AIS_COMPARISON_BYTES * comparisons if comparisons > AIS_FANOUT_THRESHOLD else size


_WRITE: Final = NUMBERS[Write]
_NOTIFYING_REQUESTS: Final = {
    NUMBERS[Publish]: Kind.CHANNEL,
    **dict.fromkeys(
        (NUMBERS[kind] for kind in (CreateSection, DeleteSection, Overwrite, Write)),
        Kind.CHECKPOINT,
    ),
}
"""The object kind for each request prefix that can trigger notifications."""


def _count_listeners(state: State, request: bytes) -> int:
    return state.collections[_NOTIFYING_REQUESTS[request[:2]]].count_listeners(
        _read_handle(request)
    )


def _count_write(state: State, request: bytes) -> int:
    return (
        _count_listeners(state, request)
        + _count_padding(request) // AIS_PADDING_BYTES_PER_COMPARISON
    )


def _count_padding(request: bytes) -> int:
    """Return the most zero padding that a write can add, assuming that its sections are empty."""
    offsets: dict[bytes, int] = {}
    for name, offset, _ in decode_message(request).parts:
        offsets[name] = max(offsets.get(name, 0), min(offset, AIS_SECTION_BYTES_MAX))
    return sum(offsets.values())


def _count_queues(state: State, request: bytes) -> int:
    if not (groups := state.collections[Kind.GROUP].names):
        return 0
    group = groups.get(decode_message(request).destination)
    return len(group.members) if group else 0


def _count_handles(state: State, request: bytes) -> int:
    decoded = decode_message(request)
    is_group = isinstance(decoded, InsertQueue | RemoveQueue)
    kind, name = (Kind.GROUP, decoded.group) if is_group else (decoded.kind, decoded.name)
    obj = state.collections[kind].names.get(name)
    return len(obj.handles) if obj else 0


_ESTIMATORS: Final[dict[bytes, Callable[[State, bytes], int]]] = {
    **dict.fromkeys(_NOTIFYING_REQUESTS, _count_listeners),
    _WRITE: _count_write,
    NUMBERS[Subscribe]: lambda state, body: cast(
        "Channels", state.collections[Kind.CHANNEL]
    ).count_retained(_read_handle(body)),
    NUMBERS[Send]: _count_queues,
    **dict.fromkeys(
        (NUMBERS[item] for item in (SetPolicy, InsertQueue, RemoveQueue)), _count_handles
    ),
    NUMBERS[Lock]: lambda state, body: cast(
        "Resources", state.collections[Kind.RESOURCE]
    ).count_contenders(_read_handle(body)),
}
"""For each request prefix, a function that estimates the number of comparisons."""


def is_costly(state: State, run: bytes) -> bool:
    """Return True if a run has so many listeners or so much padding that it should be split."""
    if _WRITE in run and _has_excess_padding(run):
        return True
    high_fanout = {
        kind
        for kind in (Kind.CHANNEL, Kind.CHECKPOINT)
        if max(state.collections[kind].listener_counts.values(), default=0) > AIS_FANOUT_THRESHOLD
    }
    return bool(high_fanout) and any(
        _NOTIFYING_REQUESTS[series.first[:2]] in high_fanout
        and _count_listeners(state, series.first) > AIS_FANOUT_THRESHOLD
        for series in decode_run(run)
    )


def _has_excess_padding(run: bytes) -> bool:
    padding = 0
    for series in decode_run(run):
        if series.first[:2] == _WRITE:
            with suppress(WireError):  # the request will be rejected
                padding += _count_padding(series.first)
    return padding > AIS_PADDING_BYTES_MAX


def _read_handle(request: bytes) -> int:
    """Return the handle, which is the first field of any request that uses one."""
    return int.from_bytes(request[2:10], "little")
