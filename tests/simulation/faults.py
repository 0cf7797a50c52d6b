"""Planning and injection of faults.

All faults are generated from the seed before the run starts. The plan is plain data, so a failing
one can be printed, replayed and shrunk. Compare FoundationDB's attrition and clogging workloads,
and the options of TigerBeetle's VOPR.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from random import Random
from typing import Final

from tests.simulation.fault import Fault, FaultWindow
from tests.simulation.fault_generators import GENERATORS
from tests.simulation.fault_profiles import FaultProfile
from unisono.testing.simulator.cluster import Cluster

FAULTS_MAX: Final = 30
DEFAULT_GENERATORS: Final = (
    "crash", "lost_store", "leave", "pause", "partition", "one_way", "stall_clients", "rain",
)  # fmt: skip
"""The generators that are used when no fault profile is given."""
_BYZANTINE: Final = frozenset({"echo", "tamper", "forge", "corrupt", "twin", "force_start"})
_BYZANTINE_WITH_KEYS: Final = frozenset({"twin", "force_start"})
"""The faults that the secure transport cannot prevent: cloned keys and lost storage."""
_BYZANTINE_WITH_KNET: Final = _BYZANTINE_WITH_KEYS | {"echo"}
"""The faults that authenticated knet cannot prevent, which also include replays."""


def plan_faults(
    random: Random, window: FaultWindow, profile: FaultProfile | None = None
) -> list[Fault]:
    """Return faults and their repairs in time order, from a random subset of the generators."""
    weights = (
        dict(profile.generators) if profile is not None else dict.fromkeys(DEFAULT_GENERATORS, 1)
    )
    minimum, maximum = profile.faults if profile is not None else (0, FAULTS_MAX)
    names = random.sample(list(weights), random.randint(1, len(weights))) if weights else []
    plan: list[Fault] = []
    for number in range(1, random.randint(minimum, maximum) * bool(names) + 1):
        (name,) = random.choices(names, [weights[name] for name in names])
        faults = GENERATORS[name](random, window, random.randrange(window.length_ns))
        pair = number if len(faults) > 1 else 0
        plan += [replace(fault, pair=pair) for fault in faults]
    plan.sort(key=lambda fault: fault.time)
    return plan


def is_byzantine(
    faults: Iterable[Fault], *, is_secure: bool = False, is_sealed: bool = False
) -> bool:
    """Return True if any fault can break agreement on the given transport.

    Such a run is checked only for liveness and resource bounds, and for delivery once the faults
    have ended. The secure transport (`is_secure`) defeats most Byzantine faults, and knet with an
    HMAC (`is_sealed`) defeats some.
    """
    lies = _BYZANTINE_WITH_KNET if is_sealed else _BYZANTINE
    if is_secure:
        lies = _BYZANTINE_WITH_KEYS
    return any(fault.verb in lies for fault in faults)


def apply(fault: Fault, cluster: Cluster) -> None:
    """Inject a fault by calling the cluster method that its verb names, or an adapter for it."""
    adapter = _VERBS.get(fault.verb)
    if adapter is not None:
        adapter(cluster, *fault.arguments)
    else:
        getattr(cluster, fault.verb)(*fault.arguments)


_VERBS: Final[dict[str, Callable[..., None]]] = {
    "start_without_store": lambda cluster, node: cluster.start(node, keep_store=False),
    "start_with_old_store": lambda cluster, node, back: cluster.start(node, stores_back=back),
    "force_start": lambda cluster, node, back: cluster.start(
        node, keep_store=bool(back), stores_back=back, force=True
    ),
    "degrade": lambda cluster, *words: cluster.degrade(" ".join(words)),
    "restore": lambda cluster, *words: cluster.restore(" ".join(words)),
    "partition": lambda cluster, *sides: cluster.partition(sides),
    "rejoin": lambda cluster, *sides: cluster.rejoin(sides),
    "flap": lambda cluster, period, *sides: cluster.flap(sides, period),
    "unflap": lambda cluster, *sides: cluster.unflap(sides),
    "clog": lambda cluster, *links: cluster.clog(links),
    "unclog": lambda cluster, *links: cluster.unclog(links),
    "network": lambda cluster, *changes: cluster.set_network(**dict(changes)),
    "set_network_of_pair": lambda cluster, link, *changes: cluster.set_network_of_pair(
        *link, **dict(changes)
    ),
    "set_network_of_link": lambda cluster, link, *changes: cluster.set_network_of_link(
        link, **dict(changes)
    ),
}
