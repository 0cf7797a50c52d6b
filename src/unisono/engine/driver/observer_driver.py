"""The event-loop driver of a node's `Observer`."""

import asyncio
import os
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from unisono._base.ids import SECOND, Nanos, NodeId
from unisono._base.log_events import Log
from unisono._os.wall_clock import wall_time
from unisono.engine.diagnosis import Observer, Reading
from unisono.engine.incidents import Kind
from unisono.engine.net.links.events import ControlReceived, SendControl, Topic

if TYPE_CHECKING:
    from unisono.engine.status import Diagnosis, PauseCounts


class ObserverDriver:
    """Feeds an `Observer`. It exists before the other components, so that it sees their log."""

    __slots__ = (
        "_armed_ns", "_clock", "_loop", "_observer", "_on_failure", "_timer", "read", "send",
        "on_asked",
    )  # fmt: skip

    def __init__(
        self, node: NodeId, clock: Callable[[], int], on_failure: Callable[[Exception], None]
    ) -> None:
        """Create the observer. `on_failure` receives any exception raised by a timed reading."""
        self._clock = clock
        self._on_failure = on_failure
        self._loop = asyncio.get_running_loop()
        self.read: Callable[[], Reading] = lambda: Reading((), {})
        self.send: Callable[[SendControl], None] = lambda _: None
        self.on_asked: Callable[[], None] = lambda: None
        """Called when a peer has asked for this node's incidents."""
        incarnation = int.from_bytes(os.urandom(4), "big")
        self._observer = Observer(node, incarnation, self._read, Nanos(clock()))
        self._timer: asyncio.TimerHandle | None = None
        self._armed_ns = 0

    def tap(self, handler: Callable[[Log], None]) -> Callable[[Log], None]:
        """Return a log handler that calls `handler` and also informs the observer."""
        events = Observer.EVENTS

        def on_log(entry: Log) -> None:
            handler(entry)
            if entry.event in events:
                self._observer.on_log(entry, Nanos(self._clock()))
                self._flush()

        return on_log

    def start(self) -> None:
        """Start taking readings."""
        self._expire()

    def close(self) -> None:
        """Stop taking readings. This is idempotent."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def on_control(self, message: ControlReceived) -> None:
        """Process a control message of any topic."""
        if message.topic is Topic.DIAGNOSIS:
            answers = self._observer.answers
            self._observer.receive(message.node, message.payload, Nanos(self._clock()), wall_time())
            self._flush()
            if self._observer.answers != answers:
                self.on_asked()

    def on_self_check(self, problems: Mapping[Kind, str]) -> None:
        """Record the result of the daemon's check of its own files."""
        self._observer.on_self_check(problems, Nanos(self._clock()))
        self._flush()

    def status(self) -> "Diagnosis":
        """Return the diagnosis section of the status."""
        status = self._observer.status(Nanos(self._clock()), wall_time())
        self._flush()
        return status

    def pause_counts(self) -> "PauseCounts":
        """Return the pause counters. Unlike `status`, this sends nothing to the peers."""
        return self._observer.pause_counts()

    def _read(self) -> Reading:
        return self.read()

    def _on_timer(self) -> None:
        try:
            self._expire()
        except Exception as error:  # noqa: BLE001  the diagnosis would silently go stale
            self.close()
            self._on_failure(error)

    def _expire(self) -> None:
        self._observer.expire(Nanos(self._clock()))
        self._arm()
        self._flush()

    def _arm(self) -> None:
        self.close()
        self._armed_ns = self._observer.deadline()
        self._timer = self._loop.call_at(self._armed_ns / SECOND, self._on_timer)

    def _flush(self) -> None:
        for message in self._observer.drain():
            self.send(message)
        if self._timer is not None and self._observer.deadline() < self._armed_ns:
            self._arm()
