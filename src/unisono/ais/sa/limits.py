"""Functions of the standard about limits, and those that free what the service has allocated.

Interface:   `LIMITS` has the numbers of limits; the functions are added to `calls.CALLS`.
"""

from collections.abc import Callable
from typing import Any, Final

from unisono._base.errors import ClusterError, CsError
from unisono.ais._limits import (
    AIS_AREA_BYTES_MAX,
    AIS_EVENT_BYTES_MAX,
    AIS_MESSAGE_BYTES_MAX,
    AIS_PATTERN_BYTES_MAX,
    AIS_PATTERNS_MAX,
    AIS_QUEUES_PER_GROUP_MAX,
    AIS_RETENTION_NS_MAX,
)
from unisono.ais._wire.msg import PRIORITIES, GetQueueStatus
from unisono.ais._wire.objects import GetLimits, Quota
from unisono.ais.sa.calls import find_event, function
from unisono.ais.sa.service import Service, find_opening, find_service

_MESSAGE_METADATA_BYTES: Final = 0
"""A message takes nothing of its queue but its data."""
LIMITS: Final[dict[str, dict[str, tuple[int, int | Quota]]]] = {
    "Evt": {
        "MAX_NUM_CHANNELS": (1, Quota.OBJECTS),
        "MAX_EVT_SIZE": (2, AIS_EVENT_BYTES_MAX),
        "MAX_PATTERN_SIZE": (3, AIS_PATTERN_BYTES_MAX),
        "MAX_NUM_PATTERNS": (4, AIS_PATTERNS_MAX),
        "MAX_RETENTION_DURATION": (5, AIS_RETENTION_NS_MAX),
    },
    "Msg": {
        "MAX_PRIORITY_AREA_SIZE": (1, AIS_AREA_BYTES_MAX),
        "MAX_QUEUE_SIZE": (2, PRIORITIES * AIS_AREA_BYTES_MAX),
        "MAX_NUM_QUEUES": (3, Quota.OBJECTS),
        "MAX_NUM_QUEUE_GROUPS": (4, Quota.OBJECTS),
        "MAX_NUM_QUEUES_PER_GROUP": (5, AIS_QUEUES_PER_GROUP_MAX),
        "MAX_MESSAGE_SIZE": (6, AIS_MESSAGE_BYTES_MAX),
        "MAX_REPLY_SIZE": (7, AIS_MESSAGE_BYTES_MAX),
    },
    "Lck": {"MAX_NUM_LOCKS": (1, Quota.LOCKS)},
}
"""By service and name: the number of the limit, and its value or whose quota it is."""


def _add_limits(name: str) -> None:
    values = dict(LIMITS[name].values())

    @function(f"sa{name}LimitGet", "value")
    def get_limit(handle: int, limit: int) -> int:
        """Of all users together, where there are several."""
        service = find_service(handle)
        if limit not in values:
            raise ClusterError(CsError.INVALID_PARAM, f"limits are {min(values)} to {max(values)}")
        value = values[limit]
        if isinstance(value, Quota):
            return int(service.ask(GetLimits()).limits[value].total)
        return value


for _name in LIMITS:
    _add_limits(_name)


@function("saMsgMetadataSizeGet", "size")
def get_metadata_size(handle: int) -> int:
    """What a message takes of a queue besides its data."""
    find_service(handle)
    return _MESSAGE_METADATA_BYTES


@function("saMsgQueueCapacityThresholdsGet", "full free")
def get_thresholds(handle: int) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """As they were set, for each priority."""
    queue = find_opening(handle)
    areas = queue.service.ask(GetQueueStatus(queue.queue)).areas
    return tuple(each.full for each in areas), tuple(each.free for each in areas)


def _add_free(name: str, find: Callable[[int], Any]) -> None:
    @function(name)
    def free(handle: int, _data: Any = None) -> None:
        """Python frees it; here it is for programs that are ported."""
        find(handle)


def _find_either(handle: int) -> Service:
    try:
        return find_service(handle)
    except ClusterError:
        return find_opening(handle).service


_add_free("saCkptSectionIdFree", _find_either)
_add_free("saCkptIOVectorElementDataFree", _find_either)
_add_free("saEvtEventPatternFree", find_event)
_add_free("saMsgMessageDataFree", find_service)
_add_free("saMsgQueueGroupNotificationFree", find_service)
