"""The workload of a run, generated from the seed before the run starts.

Message sizes range from one byte to one mebibyte. Most messages are small and are sent in bursts.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from unisono._base.ids import MS, NodeId
from unisono._base.limits import MESSAGE_BYTES_MAX

NEAR_FAULT_NS: Final = 5 * MS
"""The maximum distance of a burst from a fault. Messages in flight then are the hardest case."""
SIZES: Final = {
    "word": (1, 40, 1),
    "line": (1, 300, 64),
    "packet": (600, 1_600, 1_394),
    "page": (1_000, 9_000, 3_000),
    "file": (1, 100_000, 20_000),
}
"""The (minimum, maximum, mode) of each size class, in bytes. `packet` straddles one packet's
capacity.
"""
CLIENT_VERBS: Final = {"open": 3, "send": 12, "leave": 1, "die": 1, "die_sending": 1, "doze": 1}
"""The client actions and their default weights."""
STALL_NS_MAX: Final = 3_000 * MS
_GROUPS: Final = (b"red", b"blue")


@dataclass(frozen=True, slots=True)
class Workload:
    """Workload parameters. Pairs of numbers are inclusive ranges from which a seed samples."""

    bursts: tuple[int, int] = (0, 36)
    burst_messages: tuple[int, int] = (1, 40)
    bytes_max: int = 1_000_000
    """The byte budget of a run, excluding the occasional maximum-size message."""
    sizes: tuple[str, ...] = tuple(SIZES)
    safe_shares: tuple[float, ...] = (0.0, 0.2, 0.2, 1.0)
    near_faults: float = 0.6
    """The fraction of bursts that start close to a fault."""
    largest_share: float = 0.01
    """The fraction of runs that include a maximum-size message."""
    conversations_max: int = 3
    """The most times that all nodes send small messages in turn, in addition to the rest."""
    actions: tuple[int, int] = (0, 150)
    """The number of client actions, for stacks that run the services."""
    stream_shares: tuple[float, ...] = (0.0, 0.5, 0.5, 1.0)
    verbs: tuple[tuple[str, int], ...] = tuple(CLIENT_VERBS.items())


@dataclass(frozen=True, slots=True)
class Message:
    """A message of `size` bytes that an application on `node` sends at `time`."""

    time: int
    node: NodeId
    size: int
    safe: bool


@dataclass(frozen=True, slots=True)
class ClientAction:
    """An action, one of `CLIENT_VERBS`, that a client on `node` performs at `time`.

    `choice` selects the client. "open" uses `group` and `is_stream`. "send" and "die_sending",
    which crashes before the daemon has read everything, use `sizes` and `safe`. "doze" stops
    reading for `stall_ns`.
    """

    time: int
    node: NodeId
    verb: str
    choice: int
    group: bytes
    is_stream: bool
    sizes: tuple[int, ...]
    safe: bool
    stall_ns: int = 0


def _draw_time(random: Random, length_ns: int, fault_times: Sequence[int], near: float) -> int:
    """Return a random time, which is close to one of `fault_times` with probability `near`."""
    if fault_times and random.random() < near:
        distance = int(NEAR_FAULT_NS * 10 ** random.uniform(-3, 0))
        return max(0, random.choice(fault_times) + random.choice((-distance, distance)))
    return random.randrange(length_ns)


def _draw_conversations(
    random: Random,
    nodes: Sequence[NodeId],
    length_ns: int,
    fault_times: Sequence[int],
    count_max: int,
) -> Iterator[Message]:
    """Yield small messages that several nodes send in turn, so that the token carries them."""
    for _ in range(random.randint(0, count_max)):
        step = random.choice((MS // 20, MS // 4))
        start = max(0, _draw_time(random, length_ns, fault_times, 0.7) - 15 * step)
        safe_share = random.choice((0.0, 0.2))
        for time in range(start, start + 25 * step, step):
            size, safe = random.randint(8, 100), random.random() < safe_share
            yield Message(time, random.choice(nodes), size, safe)


def plan_messages(
    random: Random,
    nodes: Sequence[NodeId],
    length_ns: int,
    fault_times: Sequence[int],
    workload: Workload,
) -> list[Message]:
    """Return bursts of messages in time order, many of them close to the given `fault_times`."""
    plan: list[Message] = []
    budget = workload.bytes_max
    safe_share = random.choice(workload.safe_shares)
    for _ in range(random.randint(*workload.bursts)):
        node = random.choice(nodes)
        time = _draw_time(random, length_ns, fault_times, workload.near_faults)
        step = random.choice((0, MS // 10, 5 * MS))
        sizes = SIZES[random.choice(workload.sizes)]
        for _ in range(random.randint(*workload.burst_messages)):
            size = int(random.triangular(*sizes))
            if size <= budget:
                budget -= size
                plan.append(Message(time, node, size, random.random() < safe_share))
            time += step
    if random.random() < workload.largest_share:
        plan.append(
            Message(random.randrange(length_ns), random.choice(nodes), MESSAGE_BYTES_MAX, False)
        )
    if plan:
        plan += _draw_conversations(
            random, nodes, length_ns, fault_times, workload.conversations_max
        )
    plan.sort(key=lambda message: message.time)
    return plan


def plan_clients(
    random: Random,
    nodes: Sequence[NodeId],
    length_ns: int,
    fault_times: Sequence[int],
    workload: Workload,
) -> list[ClientAction]:
    """Return client actions in time order: joining, sending, stalling, leaving and crashing."""
    plan: list[ClientAction] = []
    budget = workload.bytes_max
    groups = random.choice((_GROUPS[:1], _GROUPS))
    share_stream = random.choice(workload.stream_shares)
    names, weights = zip(*workload.verbs, strict=True)
    verbs = random.choices(names, weights, k=random.randint(*workload.actions))
    for verb in ("open",) * random.randint(1, len(nodes)) + tuple(verbs):
        sizes: tuple[int, ...] = ()
        if verb in ("send", "die_sending"):
            bounds = SIZES[random.choice(workload.sizes)]
            number = random.choice((1, 1, 5, workload.burst_messages[1]))
            sizes = tuple(int(random.triangular(*bounds)) for _ in range(number))
            if sum(sizes) > budget:
                continue
            budget -= sum(sizes)
        plan.append(
            ClientAction(
                time=_draw_time(random, length_ns, fault_times, workload.near_faults),
                node=random.choice(nodes),
                verb=verb,
                choice=random.randrange(1 << 16),
                group=random.choice(groups),
                is_stream=random.random() < share_stream,
                sizes=sizes,
                safe=random.random() < 0.2,
                stall_ns=int(MS * (STALL_NS_MAX / MS) ** random.random()) if verb == "doze" else 0,
            )
        )
    if "send" in verbs:
        plan += (
            ClientAction(each.time, each.node, "send", 0, groups[0], False, (each.size,), each.safe)
            for each in _draw_conversations(
                random, nodes, length_ns, fault_times, workload.conversations_max
            )
        )
    plan.sort(key=lambda action: action.time)
    return plan
