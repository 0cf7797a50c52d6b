"""The standard's constants. Their values are the ones used on the wire."""

from typing import Final

from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono.ais.sa.calls import LIMITS
from unisono.ais.sa.locks import OPT_DEADLOCK_DETECTION, OPT_ORPHAN_LOCKS
from unisono.ais.sa.messages import DELIVERED_ACK
from unisono.ais.sa.service import DISPATCH_ALL, DISPATCH_BLOCKING, DISPATCH_ONE
from unisono.ais.sa.timers import ABSOLUTE, DURATION
from unisono.ais.wire.ckpt import CheckpointFlag, CreationFlag, SectionFilter
from unisono.ais.wire.clm import LOCAL_NODE, UNKNOWN_TIME, Change, Track
from unisono.ais.wire.evt import LOST, LOST_PATTERN, LOWEST_PRIORITY, ChannelFlag, FilterKind
from unisono.ais.wire.lck import LockFlag, LockMode, LockStatus
from unisono.ais.wire.msg import PRIORITIES, GroupChange, GroupPolicy, QueueFlag
from unisono.ais.wire.objects import END

_ERRORS: Final = {
    f"SA_AIS_ERR_{error.name}": error
    for error in CsError
    if CsError.OK < error <= CsError.NO_SECTIONS
}
CONSTANTS: Final[dict[str, int | bytes]] = {
    "SA_AIS_OK": CsError.OK,
    **_ERRORS,
    "SA_TIME_BEGIN": 0,
    "SA_TIME_END": END,
    "SA_TIME_MAX": END,
    "SA_TIME_UNKNOWN": UNKNOWN_TIME,
    "SA_TIME_ONE_MICROSECOND": SECOND // 1_000_000,
    "SA_TIME_ONE_MILLISECOND": SECOND // 1_000,
    "SA_TIME_ONE_SECOND": SECOND,
    "SA_TIME_ONE_MINUTE": 60 * SECOND,
    "SA_TIME_ONE_HOUR": 3_600 * SECOND,
    "SA_TIME_ONE_DAY": 86_400 * SECOND,
    "SA_DISPATCH_ONE": DISPATCH_ONE,
    "SA_DISPATCH_ALL": DISPATCH_ALL,
    "SA_DISPATCH_BLOCKING": DISPATCH_BLOCKING,
    "SA_TRACK_CURRENT": Track.CURRENT,
    "SA_TRACK_CHANGES": Track.CHANGES,
    "SA_TRACK_CHANGES_ONLY": Track.CHANGES_ONLY,
    "SA_CLM_LOCAL_NODE_ID": LOCAL_NODE,
    "SA_CLM_NODE_NO_CHANGE": Change.NO_CHANGE,
    "SA_CLM_NODE_JOINED": Change.JOINED,
    "SA_CLM_NODE_LEFT": Change.LEFT,
    "SA_CLM_NODE_RECONFIGURED": Change.RECONFIGURED,
    "SA_CKPT_WR_ALL_REPLICAS": CreationFlag.ALL_REPLICAS,
    "SA_CKPT_WR_ACTIVE_REPLICA": CreationFlag.ACTIVE_REPLICA,
    "SA_CKPT_WR_ACTIVE_REPLICA_WEAK": CreationFlag.ACTIVE_REPLICA_WEAK,
    "SA_CKPT_CHECKPOINT_COLLOCATED": CreationFlag.COLLOCATED,
    "SA_CKPT_CHECKPOINT_READ": CheckpointFlag.READ,
    "SA_CKPT_CHECKPOINT_WRITE": CheckpointFlag.WRITE,
    "SA_CKPT_CHECKPOINT_CREATE": CheckpointFlag.CREATE,
    "SA_CKPT_SECTIONS_FOREVER": SectionFilter.FOREVER,
    "SA_CKPT_SECTIONS_LEQ_EXPIRATION_TIME": SectionFilter.EXPIRING_UNTIL,
    "SA_CKPT_SECTIONS_GEQ_EXPIRATION_TIME": SectionFilter.EXPIRING_FROM,
    "SA_CKPT_SECTIONS_CORRUPTED": SectionFilter.CORRUPTED,
    "SA_CKPT_SECTIONS_ANY": SectionFilter.ANY,
    "SA_EVT_CHANNEL_PUBLISHER": ChannelFlag.PUBLISHER,
    "SA_EVT_CHANNEL_SUBSCRIBER": ChannelFlag.SUBSCRIBER,
    "SA_EVT_CHANNEL_CREATE": ChannelFlag.CREATE,
    "SA_EVT_PREFIX_FILTER": FilterKind.PREFIX,
    "SA_EVT_SUFFIX_FILTER": FilterKind.SUFFIX,
    "SA_EVT_EXACT_FILTER": FilterKind.EXACT,
    "SA_EVT_PASS_ALL_FILTER": FilterKind.PASS_ALL,
    "SA_EVT_HIGHEST_PRIORITY": 0,
    "SA_EVT_LOWEST_PRIORITY": LOWEST_PRIORITY,
    "SA_EVT_EVENTID_NONE": 0,
    "SA_EVT_EVENTID_LOST": LOST,
    "SA_EVT_LOST_EVENT": LOST_PATTERN,
    "SA_MSG_QUEUE_PERSISTENT": 1,
    "SA_MSG_QUEUE_CREATE": QueueFlag.CREATE,
    "SA_MSG_QUEUE_RECEIVE_CALLBACK": QueueFlag.RECEIVE_CALLBACK,
    "SA_MSG_QUEUE_EMPTY": QueueFlag.EMPTY,
    "SA_MSG_MESSAGE_DELIVERED_ACK": DELIVERED_ACK,
    "SA_MSG_MESSAGE_HIGHEST_PRIORITY": 0,
    "SA_MSG_MESSAGE_LOWEST_PRIORITY": PRIORITIES - 1,
    **{f"SA_MSG_QUEUE_GROUP_{policy.name}": policy for policy in GroupPolicy},
    **{f"SA_MSG_QUEUE_GROUP_{change.name}": change for change in GroupChange},
    "SA_LCK_RESOURCE_CREATE": 1,
    "SA_LCK_PR_LOCK_MODE": LockMode.SHARED,
    "SA_LCK_EX_LOCK_MODE": LockMode.EXCLUSIVE,
    "SA_LCK_LOCK_NO_QUEUE": LockFlag.NO_QUEUE,
    "SA_LCK_LOCK_ORPHAN": LockFlag.ORPHAN,
    "SA_LCK_OPT_ORPHAN_LOCKS": OPT_ORPHAN_LOCKS,
    "SA_LCK_OPT_DEADLOCK_DETECTION": OPT_DEADLOCK_DETECTION,
    "SA_LCK_LOCK_GRANTED": LockStatus.GRANTED,
    "SA_LCK_LOCK_DEADLOCK": LockStatus.DEADLOCK,
    "SA_LCK_LOCK_NOT_QUEUED": LockStatus.NOT_QUEUED,
    "SA_LCK_LOCK_ORPHANED": LockStatus.ORPHANED,
    "SA_LCK_LOCK_NO_MORE": LockStatus.NO_MORE,
    "SA_LCK_LOCK_DUPLICATE_EX": LockStatus.DUPLICATE_EXCLUSIVE,
    **{
        f"SA_{service.upper()}_{name}_ID": number
        for service, limits in LIMITS.items()
        for name, (number, _) in limits.items()
    },
    "SA_TIME_ABSOLUTE": ABSOLUTE,
    "SA_TIME_DURATION": DURATION,
}
