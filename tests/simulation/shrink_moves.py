"""Plan transformations for shrinking: remove a node, compress time, simplify messages.

Each produces a valid plan; `shrink` determines whether it still fails.
"""

from bisect import bisect_right
from collections.abc import Iterator
from dataclasses import replace
from itertools import accumulate, pairwise
from typing import Any, Final

from tests.simulation.fault import Fault
from tests.simulation.gray.fault import parse_fault
from tests.simulation.plan import Plan
from unisono._base.ids import NodeId

_SIDES_FROM: Final = {"partition": 0, "rejoin": 0, "unflap": 0, "flap": 1}
"""For each verb that takes partition sides, the index of the first side in its arguments."""
_LINKS: Final = frozenset({"clog", "unclog"})
_NODES_AT: Final = {
    "cut_one_way": (0, 1),
    "rejoin_one_way": (0, 1),
    "add_loss_filter": (1, 2),
    "remove_loss_filter": (1, 2),
    "forge": (0, 2, 3),
    "network": (),
    "heal": (),
    "eavesdrop": (),
    "corrupt": (),
    "cut_link": (1, 2),
    "join_link": (1, 2),
    "flap_link": (),
    "unflap_link": (),
    "set_network_of_link": (),
    "narrow": (),
    "forge_unreachable": (0, 1),
    "redirect": (),
    "spoil": (),
    "withhold": (),
}
"""For each verb, the indices of the arguments that are node IDs. The default is the first."""


def without_node(plan: Plan, node: NodeId) -> Plan:
    """Return the plan without `node` and the events that involve it."""
    return replace(
        plan,
        nodes=tuple(item for item in plan.nodes if item != node),
        starts=tuple(start for start in plan.starts if start[1] != node),
        faults=tuple(
            left for fault in plan.faults for left in [_fault_without(fault, node)] if left
        ),
        messages=tuple(item for item in plan.messages if item.node != node),
        actions=tuple(item for item in plan.actions if item.node != node),
    )


def _fault_without(fault: Fault, node: NodeId) -> Fault | None:
    """Return the fault with `node` removed, or None if the fault makes no sense without it."""
    arguments = fault.arguments
    if fault.verb in _SIDES_FROM:
        first = _SIDES_FROM[fault.verb]
        sides = [tuple(item for item in side if item != node) for side in arguments[first:]]
        kept = tuple(side for side in sides if side)
        return replace(fault, arguments=arguments[:first] + kept) if kept else None
    if fault.verb in ("degrade", "restore"):
        rest = parse_fault(" ".join(arguments)).without(node)
        return replace(fault, arguments=tuple(str(rest).split())) if rest else None
    if fault.verb in _LINKS:
        links = tuple(link for link in arguments if node not in link)
        return replace(fault, arguments=links) if links else None
    if fault.verb == "set_network_of_pair":
        return None if node in arguments[0] else fault
    if fault.verb == "configure" and node in arguments[2]:
        omitted = tuple(item for item in arguments[2] if item != node)
        fault = replace(fault, arguments=(*arguments[:2], omitted))
    node_indices = _NODES_AT.get(fault.verb, (0,))
    return None if node in (arguments[index] for index in node_indices) else fault


def compress_time(plan: Plan, gap_ns: int) -> Plan:
    """Return the plan with all gaps between events, and before the end, capped at `gap_ns`."""
    times = sorted(
        {0, plan.length_ns}
        | {time for time, _ in plan.starts}
        | {fault.time for fault in plan.faults}
        | {message.time for message in plan.messages}
        | {action.time for action in plan.actions}
    )
    gaps = (min(later - earlier, gap_ns) for earlier, later in pairwise(times))
    new_times: list[int] = list(accumulate(gaps, initial=0))

    def move(time: int) -> int:
        return new_times[bisect_right(times, time) - 1]

    def moved(events: tuple[Any, ...]) -> tuple[Any, ...]:
        return tuple(replace(item, time=move(item.time)) for item in events)

    return replace(
        plan,
        length_ns=max(1, move(plan.length_ns)),
        starts=tuple((move(time), node) for time, node in plan.starts),
        faults=moved(plan.faults),
        messages=moved(plan.messages),
        actions=moved(plan.actions),
    )


def smaller_messages(plan: Plan) -> Iterator[Plan]:
    """Yield the plan with messages that are smaller, agreed instead of safe, or fewer."""
    messages, actions = plan.messages, plan.actions
    for size in (8, 100, 1_000):
        yield replace(
            plan,
            messages=tuple(replace(item, size=min(item.size, size)) for item in messages),
            actions=tuple(replace(a, sizes=tuple(min(n, size) for n in a.sizes)) for a in actions),
        )
    yield replace(
        plan,
        messages=tuple(replace(item, safe=False) for item in messages),
        actions=tuple(replace(item, safe=False) for item in actions),
    )
    for count in (1, 4):
        yield replace(plan, actions=tuple(replace(a, sizes=a.sizes[:count]) for a in actions))
    for number, action in enumerate(actions):
        if len(action.sizes) > 1:
            halved = replace(action, sizes=action.sizes[: (len(action.sizes) + 1) // 2])
            yield replace(plan, actions=(*actions[:number], halved, *actions[number + 1 :]))
