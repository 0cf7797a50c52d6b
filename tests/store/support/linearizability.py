"""A linearizability checker for recorded call histories.

The algorithm is that of Wing and Gong, "Testing and Verifying Concurrent Objects" (1993), with the
memoisation from Lowe, "Testing for Linearizability" (2017). A call that never returned may take
effect at any later time.
"""

from collections.abc import Callable, Hashable
from dataclasses import dataclass
from itertools import count
from typing import Any

NEVER = 1 << 60


@dataclass(slots=True)
class Call:
    """One recorded call. `begin` and `end` are logical timestamps."""

    key: Hashable
    name: str
    arguments: tuple[Any, ...]
    begin: int
    end: int = NEVER
    result: Any = None
    has_result: bool = False


class History:
    """The calls of one run."""

    def __init__(self) -> None:
        self.calls: list[Call] = []
        self.stopped = False
        """Whether clients should stop making calls."""
        self.finished = 0
        """The number of processes whose clients have stopped."""
        self._clock = count(1)

    def begin(self, key: Hashable, name: str, *arguments: Any) -> Call:
        call = Call(key, name, arguments, next(self._clock))
        self.calls.append(call)
        return call

    def end(self, call: Call, result: Any) -> None:
        call.end, call.result, call.has_result = next(self._clock), result, True

    def discard_call(self, call: Call) -> None:
        """Remove a call that is known not to have taken effect."""
        self.calls.remove(call)

    def by_key(self) -> dict[Hashable, list[Call]]:
        found: dict[Hashable, list[Call]] = {}
        for call in self.calls:
            found.setdefault(call.key, []).append(call)
        return found


Step = Callable[[Any, Call], tuple[Any, Any]]
"""A sequential model: maps a state and a call to the next (hashable) state and the result."""


class _Event:
    """A call's invocation or response, in a linked list that supports undoing removals."""

    __slots__ = ("after", "before", "call", "end", "number")

    def __init__(self, call: Call, number: int, end: "_Event | None") -> None:
        self.call, self.number, self.end = call, number, end
        self.before: _Event = self
        self.after: _Event | None = None

    def unlink(self) -> None:
        for event in (self, self.end):
            assert event is not None
            event.before.after = event.after
            if event.after is not None:
                event.after.before = event.before

    def relink(self) -> None:
        for event in (self.end, self):
            assert event is not None
            event.before.after = event
            if event.after is not None:
                event.after.before = event


def _order(calls: list[Call]) -> _Event:
    """Link all events in time order and return the list's sentinel head."""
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
    """Return True if some sequential order of `calls` produces their observed results."""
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
            if (not call.has_result or result == call.result) and mark not in seen:
                seen.add(mark)
                taken.append((event, state))
                done, state = mark
                event.unlink()
                event = head.after
            else:
                event = event.after
        elif taken:
            event, state = taken.pop()
            done &= ~(1 << event.number)
            event.relink()
            event = event.after
        else:
            return False
    return True
