"""The intentional differences between Corosync and Unisono, each defined narrowly.

A script fails on any difference that it does not list. See docs/explanation/differences.md.
"""

from collections.abc import Collection
from copy import deepcopy
from enum import Enum, auto
from typing import Final

from tests.interop.engine.differential_checker import missed_messages
from tests.interop.engine.differential_driver import Event, Message, View
from tests.interop.engine.differential_script import Observation, Phase

NODE_DOWN: Final = 3
PROCESS_DOWN: Final = 5


class Difference(Enum):
    """Behaviours of Corosync 3.1.7 that Unisono does not reproduce."""

    TAIL = auto()
    """A joining member misses a message whose first fragments were sent before it joined."""
    SAFE = auto()
    """A safe message is delivered before all members have received it."""
    STOP = auto()
    """On a clean shutdown, the daemon's clients leave one by one, as if they had crashed."""
    AFTER_LEAVE = auto()
    """A client that has left the group keeps receiving its events until it disconnects."""


def differences_in(observation: Observation) -> set[Difference]:
    """Return the known differences that occur in an observation of Corosync."""
    found = {Difference.TAIL} if missed_messages(observation) else set()
    if any(_early_safe(phase, name) for phase in observation.phases for name in phase.events):
        found.add(Difference.SAFE)
    if any(_stopped_as_dead(phase) for phase in observation.phases):
        found.add(Difference.STOP)
    if receives_after_leave(observation):
        found.add(Difference.AFTER_LEAVE)
    return found


def receives_after_leave(observation: Observation) -> bool:
    """Return True if any client received messages or views after leaving the group."""
    kinds = (Message, View)
    return any(isinstance(e, kinds) for events in observation.after_leave.values() for e in events)


def normalize(observation: Observation, permitted: Collection[Difference]) -> Observation:
    """Return a copy of the observation with the permitted differences normalised away."""
    normalized = deepcopy(observation)
    if Difference.STOP in permitted:
        for phase in normalized.phases:
            _leave_as_node(phase)
    if Difference.SAFE in permitted:
        for phase, next_phase in zip(normalized.phases, normalized.phases[1:], strict=False):
            for name in phase.events:
                early = _early_safe(phase, name)
                phase.events[name] = [event for event in phase.events[name] if event not in early]
                next_phase.events[name] = [*early, *next_phase.events.get(name, ())]
    return normalized


def _early_safe(phase: Phase, name: str) -> list[Message]:
    """Return the safe messages delivered before every member could have received them."""
    if phase.is_settled:
        return []
    safe = {
        (sender, number)
        for sender, bursts in phase.sent.items()
        for item in bursts
        if item.safe
        for number in range(item.first, item.first + item.count)
    }
    messages = [item for item in phase.events[name] if isinstance(item, Message)]
    return [item for item in messages if (item.sender, item.number) in safe]


def _stopped(phase: Phase) -> set[str]:
    """Return the clients whose daemon was shut down during the phase."""
    nodes = {int(step.split()[1]) for step in phase.steps if step.startswith("stop ")}
    return {name for name, node in phase.at_start.items() if node in nodes}


def _stopped_as_dead(phase: Phase) -> bool:
    dead = {(name, PROCESS_DOWN) for name in _stopped(phase)}
    views = [e for events in phase.events.values() for e in events if isinstance(e, View)]
    return any(dead.intersection(view.left) for view in views)


def _leave_as_node(phase: Phase) -> None:
    """Merge the views for a stopped daemon's clients into a single node-down view."""
    stopped = _stopped(phase)
    for name, events in phase.events.items():
        normalized: list[Event] = []
        for event in events:
            if isinstance(event, View) and {(client, PROCESS_DOWN) for client in stopped} >= {
                *event.left
            }:
                event = event._replace(left=tuple((client, NODE_DOWN) for client, _ in event.left))
                if normalized and isinstance(normalized[-1], View):
                    event = event._replace(left=(*normalized.pop().left, *event.left))
            normalized.append(event)
        phase.events[name] = normalized
