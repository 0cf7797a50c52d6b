"""Linearizability: whether all calls could have happened one after the other, each between its
beginning and its end.

Interface:   `History` records calls; `is_linearizable(calls, step, initial)` judges one key's.
See also:    Wing and Gong, "Testing and Verifying Concurrent Objects" (1993), with the memory of
             Lowe, "Testing for Linearizability" (2017).
Invariants:  whoever never heard what became of its call counts as if the call might still happen.
"""

from collections.abc import Callable, Hashable
from dataclasses import dataclass
from itertools import count
from typing import Any

NEVER = 1 << 60


@dataclass(slots=True)
class Call:
    """`begin` and `end` are places in the course of all events."""

    key: Hashable
    name: str
    arguments: tuple[Any, ...]
    begin: int
    end: int = NEVER
    result: Any = None
    is_known: bool = False


class History:
    """All calls of a run."""

    def __init__(self) -> None:
        self.calls: list[Call] = []
        self.is_over = False
        """Whether to begin no more calls."""
        self._clock = count(1)

    def begin(self, key: Hashable, name: str, *arguments: Any) -> Call:
        call = Call(key, name, arguments, next(self._clock))
        self.calls.append(call)
        return call

    def end(self, call: Call, result: Any) -> None:
        call.end, call.result, call.is_known = next(self._clock), result, True

    def forget(self, call: Call) -> None:
        """It certainly did not happen."""
        self.calls.remove(call)

    def by_key(self) -> dict[Hashable, list[Call]]:
        found: dict[Hashable, list[Call]] = {}
        for call in self.calls:
            found.setdefault(call.key, []).append(call)
        return found


Step = Callable[[Any, Call], tuple[Any, Any]]
"""State and call in; the next state, which is hashable, and the result out."""


class _Event:
    """The beginning or the end of a call, in a list from which it can be taken and put back."""

    __slots__ = ("after", "before", "call", "end", "number")

    def __init__(self, call: Call, number: int, end: "_Event | None") -> None:
        self.call, self.number, self.end = call, number, end
        self.before: _Event = self
        self.after: _Event | None = None

    def lift(self) -> None:
        for event in (self, self.end):
            assert event is not None
            event.before.after = event.after
            if event.after is not None:
                event.after.before = event.before

    def put_back(self) -> None:
        for event in (self.end, self):
            assert event is not None
            event.before.after = event
            if event.after is not None:
                event.after.before = event


def _order(calls: list[Call]) -> _Event:
    """What stands before the first event."""
    events = []
    for number, call in enumerate(calls):
        end = _Event(call, number, None)
        events += [(call.begin, number, _Event(call, number, end)), (call.end, number, end)]
    head = last = _Event(Call(None, "", (), 0), -1, None)
    for _, _, event in sorted(events, key=lambda each: each[:2]):
        last.after, event.before = event, last
        last = event
    return head


def is_linearizable(calls: list[Call], step: Step, initial: Hashable) -> bool:
    """Whether one order explains all results."""
    head = _order(calls)
    state, done = initial, 0
    seen: set[tuple[int, Hashable]] = set()
    taken: list[tuple[_Event, Any]] = []
    event = head.after
    while head.after is not None:
        assert event is not None
        if event.end is not None:
            call = event.call
            next_state, result = step(state, call)
            mark = done | 1 << event.number, next_state
            if (not call.is_known or result == call.result) and mark not in seen:
                seen.add(mark)
                taken.append((event, state))
                done, state = mark
                event.lift()
                event = head.after
            else:
                event = event.after
        elif taken:
            event, state = taken.pop()
            done &= ~(1 << event.number)
            event.put_back()
            event = event.after
        else:
            return False
    return True
