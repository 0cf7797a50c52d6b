"""Runs with leased reads, on clocks whose rates differ as much as the protocol allows.

A lease can be violated only in a short window: the primary has just renewed it, and the others form
a view without its noticing. Ordinary plans hardly ever get there, so these cut members off while
they pause, straight after some requests. Most also lengthen the lease.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace
from math import inf
from random import Random
from typing import Final

from tests.simulation.replication.generator import generate_plan
from tests.simulation.replication.pair import NODES, PairRun
from tests.simulation.replication.plan import HOSTS, Action, Leases, Plan, Step
from tests.simulation.replication.run import run_plan
from unisono._base.holds import CLOCK_RATE_RATIO_MAX
from unisono.replication.levels import READ_LEASE_LEVEL
from unisono.replication.protocol.configuration import Authority
from unisono.replication.protocol.settings import Tuning

REAL_SECONDS: Final = Tuning().read_lease_seconds
ORDINARY_SHARE: Final = 0.25
"""The share of the plans that keep the ordinary generator's steps, with all of its faults."""
OLD_LEVEL_SHARE: Final = 0.1


def draw_leases(random: Random) -> Leases:
    """Return a format level, and a rate for each host's clock."""
    level = READ_LEASE_LEVEL - (random.random() < OLD_LEVEL_SHARE)
    return Leases(level, {host: random.choice((1, CLOCK_RATE_RATIO_MAX)) for host in HOSTS})


def generate_leased_plan(seed: int) -> Plan:
    """Return the plan for a seed."""
    random = Random(f"{seed}/read-leases")
    is_ordinary = random.random() < ORDINARY_SHARE
    plan = generate_plan(seed, 0 if is_ordinary else random.choice((3, 3, 3, 4, 4, 5)))
    seconds = random.choice((REAL_SECONDS, 0.3, 0.8))
    tuning = replace(plan.tuning, read_lease_seconds=seconds)
    plan = plan._replace(tuning=tuning, leases=draw_leases(random))
    if is_ordinary:
        return plan
    plan = plan._replace(
        is_mergeable=False, spares=int(plan.members == 4 and random.random() < 0.7)
    )
    rounds = [_depose(plan, random) for _ in range(random.randint(4, 8))]
    return plan._replace(steps=tuple(step for each in rounds for step in each))


def _depose(plan: Plan, random: Random) -> Iterator[Step]:
    """Yield steps that remove a minority, which may include the primary, and write without it."""
    seconds, hosts = plan.tuning.read_lease_seconds, HOSTS[: plan.members]
    first = random.choice((1, *hosts))  # the first primary
    second, *rest = random.sample([host for host in hosts if host != first], len(hosts) - 1)
    has_second = plan.members - plan.spares == 5 or plan.spares > 0
    victims = (first, second) if has_second and random.random() < 0.3 else (first,)
    leaving = (second,) if has_second and second not in victims else ()
    others = tuple(rest) if has_second else (second, *rest)

    def moment() -> float:
        return round(random.uniform(0, random.choice((0.003, 0.015, seconds))), 4)

    yield Step(Action.RECOVER)
    yield Step(Action.READ, victims, 1, random.choice((0, 1.2 * seconds)))
    if random.random() < 0.2:  # an entry reaches no backup, and commits with the next view
        yield Step(Action.PARTITION, victims, 1)
        yield Step(Action.WRITE, victims, 1, 0.001)
        yield Step(Action.PARTITION, victims, 0, 0.06)
    else:
        delay = random.choice((0, 0, seconds / 2))
        yield Step(Action.DELAY_PROCESS, random.choice((victims, victims, others)), delay)
        for _ in range(random.choice((1, 1, 2, 3))):
            action = random.choice((Action.READ, Action.READ, Action.WRITE, Action.STREAM))
            pause = moment() + random.randint(1, 2) * delay
            yield Step(
                action, random.choice((victims, victims, hosts)), random.choice((1, 4)), pause
            )
        yield Step(Action.REPAIR, others)
    if random.random() < 0.15:
        yield Step(random.choice((Action.STOP, Action.KILL, Action.FILL_DISK)), victims)
        yield Step(Action.WRITE, others, 1, moment())
    faults = [
        Step(Action.STOP, leaving),
        Step(Action.DELAY_PROCESS, victims, random.choice((inf, inf, inf, seconds))),
    ]
    yield from random.sample(faults, 2)  # if the primary is still awake, it leads one more view
    yield Step(Action.PARTITION, victims, 1)
    if plan.is_durable and random.random() < 0.4:
        failing = tuple(random.sample(others, random.randint(1, len(others))))
        fault = random.choice((Action.KILL, Action.STOP, Action.POWER_OFF, Action.FILL_DISK))
        yield Step(fault, failing)
        yield Step(Action.WRITE, others, 1, moment())
        yield Step(Action.REPAIR, failing)
        yield Step(Action.START, failing)
    yield Step(Action.WRITE, others, 1, 1.2 * seconds)
    yield Step(Action.EXPECT_SERVICE)
    yield Step(Action.READ, victims)


