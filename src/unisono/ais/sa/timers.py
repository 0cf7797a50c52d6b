"""The standard's timer service (TMR), which runs within the process and needs no daemon.

As with the other services, callbacks run only in `saTmrDispatch`.
"""

import os
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import wraps
from itertools import count
from typing import Any, Final

from unisono._base.errors import ClusterError, CsError
from unisono._base.ids import SECOND
from unisono._os import forks
from unisono._os.wall_clock import wall_time
from unisono.ais.sa.callbacks import guard_callbacks
from unisono.ais.sa.functions import CALLS, standard_function
from unisono.ais.sa.service import (
    DISPATCH_ALL,
    DISPATCH_BLOCKING,
    DISPATCH_ONE,
    LATEST,
    is_supported,
)
from unisono.ais.services.tmr import Clocks, Expired, Timers, Timing

VERSION: Final = LATEST["Tmr"]
ABSOLUTE, DURATION = 1, 2
CLOCK_TICK: Final = 1_000
WALL_CLOCK_POLL_SECONDS: Final = 1.0
"""How often to check for wall clock changes while an absolute timer is running."""
_handle_numbers: Final = count(1)
_services: Final[dict[int, "TimerService"]] = {}


class TimerService:
    """The timers and callback behind one `saTmrInitialize` handle."""

    def __init__(self, callback: Callable[[int, Any, int], None] | None) -> None:
        self.callback = callback
        self.timers = Timers()
        self.expired: deque[Expired] = deque()
        self.condition = threading.Condition()
        self.is_open = True
        self.wakeup_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        """An eventfd that is readable while expirations are pending."""
        self._alarm: threading.Timer | None = None
        forks.watch(self)

    def disown(self) -> None:
        """Invalidate the handles in a forked child, which would drain the parent's descriptor."""
        _services.clear()
        self.condition, self._alarm = threading.Condition(), None
        if self.is_open:
            self.is_open = False
            os.close(self.wakeup_fd)

    def poll_timers(self) -> None:
        """Collect expired timers and set an alarm for the next deadline."""
        forks.check()
        with self.condition:
            if self._alarm is not None:
                self._alarm.cancel()
                self._alarm = None
            if not self.is_open:
                return
            now = clocks()
            self.expired.extend(self.timers.expire(now))
            with suppress(BlockingIOError):
                os.eventfd_read(self.wakeup_fd)
            if self.expired:
                os.eventfd_write(self.wakeup_fd, 1)
                self.condition.notify_all()
            if (deadline := self.timers.deadline(now)) is not None:
                max_wait = (
                    WALL_CLOCK_POLL_SECONDS
                    if self.timers.follow_wall_clock
                    else threading.TIMEOUT_MAX
                )
                seconds = min((deadline - now.monotonic) / SECOND, max_wait)
                self._alarm = threading.Timer(seconds, self.poll_timers)
                self._alarm.daemon = True
                self._alarm.start()

    def dispatch(self, flag: int) -> None:
        """Run the callback for pending expirations, as selected by `flag`."""
        if flag not in (DISPATCH_ONE, DISPATCH_ALL, DISPATCH_BLOCKING):
            raise ClusterError(CsError.INVALID_PARAM)
        while True:
            self.poll_timers()
            with self.condition:
                if flag == DISPATCH_BLOCKING:
                    self.condition.wait_for(lambda: self.expired or not self.is_open)
                item = self.expired.popleft() if self.expired and self.is_open else None
            if item is None:
                return
            if self.callback is not None:
                self.callback(item.timer, item.data, item.times)
            if flag == DISPATCH_ONE:
                self.poll_timers()
                return

    def close(self) -> None:
        """Stop all timers and make any blocked `dispatch` return."""
        with self.condition:
            self.is_open = False
            self.condition.notify_all()
        self.poll_timers()
        os.close(self.wakeup_fd)


