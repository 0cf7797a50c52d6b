"""Runs in which nobody sends and only verdicts about the quorum are judged; others take longer."""

from dataclasses import replace

from unisono.testing._simulator.checkers import Liveness, group_checkers
from unisono.testing._simulator.faults import is_byzantine
from unisono.testing._simulator.plan import SERVICES, Plan, draw_plan
from unisono.testing._simulator.run import Outcome, Request, run_plan
from unisono.testing._simulator.trace import Listener


def voting_plan(seed: int) -> Plan:
    """What the seed draws, with votes and without clients; every other one is all partitions."""
    plan = draw_plan(Request(seed, stack=SERVICES))
    if seed % 2 or is_byzantine(plan.faults, is_secure=False):
        plan = draw_plan(Request(seed, stack=SERVICES, profile="regroups"))
    return replace(plan, votequorum=True, actions=())


def run_votes(plan: Plan, watcher: Listener | None = None) -> Outcome:
    """From start to verdict."""
    checkers = [Liveness(), *group_checkers(plan.quorum)]
    return run_plan(plan, watcher, checkers=checkers)
