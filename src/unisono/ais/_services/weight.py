"""Estimates of the processing cost of requests, used to bound the duration of a batch."""

from collections.abc import Callable
from contextlib import suppress
from typing import Final, cast

from unisono._base.errors import WireError
from unisono.ais._limits import (
    AIS_COMPARISON_BYTES,
    AIS_CROWD,
    AIS_FILLED_BYTES,
    AIS_FILLED_BYTES_MAX,
    AIS_SECTION_BYTES_MAX,
)
from unisono.ais._services.evt import Channels
from unisono.ais._services.lck import Resources
from unisono.ais._services.state import State
from unisono.ais._wire.ckpt import CreateSection, DeleteSection, Overwrite, Write
from unisono.ais._wire.evt import Publish, Subscribe
from unisono.ais._wire.lck import Lock
from unisono.ais._wire.messages import NUMBERS, Input, Operation, decode_message
from unisono.ais._wire.msg import InsertQueue, RemoveQueue, Send
from unisono.ais._wire.objects import Kind, SetPolicy
from unisono.ais._wire.series import decode_run


def weigh(state: State, operation: Operation) -> int:
    """Return an operation's cost, as the equivalent size of ordinary operations in bytes."""
    size, comparisons = len(operation.body), 0
    if operation.input == Input.REQUEST and (count := _COUNTS.get(operation.body[:2])):
        with suppress(WireError):  # the request will be rejected
            comparisons = count(state, operation.body)
    return size + AIS_COMPARISON_BYTES * comparisons if comparisons > AIS_CROWD else size


_WRITE: Final = NUMBERS[Write]
_HEARD: Final = {
    NUMBERS[Publish]: Kind.CHANNEL,
    **dict.fromkeys(
        (NUMBERS[kind] for kind in (CreateSection, DeleteSection, Overwrite, Write)),
        Kind.CHECKPOINT,
    ),
}
"""The object kind for each request prefix that can trigger notifications."""


def _count_listeners(state: State, request: bytes) -> int:
    return state.collections[_HEARD[request[:2]]].count_listeners(_read_handle(request))


def _count_write(state: State, request: bytes) -> int:
    return _count_listeners(state, request) + _count_filled(request) // AIS_FILLED_BYTES


def _count_filled(request: bytes) -> int:
    """Return the most zero padding that a write can add, assuming that its sections are empty."""
    begins: dict[bytes, int] = {}
    for name, offset, _ in decode_message(request).parts:
        begins[name] = max(begins.get(name, 0), min(offset, AIS_SECTION_BYTES_MAX))
    return sum(begins.values())


def _count_queues(state: State, request: bytes) -> int:
    if not (groups := state.collections[Kind.GROUP].names):
        return 0
    group = groups.get(decode_message(request).destination)
    return len(group.members) if group else 0


def _count_openings(state: State, request: bytes) -> int:
    about = decode_message(request)
    is_group = isinstance(about, InsertQueue | RemoveQueue)
    kind, name = (Kind.GROUP, about.group) if is_group else (about.kind, about.name)
    found = state.collections[kind].names.get(name)
    return len(found.openings) if found else 0


_COUNTS: Final[dict[bytes, Callable[[State, bytes], int]]] = {
    **dict.fromkeys(_HEARD, _count_listeners),
    _WRITE: _count_write,
    NUMBERS[Subscribe]: lambda state, body: cast(
        "Channels", state.collections[Kind.CHANNEL]
    ).count_retained(_read_handle(body)),
    NUMBERS[Send]: _count_queues,
    **dict.fromkeys(
        (NUMBERS[each] for each in (SetPolicy, InsertQueue, RemoveQueue)), _count_openings
    ),
    NUMBERS[Lock]: lambda state, body: cast(
        "Resources", state.collections[Kind.RESOURCE]
    ).count_others(_read_handle(body)),
}
"""For each request prefix, a function that estimates the number of comparisons."""


def is_costly(state: State, run: bytes) -> bool:
    """Return True if a run has so many listeners or so much padding that it should be split."""
    if _WRITE in run and _fills_much(run):
        return True
    crowded = {
        kind
        for kind in (Kind.CHANNEL, Kind.CHECKPOINT)
        if max(state.collections[kind].crowds.values(), default=0) > AIS_CROWD
    }
    return bool(crowded) and any(
        _HEARD[series.first[:2]] in crowded and _count_listeners(state, series.first) > AIS_CROWD
        for series in decode_run(run)
    )


def _fills_much(run: bytes) -> bool:
    filled = 0
    for series in decode_run(run):
        if series.first[:2] == _WRITE:
            with suppress(WireError):  # the request will be rejected
                filled += _count_filled(series.first)
    return filled > AIS_FILLED_BYTES_MAX


def _read_handle(request: bytes) -> int:
    """Return the handle, which is the first field of any request that uses one."""
    return int.from_bytes(request[2:10], "little")