def clocks() -> Clocks:
    """Return the current monotonic and wall clock times."""
    return Clocks(time.monotonic_ns(), wall_time())


def _function(
    name: str, output_names: str = ""
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Register a function under `name`, resolving its handle and returning errors as codes."""

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        @standard_function(name, output_names, errors=(ClusterError,))
        @wraps(function)
        def wrapper(handle: int, *arguments: Any) -> Any:
            forks.check()
            if (service := _services.get(handle)) is None:
                raise ClusterError(CsError.BAD_HANDLE)
            return function(service, *arguments)

        return wrapper

    return decorate


def _initialize(
    callbacks: Mapping[str, Callable[..., None]] | None = None, version: Sequence[Any] = VERSION
) -> Any:
    """Create a timer service and return the error code, its handle and the supported version."""
    if not is_supported("Tmr", version):
        return CsError.VERSION, None, VERSION
    try:
        callback = guard_callbacks(callbacks).get("saTmrTimerExpiredCallback")
    except ClusterError as error:
        return error.code, None, VERSION
    handle = next(_handle_numbers)
    _services[handle] = TimerService(callback)
    return CsError.OK, handle, VERSION


CALLS["saTmrInitialize"] = _initialize
_function("saTmrSelectionObjectGet", "descriptor")(lambda service: service.wakeup_fd)
_function("saTmrDispatch")(TimerService.dispatch)
_function("saTmrTimeGet", "time")(lambda _service: wall_time())
_function("saTmrClockTickGet", "nanoseconds")(lambda _service: CLOCK_TICK)


@_function("saTmrFinalize")
def finalize(service: TimerService) -> None:
    """Close the service and invalidate its handle."""
    for handle in [key for key, item in _services.items() if item is service]:
        del _services[handle]
    service.close()


def _timing(attributes: tuple[int, int, int]) -> Timing:
    time_type, first, period = attributes
    if time_type not in (ABSOLUTE, DURATION):
        raise ClusterError(CsError.INVALID_PARAM)
    return Timing(first, period, time_type == ABSOLUTE)


@_function("saTmrTimerStart", "timer time")
def start(service: TimerService, attributes: tuple[int, int, int], data: Any) -> tuple[int, int]:
    """Start a timer, and return its ID and the current time.

    `attributes` holds the time type, the first expiration and the period.
    """
    if service.callback is None:
        raise ClusterError(CsError.INIT)
    now = clocks()
    with service.condition:
        timer = service.timers.start(_timing(attributes), data, now)
    service.poll_timers()
    return timer, now.wall


@_function("saTmrTimerReschedule", "time")
def reschedule(service: TimerService, timer: int, attributes: tuple[int, int, int]) -> int:
    """Change a timer's attributes and return the current time."""
    now = clocks()
    with service.condition:
        service.timers.reschedule(timer, _timing(attributes), now)
    service.poll_timers()
    return now.wall


@_function("saTmrTimerCancel", "data")
def cancel(service: TimerService, timer: int) -> Any:
    """Cancel a timer and return the data that it was started with."""
    with service.condition:
        data = service.timers.cancel(timer)
    service.poll_timers()
    return data


@_function("saTmrPeriodicTimerSkip")
def skip(service: TimerService, timer: int) -> None:
    """Skip the next expiration of a periodic timer."""
    with service.condition:
        service.timers.skip(timer)


@_function("saTmrTimerRemainingTimeGet", "duration")
def remaining(service: TimerService, timer: int) -> int:
    """Return the time until the next expiration, in nanoseconds."""
    with service.condition:
        return service.timers.remaining(timer, clocks())


@_function("saTmrTimerAttributesGet", "attributes")
def attributes_of(service: TimerService, timer: int) -> tuple[int, int, int]:
    """Return a timer's time type, first expiration and period."""
    with service.condition:
        first, period, is_absolute = service.timers.timing(timer)
    return ABSOLUTE if is_absolute else DURATION, first, period
