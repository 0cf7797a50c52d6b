"""Generators of gray faults for the `gray` profile. Each returns a fault and its repair."""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final

from tests.simulation.fault import Fault, FaultGenerator, FaultWindow, log_uniform
from unisono._base.ids import MS

ALL_CHANCE: Final = 0.15
"""The probability that a fault affects all nodes instead of one."""
JOINING_CHANCE: Final = 0.25
"""The probability that a node is restarted just after it is degraded, and so joins when sick."""
PERMANENT_CHANCE: Final = 0.4
LINKS: Final = 2
"""The number of links of a plan in which some fault names a link."""


def _nodes(random: Random, window: FaultWindow) -> str:
    return "all" if random.random() < ALL_CHANCE else str(random.choice(window.nodes))


def _path(random: Random, window: FaultWindow, kind: str, values: str = "") -> str:
    """Describe a network fault that may be restricted to one direction, peer or link."""
    node, peer = random.sample(list(window.nodes), 2)
    scope = random.choice(("", "", "", " in", " out", f" peers={peer}"))
    link = f" link={random.randrange(LINKS)}" if random.random() < 0.25 else ""
    nodes = "all" if not scope and random.random() < 2 * ALL_CHANCE else node
    return f"{kind} {nodes} {values}{scope}{link}"


def _delay(random: Random, window: FaultWindow) -> str:
    return _path(random, window, "delay", str(random.choice((2, 20, 80, 300, 800, 3_000))))


def _loss(random: Random, window: FaultWindow) -> str:
    return _path(random, window, "loss", str(random.choice((0.01, 0.05, 0.1, 0.15, 0.3, 0.5, 0.8))))


def _mtu(random: Random, window: FaultWindow) -> str:
    return _path(random, window, "mtu", str(random.choice((300, 576, 900, 1_124, 1_280, 1_400))))


def _cut(random: Random, window: FaultWindow) -> str:
    return _path(random, window, "cut")


def _flap(random: Random, window: FaultWindow) -> str:
    down_ms, up_ms = (int(log_uniform(random, 100, 6_000)) for _ in range(2))
    return _path(random, window, "flap", f"{down_ms} {down_ms + up_ms}")


def _bridge(random: Random, window: FaultWindow) -> str:
    others = [str(node) for node in random.sample(list(window.nodes), len(window.nodes) - 1)]
    split = random.randint(1, max(1, len(others) - 1))
    return f"cut {','.join(others[:split])} peers={','.join(others[split:]) or 'all'}"


def _neighbours(random: Random, window: FaultWindow) -> str:
    return "neighbours " + ",".join(map(str, random.sample(list(window.nodes), len(window.nodes))))


def _stutter(random: Random, window: FaultWindow) -> str:
    values = random.choice(("5000 6000", "200 250", "100 1000", "600 2000", "1500 10000"))
    return f"stutter {_nodes(random, window)} {values}"


def _pause(random: Random, window: FaultWindow) -> str:
    """Describe a pause that is often just below the limit of Corosync's timers."""
    limit_ms = (window.token_ns + window.consensus_ns) / MS
    length_ms = random.choice((log_uniform(random, 50, 2 * limit_ms), 0.88 * limit_ms))
    return f"pause {_nodes(random, window)} {length_ms:.0f}"


def _slow_disk(random: Random, window: FaultWindow) -> str:
    return f"slow_disk {_nodes(random, window)} {random.choice((300, 5_000, 30_000))}"


def _on_one_node(kind: str, random: Random, window: FaultWindow) -> str:
    return f"{kind} {random.choice(window.nodes)}"


def _generate(
    describe: Callable[[Random, FaultWindow], str], random: Random, window: FaultWindow, begin: int
) -> list[Fault]:
    words = tuple(describe(random, window).split())
    faults = []
    if random.random() < JOINING_CHANCE:
        node = words[1] if words[1].isdigit() else str(random.choice(window.nodes))
        faults.append(Fault(begin, "degrade", ("stop", node)))
        begin += int(log_uniform(random, 10 * MS, 3 * window.token_ns))
        faults.append(Fault(begin + MS, "restore", ("stop", node)))
    faults.append(Fault(begin, "degrade", words))
    if random.random() >= PERMANENT_CHANCE:
        end = begin + int(log_uniform(random, window.token_ns, window.length_ns))
        faults.append(Fault(end, "restore", words))
    return faults


_DESCRIPTIONS: Final[dict[str, Callable[[Random, FaultWindow], str]]] = {
    "delay": _delay,
    "loss": _loss,
    "mtu": _mtu,
    "cut": _cut,
    "flap": _flap,
    "bridge": _bridge,
    "neighbours": _neighbours,
    "stutter": _stutter,
    "pause": _pause,
    "slow_disk": _slow_disk,
    **{
        kind: partial(_on_one_node, kind)
        for kind in ("crash", "stop", "stale", "greedy_client", "stopped_client")
    },
}
GRAY_FAULTS: Final[dict[str, FaultGenerator]] = {
    f"gray_{name}": partial(_generate, describe) for name, describe in _DESCRIPTIONS.items()
}
