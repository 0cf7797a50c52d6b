"""What a simulated node has besides its daemon: a clock, a disk and a configuration file."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from unisono._base.ids import Nanos
from unisono.engine.config.changes import ConfigurationRead, ReadConfiguration, compare
from unisono.engine.config.settings import RingSettings, Settings, TransportSettings
from unisono.testing.simulator.scheduler import Scheduler

VERSIONS_KEPT: Final = 64
"""The number of earlier versions to which a `StateDisk` can be rolled back."""
MILLION: Final = 1_000_000


class NodeClock:
    """The monotonic clock of one node, which can drift, jump forward or stop.

    It models CLOCK_MONOTONIC, the only time source that the state machines see, so wall-clock steps
    cannot affect them. It never runs backwards, and equals the scheduler's global time until a
    fault is injected.
    """

    __slots__ = ("_ppm", "_scheduler", "_since", "_skew", "_stopped_at", "is_skewed")

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.is_skewed = False
        """Whether this clock may differ from global time."""
        self._skew = 0
        self._ppm = 0
        self._since = 0
        self._stopped_at: int | None = None

    @property
    def now(self) -> Nanos:
        """The current reading of this clock."""
        if not self.is_skewed:
            return self._scheduler.now
        if self._stopped_at is not None:
            return Nanos(self._stopped_at)
        return Nanos(self._running())

    def _running(self) -> int:
        world = self._scheduler.now
        return world + self._skew + (world - self._since) * self._ppm // MILLION

    def to_global_time(self, due: int) -> int:
        """Return the global time at which this clock will have reached `due`."""
        ahead = due - self.now
        if ahead <= 0:
            return self._scheduler.now
        return self._scheduler.now + ahead * MILLION // (MILLION + self._ppm) + 1

    def drift(self, parts_per_million: int) -> None:
        """Make the clock run faster than global time by the given rate, or slower if negative."""
        world = self._scheduler.now
        self._skew += (world - self._since) * self._ppm // MILLION
        self._since = world
        self._ppm = parts_per_million
        self.is_skewed = True

    def leap(self, nanoseconds: int) -> None:
        """Jump the clock forward."""
        self._skew += max(0, nanoseconds)
        self.is_skewed = True

    def stop(self) -> None:
        """Stop the clock until `run` is called."""
        if self._stopped_at is None:
            self._stopped_at = self.now
            self.is_skewed = True

    def run(self) -> None:
        """Restart a stopped clock from the time at which it stopped."""
        if self._stopped_at is not None:
            self._skew -= self._running() - self._stopped_at
            self._stopped_at = None


class StateDisk:
    """The file that holds a daemon's ring sequence reservation.

    Its writes take time, and are lost if the daemon crashes first.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.ring_seq: int | None = None
        """The durable content of the file, or None if it does not exist."""
        self.earlier: deque[int] = deque(maxlen=VERSIONS_KEPT)
        """The file's previous contents, oldest first."""
        self.is_behind = False
        """Whether the latest write is still in flight or was lost in a crash."""
        self._latency_ns = 0
        self._writes: deque[tuple[int, Callable[[int], None]]] = deque()
        """The write in flight and at most one that is queued."""
        self._generation = 0
        """Incremented to cancel the scheduled completion."""

    def set_latency(self, latency_ns: int) -> None:
        """Set the duration of each write. The write in flight starts over."""
        self._latency_ns = latency_ns
        self._start_next()

    def write(self, seq: int, on_durable: Callable[[int], None]) -> None:
        """Store `seq` after the write in flight, replacing any queued write."""
        if len(self._writes) > 1:
            self._writes.pop()
        self._writes.append((seq, on_durable))
        self.is_behind = True
        if len(self._writes) == 1:
            self._start_next()

    def write_now(self, seq: int) -> None:
        """Store `seq` without delay."""
        if self.ring_seq is not None:
            self.earlier.append(self.ring_seq)
        self.ring_seq = seq
        self.is_behind = bool(self._writes)

    def lose_pending_writes(self) -> None:
        """Discard the writes that are not durable yet."""
        self._writes.clear()
        self._generation += 1

    def _start_next(self) -> None:
        self._generation += 1
        if self._writes and self._latency_ns:
            due = self._scheduler.now + self._latency_ns
            self._scheduler.at(due, self._complete, self._generation)
        elif self._writes:
            self._complete(self._generation)

    def _complete(self, generation: int) -> None:
        if generation == self._generation:
            seq, on_durable = self._writes.popleft()
            self.write_now(seq)
            on_durable(seq)
            self._start_next()


class ConfigurationFile:
    """One node's configuration file, stored as overrides of the running settings.

    It answers `ReadConfiguration` with `ConfigurationRead`, like the daemon's configuration
    reloader. A change to the file has no effect until the daemon reads it.
    """

    __slots__ = ("is_broken", "ring", "transport")

    def __init__(self) -> None:
        self.ring: RingSettings | None = None
        """The ring settings in the file, or None if unchanged."""
        self.transport: TransportSettings | None = None
        """The transport settings in the file, or None if unchanged."""
        self.is_broken = False

    def read(self, effect: ReadConfiguration, running: Settings) -> ConfigurationRead:
        """Return the result of reading the file, compared with the `running` settings."""
        if self.is_broken:
            return ConfigurationRead(
                effect.ticket, None, ("invalid configuration file (simulated fault)",)
            )
        read = running if self.ring is None else replace(running, ring=self.ring)
        if self.transport is not None:
            read = replace(read, transport=self.transport)
        return ConfigurationRead(effect.ticket, compare(running, read))
