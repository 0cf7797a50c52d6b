"""The standard functions that query limits or free memory.

Importing this module registers them in `functions.CALLS`.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from unisono._base.errors import ClusterError, CsError
from unisono.ais.limits import (
    AIS_AREA_BYTES_MAX,
    AIS_EVENT_BYTES_MAX,
    AIS_MESSAGE_BYTES_MAX,
    AIS_PATTERN_BYTES_MAX,
    AIS_PATTERNS_MAX,
    AIS_QUEUES_PER_GROUP_MAX,
    AIS_RETENTION_NS_MAX,
)
from unisono.ais.sa.events import Event
from unisono.ais.sa.functions import standard_function
from unisono.ais.sa.handles import find
from unisono.ais.sa.service import Service, find_object, find_service
from unisono.ais.wire.msg import PRIORITIES, GetQueueStatus
from unisono.ais.wire.objects import GetLimits, Quota

_MESSAGE_METADATA_BYTES: Final = 0
"""Only a message's data counts towards the capacity of its queue."""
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
"""Each limit's ID and its value or quota, by service and name."""


def _add_limits(name: str) -> None:
    values = dict(LIMITS[name].values())

    @standard_function(f"sa{name}LimitGet", "value")
    def get_limit(handle: int, limit: int) -> int:
        """Return a limit. For quotas, this is the total across all users."""
        service = find_service(handle, name)
        if limit not in values:
            raise ClusterError(
                CsError.INVALID_PARAM,
                f"limit ID must be between {min(values)} and {max(values)}, got {limit}",
            )
        value = values[limit]
        if isinstance(value, Quota):
            return int(service.ask(GetLimits()).limits[value].total)
        return value


for _name in LIMITS:
    _add_limits(_name)


@standard_function("saMsgMetadataSizeGet", "size")
def get_metadata_size(handle: int) -> int:
    """Return the queue capacity that each message uses in addition to its data."""
    find_service(handle, "Msg")
    return _MESSAGE_METADATA_BYTES


@standard_function("saMsgQueueCapacityThresholdsGet", "full free")
def get_thresholds(handle: int) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Return the queue's capacity thresholds for each priority."""
    queue = find_object(handle, "Msg")
    request = GetQueueStatus(queue.name, incarnation=queue.incarnation)
    areas = queue.service.ask(request).areas
    return tuple(each.full for each in areas), tuple(each.free for each in areas)


def _add_free(name: str, check: Callable[[int], Any]) -> None:
    @standard_function(name)
    def free(handle: int, _data: Any = None) -> None:
        """Only validate the handle; Python frees the memory."""
        check(handle)


def _find_service_or_object(handle: int) -> Service:
    try:
        return find_service(handle, "Ckpt")
    except ClusterError:
        return find_object(handle, "Ckpt").service


_add_free("saCkptSectionIdFree", _find_service_or_object)
_add_free("saCkptIOVectorElementDataFree", _find_service_or_object)
_add_free("saEvtEventPatternFree", partial(find, kind=Event))
_add_free("saMsgMessageDataFree", partial(find_service, name="Msg"))
_add_free("saMsgQueueGroupNotificationFree", partial(find_service, name="Msg"))
