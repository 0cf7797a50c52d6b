"""A harness that runs state machines of one type in virtual time over a lossless network.

Tests of a whole node, including its services, use `NodeCore` instead, as the simulator does.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Generic, Protocol, TypeVar

from unisono._base.ids import MS, Nanos
from unisono._base.log_events import Log, LogEvent
from unisono.engine.core import run_effects

HOP_NS = 50_000
ROUNDS_MAX = 500_000


class Machine(Protocol):
    def expire(self, now: Nanos) -> None: ...
    def deadline(self) -> Nanos | None: ...
    def drain(self) -> list[Any]: ...


M = TypeVar("M", bound=Machine)


class Harness(Generic[M]):
    """A set of numbered state machines. Subclasses implement `apply` and `arrive`."""

    def __init__(self, now: int = 0) -> None:
        self.now = Nanos(now)
        self.machines: dict[int, M] = {}
        self.log_events: dict[int, list[Log]] = {}
        self.in_flight: deque[tuple[Nanos, int, int, Any]] = deque()
        """Packets in flight, as (arrival time, source, target, packet)."""

    def apply(self, number: int, effect: Any) -> None:
        """Execute one effect of machine `number`."""
        raise NotImplementedError

    def arrive(self, source: int, target: int, packet: Any) -> None:
        """Deliver a packet to a running machine."""
        raise NotImplementedError

    def kill(self, number: int) -> None:
        """Remove a machine without notifying its peers."""
        del self.machines[number]

    def submit(self, number: int, request: Any) -> None:
        """Submit a request to machine `number` and execute the resulting effects."""
        machine: Any = self.machines[number]
        machine.submit(request, self.now)
        self.run_effects(number)

    def run_effects(self, number: int) -> None:
        """Execute all pending effects of machine `number`."""
        run_effects(partial(self.drain, self.machines[number]), partial(self.apply, number))

    def drain(self, machine: M) -> list[Any]:
        """Take the pending effects of a machine."""
        return machine.drain()

    def transmit(self, source: int, target: int, packet: Any) -> None:
        """Schedule a packet for delivery after `HOP_NS`."""
        self.in_flight.append((Nanos(self.now + HOP_NS), source, target, packet))

    def run_until(self, until: Callable[[], bool], *, limit_ms: int = 20_000) -> None:
        """Advance time until `until()` returns True. Fail if that takes more than `limit_ms`."""
        end = Nanos(self.now + limit_ms * MS)
        for _ in range(ROUNDS_MAX):
            if until() or not self._step(end):
                break
        assert until(), self.describe()

    def run(self, milliseconds: int) -> None:
        """Advance time by exactly `milliseconds`."""
        end = Nanos(self.now + milliseconds * MS)
        for _ in range(ROUNDS_MAX):
            if not self._step(end):
                self.now = end
                return
        raise AssertionError("the machines spin")

    def _step(self, end: Nanos) -> bool:
        due = self.in_flight[0][0] if self.in_flight else end
        expires = 0
        for number, machine in self.machines.items():
            deadline = machine.deadline()
            if deadline is not None and deadline < due:
                due, expires = deadline, number
        if due >= end:
            return False
        self.now = max(self.now, due)
        if expires:
            self.machines[expires].expire(self.now)
            self.run_effects(expires)
        else:
            _, source, target, packet = self.in_flight.popleft()
            if target in self.machines:
                self.arrive(source, target, packet)
        return True

    def logged(self, number: int, event: LogEvent) -> list[Log]:
        """Return the log records of type `event` that machine `number` has emitted."""
        return [record for record in self.log_events[number] if record.event is event]

    def describe(self) -> str:
        """Summarise the state for an assertion message."""
        return f"{self.now / MS} ms: {self.log_events}"
