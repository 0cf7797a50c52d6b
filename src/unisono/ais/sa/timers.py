"""TMR, the timer service of the standard: within the program, without a daemon.

Interface:   `CALLS`, by name; callbacks are called by `saTmrDispatch`, as with the other services.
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
from unisono._linux.wall_clock import wall_time
from unisono.ais._services.tmr import Clocks, Expired, Timers, Timing
from unisono.ais.sa.service import DISPATCH_ALL, DISPATCH_BLOCKING, DISPATCH_ONE

VERSION: Final = ("A", 1, 1)
ABSOLUTE, DURATION = 1, 2
CLOCK_TICK: Final = 1_000
LOOK_SECONDS: Final = 1.0
"""How often to look at the wall clock, while a timer follows it: somebody may set it."""
CALLS: Final[dict[str, Callable[..., Any]]] = {}
_numbers: Final = count(1)
_services: Final[dict[int, "TimerService"]] = {}


class TimerService:
    """What one `saTmrInitialize` has made."""

    def __init__(self, callback: Callable[[int, Any, int], None] | None) -> None:
        self.callback = callback
        self.timers = Timers()
        self.expired: deque[Expired] = deque()
        self.turn = threading.Condition()
        self.is_open = True
        self.wake = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        """Readable when a timer has expired."""
        self._alarm: threading.Timer | None = None

    def plan(self) -> None:
        """Take what has expired, and look again when the next one does."""
        with self.turn:
            if self._alarm is not None:
                self._alarm.cancel()
                self._alarm = None
            if not self.is_open:
                return
            now = clocks()
            self.expired.extend(self.timers.expire(now))
            with suppress(BlockingIOError):
                os.eventfd_read(self.wake)
            if self.expired:
                os.eventfd_write(self.wake, 1)
                self.turn.notify_all()
            if (deadline := self.timers.deadline(now)) is not None:
                longest = LOOK_SECONDS if self.timers.follow_wall_clock else threading.TIMEOUT_MAX
                seconds = min((deadline - now.monotonic) / SECOND, longest)
                self._alarm = threading.Timer(seconds, self.plan)
                self._alarm.daemon = True
                self._alarm.start()

    def dispatch(self, flag: int) -> None:
        """Call callbacks."""
        if flag not in (DISPATCH_ONE, DISPATCH_ALL, DISPATCH_BLOCKING):
            raise ClusterError(CsError.INVALID_PARAM)
        while True:
            self.plan()
            with self.turn:
                if flag == DISPATCH_BLOCKING:
                    self.turn.wait_for(lambda: self.expired or not self.is_open)
                found = self.expired.popleft() if self.expired and self.is_open else None
            if found is None:
                return
            if self.callback is not None:
                self.callback(found.timer, found.data, found.times)
            if flag == DISPATCH_ONE:
                self.plan()
                return

    def close(self) -> None:
        """No timer expires any more."""
        with self.turn:
            self.is_open = False
            self.turn.notify_all()
        self.plan()
        os.close(self.wake)


def clocks() -> Clocks:
    """Both clocks now."""
    return Clocks(time.monotonic_ns(), wall_time())


def _function(name: str, gives: str = "") -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Make a function of the standard of one that gets the service, and raises."""
    outs = len(gives.split())

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(function)
        def coded(handle: int, *arguments: Any) -> Any:
            service = _services.get(handle)
            if service is None:
                return (CsError.BAD_HANDLE, *[None] * outs) if outs else CsError.BAD_HANDLE
            try:
                result = function(service, *arguments)
            except ClusterError as reason:
                return (reason.code, *[None] * outs) if outs else reason.code
            if not outs:
                return CsError.OK
            return (CsError.OK, *(result if outs > 1 else (result,)))

        coded.gives = gives  # type: ignore[attr-defined]  # for `usage`
        CALLS[name] = coded
        return coded

    return decorate


def _initialize(
    callbacks: Mapping[str, Callable[..., None]] | None = None, version: Sequence[Any] = VERSION
) -> Any:
    """The service's handle, and the version that is supported."""
    if version[0] != VERSION[0] or version[1] > VERSION[1]:
        return CsError.VERSION, None, VERSION
    handle = next(_numbers)
    _services[handle] = TimerService((callbacks or {}).get("saTmrTimerExpiredCallback"))
    return CsError.OK, handle, VERSION


CALLS["saTmrInitialize"] = _initialize
_function("saTmrSelectionObjectGet", "descriptor")(lambda service: service.wake)
_function("saTmrDispatch")(TimerService.dispatch)
_function("saTmrTimeGet", "time")(lambda _service: wall_time())
_function("saTmrClockTickGet", "nanoseconds")(lambda _service: CLOCK_TICK)


@_function("saTmrFinalize")
def finalize(service: TimerService) -> None:
    """All its timers end."""
    for handle in [each for each, found in _services.items() if found is service]:
        del _services[handle]
    service.close()


def _timing(attributes: tuple[int, int, int]) -> Timing:
    kind, first, period = attributes
    if kind not in (ABSOLUTE, DURATION):
        raise ClusterError(CsError.INVALID_PARAM)
    return Timing(first, period, kind == ABSOLUTE)


@_function("saTmrTimerStart", "timer time")
def start(service: TimerService, attributes: tuple[int, int, int], data: Any) -> tuple[int, int]:
    """`attributes`: type, first expiration, period. The timer, and the time of the call."""
    if service.callback is None:
        raise ClusterError(CsError.INIT)
    now = clocks()
    with service.turn:
        timer = service.timers.start(_timing(attributes), data, now)
    service.plan()
    return timer, now.wall


@_function("saTmrTimerReschedule", "time")
def reschedule(service: TimerService, timer: int, attributes: tuple[int, int, int]) -> int:
    """The time of the call."""
    now = clocks()
    with service.turn:
        service.timers.reschedule(timer, _timing(attributes), now)
    service.plan()
    return now.wall


@_function("saTmrTimerCancel", "data")
def cancel(service: TimerService, timer: int) -> Any:
    """The data that the program gave it."""
    with service.turn:
        data = service.timers.cancel(timer)
    service.plan()
    return data


@_function("saTmrPeriodicTimerSkip")
def skip(service: TimerService, timer: int) -> None:
    """Leave out the next expiration."""
    with service.turn:
        service.timers.skip(timer)


@_function("saTmrTimerRemainingTimeGet", "duration")
def remaining(service: TimerService, timer: int) -> int:
    """Until the next expiration."""
    with service.turn:
        return service.timers.remaining(timer, clocks())


@_function("saTmrTimerAttributesGet", "attributes")
def attributes_of(service: TimerService, timer: int) -> tuple[int, int, int]:
    """Type, first expiration, period."""
    with service.turn:
        first, period, is_absolute = service.timers.timing(timer)
    return ABSOLUTE if is_absolute else DURATION, first, period