def run_leased_seed(seed: int, trace: Callable[[str], object] | None = None) -> Counter[str]:
    """Run the plan for a seed and return its event counts. Raises Violation if a check fails."""
    return run_plan(generate_leased_plan(seed), trace)


def replace_the_only_promiser(seed: int) -> Counter[str]:
    """Let a spare replace a backup that may alone have confirmed a read, and depose the primary.

    The members have no disks. With disks, new voters first commit an entry, and so make promises.
    """
    return _run_and_depose(
        seed,
        Step(Action.READ, (1,), pause=1),
        Step(Action.READ, (1,), pause=0.01),  # this round asks only the quickest backup
        Step(Action.STOP, (2,)),
        is_durable=False,
    )


def commit_late(seed: int) -> Counter[str]:
    """Let the primary learn of a commit long after the promises were made, and depose it."""
    return _run_and_depose(
        seed, Step(Action.DELAY_PROCESS, (1,), 0.3), Step(Action.WRITE, (1,), pause=0.65)
    )


def _run_and_depose(seed: int, *steps: Step, is_durable: bool = True) -> Counter[str]:
    """Run steps on three voters and a spare, and then write without member 1, the primary."""
    steps = (
        Step(Action.RECOVER),
        *steps,
        Step(Action.DELAY_PROCESS, (1,), inf),
        Step(Action.PARTITION, (1,), 1),
        Step(Action.WRITE, (3, 4), pause=2),
    )
    tuning, leases = Tuning(read_lease_seconds=0.8), Leases(READ_LEASE_LEVEL, {})
    plan = Plan(seed, 4, 1, is_durable, False, frozenset(HOSTS), tuning, steps, leases=leases)
    return run_plan(plan)


def run_leased_pair_seed(seed: int, trace: Callable[[str], object] | None = None) -> Counter[str]:
    """Let two voters take over from each other under a lease, and return the event counts."""
    random = Random(f"{seed}/leased-pair")
    run = PairRun(
        seed,
        random.choice((Authority.DEVICE, Authority.DEVICE, Authority.FENCING)),
        is_durable=random.random() < 0.8,
        is_corosync=random.random() < 0.3,
        leases=draw_leases(random),
        lease_seconds=random.choice((REAL_SECONDS, 0.3)),
        trace=trace,
    )
    for victim in random.choices(NODES, k=4):
        run.recover()
        if run.authority is Authority.DEVICE and run.plan.is_durable and random.random() < 0.4:
            _restart_survivor(run, victim)
        else:
            run.fail_over(random.choice(("freeze", *run.list_survivable_faults())), victim)
    run.recover()
    run.overlap_faults()
    return run.cluster.count_events() + Counter(responses=run.history.acknowledged)


def _restart_survivor(run: PairRun, victim: int) -> None:
    """Restart the survivor when it has stored its takeover, and so make it forget its promise."""
    survivor = run.winner = 3 - victim
    run.submit(*NODES)
    run.wait(0.01)
    run.do("freeze", victim)
    run.wait_until(lambda: (view := run.core(survivor).view) and len(view.voters) == 1, 5, 0.005)
    run.do("stop", survivor)
    run.do("boot", survivor)
    run.expect_service(survivor)
