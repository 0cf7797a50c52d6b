"""A harness for machines of one kind alone: virtual time, and a network that loses nothing.

What is about a node with its services drives the node core, as the simulator does.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Generic, Protocol, TypeVar

from unisono._base.ids import MS, Nanos
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._engine.core import carry_out

HOP_NS = 50_000
ROUNDS_MAX = 500_000


class Machine(Protocol):
    def expire(self, now: Nanos) -> None: ...
    def deadline(self) -> Nanos | None: ...
    def drain(self) -> list[Any]: ...


M = TypeVar("M", bound=Machine)


class Harness(Generic[M]):
    """Machines by number; derive, and say what an effect does and how a datagram arrives."""

    def __init__(self, now: int = 0) -> None:
        self.now = Nanos(now)
        self.machines: dict[int, M] = {}
        self.log_events: dict[int, list[Log]] = {}
        self.air: deque[tuple[Nanos, int, int, Any]] = deque()
        """When it arrives, source, target, and what it is."""

    def apply(self, number: int, effect: Any) -> None:
        """Carry out one effect of machine `number`."""
        raise NotImplementedError

    def arrive(self, source: int, target: int, what: Any) -> None:
        """Something that was sent comes to a machine that lives."""
        raise NotImplementedError

    def kill(self, number: int) -> None:
        """The machine is gone without a word."""
        del self.machines[number]

    def submit(self, number: int, request: Any) -> None:
        """Give machine `number` a request, and carry out what comes of it."""
        machine: Any = self.machines[number]
        machine.submit(request, self.now)
        self.carry_out(number)

    def carry_out(self, number: int) -> None:
        """All that machine `number` wants done."""
        carry_out(partial(self.drain, self.machines[number]), partial(self.apply, number))

    def drain(self, machine: M) -> list[Any]:
        """Its effects so far."""
        return machine.drain()

    def transmit(self, source: int, target: int, what: Any) -> None:
        """It arrives one hop later."""
        self.air.append((Nanos(self.now + HOP_NS), source, target, what))

    def run_until(self, until: Callable[[], bool], *, limit_ms: int = 20_000) -> None:
        """Let time pass until `until()`; fails when it has not come true within `limit_ms`."""
        end = Nanos(self.now + limit_ms * MS)
        for _ in range(ROUNDS_MAX):
            if until() or not self._step(end):
                break
        assert until(), self.describe()

    def run(self, milliseconds: int) -> None:
        """Let exactly that much time pass."""
        end = Nanos(self.now + milliseconds * MS)
        for _ in range(ROUNDS_MAX):
            if not self._step(end):
                self.now = end
                return
        raise AssertionError("the machines spin")

    def _step(self, end: Nanos) -> bool:
        due = self.air[0][0] if self.air else end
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
            self.carry_out(expires)
        else:
            _, source, target, what = self.air.popleft()
            if target in self.machines:
                self.arrive(source, target, what)
        return True

    def logged(self, number: int, event: LogEvent) -> list[Log]:
        """The log events of one kind of machine `number`."""
        return [made for made in self.log_events[number] if made.event is event]

    def describe(self) -> str:
        """What a failing test wants to know."""
        return f"{self.now / MS} ms: {self.log_events}"
