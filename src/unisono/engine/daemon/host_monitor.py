"""A sans-I/O state machine that monitors host resources and decides when to feed the watchdog.

The watchdog is armed only once the node first becomes a member, so a node that cannot start does
not enter a reboot loop. Only the configuration file controls its behaviour. See Corosync's
exec/mon.c and exec/wd.c.
"""

from enum import Enum
from typing import Final, TypeAlias

from unisono._base.config.directive import I32, STRING, U64
from unisono._base.config.value_type import ValueType
from unisono._base.event import event
from unisono._base.ids import SECOND, Nanos, earliest
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.settings import WatchdogSettings
from unisono.engine.services.cmap_keys import Keys

RESOURCES: Final = "resources.system."
"""Prefix of the monitor's CMAP keys."""
FEEDS_PER_TIMEOUT: Final = 2


class ResourceState(Enum):
    """The state of a monitored resource."""

    STOPPED = "stopped"
    """No limit is configured, so the resource is not measured."""
    RUNNING = "running"
    FAILED = "failed"
    """The resource exceeds its limit."""


@event
class Joined:
    """Notification that this node has joined a ring and its services have synchronised."""


@event
class Armed:
    """Notification that the watchdog is armed. Its timeout may differ from the requested one."""

    timeout_seconds: int


@event
class Measured:
    """The result of measuring a resource."""

    resource: str
    value: float


@event
class Arm:
    """An effect that arms the watchdog. On success, the driver submits `Armed`."""

    timeout_seconds: int


@event
class Feed:
    """An effect that feeds the watchdog."""


@event
class Measure:
    """An effect that measures a resource. On success, the driver submits `Measured`."""

    resource: str


Request: TypeAlias = Joined | Armed | Measured
Effect: TypeAlias = Arm | Feed | Measure | Log


class _Resource:
    __slots__ = ("due", "limit", "kind", "period_ns", "triggers_reset", "state", "updated", "value")

    def __init__(self, kind: ValueType, limit: float, period_ns: int, recovery: str) -> None:
        self.kind = kind
        self.limit = limit
        self.period_ns = period_ns
        self.triggers_reset = recovery != "none"
        self.state = ResourceState.RUNNING if limit else ResourceState.STOPPED
        self.value: float = 0
        self.updated = Nanos(0)
        self.due = Nanos(0) if limit else None


class HostMonitor:
    """The resource and watchdog state machine of one node."""

    def __init__(self, settings: WatchdogSettings) -> None:
        self._settings = settings
        self._feed_ns = 0
        self._feed_at: Nanos | None = None
        self._is_member = False
        self._effects: list[Effect] = []
        self._resources = {
            "load_15min": _Resource(
                ValueType.DOUBLE,
                settings.load_max,
                settings.load_period_ns,
                settings.load_recovery,
            ),
            "memory_used": _Resource(
                I32,
                settings.memory_max_percent,
                settings.memory_period_ns,
                settings.memory_recovery,
            ),
        }

    def submit(self, request: Request, now: Nanos) -> None:
        """Process a notification from the driver."""
        match request:
            case Joined():
                if self._settings.device and not self._is_member:
                    self._effects.append(Arm(self._settings.timeout_ns // SECOND))
                self._is_member = True
            case Armed():
                self._feed_ns = request.timeout_seconds * SECOND // FEEDS_PER_TIMEOUT
                self._feed_at = Nanos(now + self._feed_ns)
            case Measured():
                self._update_state(request, self._resources[request.resource], now)

    def expire(self, now: Nanos) -> None:
        """Request the measurements that are due, and feed the watchdog if the node is healthy."""
        for name, resource in self._resources.items():
            if resource.due is not None and resource.due <= now:
                resource.due = Nanos(now + resource.period_ns)
                self._effects.append(Measure(name))
        if self._feed_at is not None and self._feed_at <= now:
            self._feed_at = Nanos(now + self._feed_ns)
            if self.is_healthy:
                self._effects.append(Feed())

    def deadline(self) -> Nanos | None:
        """Return the time at which `expire` must next be called, or None."""
        return earliest(self._feed_at, *(resource.due for resource in self._resources.values()))

    def drain(self) -> list[Effect]:
        """Remove and return the pending effects, in order."""
        effects, self._effects = self._effects, []
        return effects

    @property
    def is_healthy(self) -> bool:
        """Whether no failed resource calls for a reset of this node."""
        return not any(
            resource.triggers_reset and resource.state is ResourceState.FAILED
            for resource in self._resources.values()
        )

    def cmap_keys(self) -> Keys:
        """Yield the state of each resource as CMAP keys."""
        for name, resource in self._resources.items():
            prefix = f"{RESOURCES}{name}."
            yield prefix + "current", resource.kind, resource.value
            yield prefix + "last_updated", U64, resource.updated
            yield prefix + "poll_period", U64, resource.period_ns // 1_000_000
            yield prefix + "state", STRING, resource.state.value

    def _update_state(self, measured: Measured, resource: _Resource, now: Nanos) -> None:
        resource.value, resource.updated = measured.value, now
        is_above = measured.value > resource.limit
        state = ResourceState.FAILED if is_above else ResourceState.RUNNING
        if state is resource.state:
            return
        resource.state = state
        text = f"{measured.resource} is {measured.value:g} (limit {resource.limit:g})"
        if is_above and resource.triggers_reset and self._feed_at is not None:
            text += "; the watchdog will reset this node"
        event = LogEvent.RESOURCE_FAILED if is_above else LogEvent.RESOURCE_RECOVERED
        self._effects.append(Log(event, text=text))
