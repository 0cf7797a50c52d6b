"""The callbacks that an application registers with `sa...Initialize`."""

from collections.abc import Callable, Mapping
from typing import Final

from unisono._base.errors import ClusterError, CsError, UsageError
from unisono._base.text import show_value
from unisono._os.callbacks import LOG, guard_observer

_ARGUMENT_COUNTS: Final = {
    "saCkptCheckpointOpenCallback": 3,
    "saCkptCheckpointSynchronizeCallback": 2,
    "saCkptTrackCallback": 2,
    "saClmClusterNodeGetCallback": 3,
    "saClmClusterTrackCallback": 3,
    "saEvtChannelOpenCallback": 3,
    "saEvtEventDeliverCallback": 3,
    "saLckLockGrantCallback": 3,
    "saLckLockWaiterCallback": 4,
    "saLckResourceOpenCallback": 3,
    "saLckResourceUnlockCallback": 2,
    "saMsgMessageDeliveredCallback": 2,
    "saMsgMessageReceivedCallback": 1,
    "saMsgQueueGroupTrackCallback": 4,
    "saMsgQueueOpenCallback": 3,
    "saTmrTimerExpiredCallback": 3,
}


def guard_callbacks(
    callbacks: Mapping[str, Callable[..., None] | None] | None,
) -> dict[str, Callable[..., None]]:
    """Return callbacks that log their failures, so that one cannot end the dispatching of all.

    Raises:
        ClusterError: With code INVALID_PARAM, if one is unknown or cannot be called.
    """
    try:
        if not isinstance(callbacks, Mapping | None):
            raise UsageError(f"callbacks must map names to functions, got {show_value(callbacks)}")
        return {
            name: _guard(name, each) for name, each in (callbacks or {}).items() if each is not None
        }
    except UsageError as error:
        LOG.error("Cannot initialize the AIS service: %s", error)  # the caller gets only a code
        raise ClusterError(CsError.INVALID_PARAM, str(error)) from error


def _guard(name: str, callback: Callable[..., None]) -> Callable[..., None]:
    if name not in _ARGUMENT_COUNTS:
        raise UsageError(
            f"unknown callback {show_value(name)}: expected one of {[*_ARGUMENT_COUNTS]}"
        )
    return guard_observer(name, callback, _ARGUMENT_COUNTS[name])
