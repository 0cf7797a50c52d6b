"""Fast simulator runs that check only quorum decisions."""

from dataclasses import replace

from tests.simulation.faults import is_byzantine
from tests.simulation.plan import SERVICES, Plan, draw_plan
from tests.simulation.run import Outcome, Request, run_plan
from unisono.testing.simulator.checkers import Liveness, group_checkers
from unisono.testing.simulator.trace import Listener


def voting_plan(seed: int, *, has_clients: bool = False) -> Plan:
    """Return the seed's plan with votequorum. Odd seeds use only partitions.

    Clients make a run slower, but only their messages cause the token to be lent.
    """
    plan = draw_plan(Request(seed, stack=SERVICES))
    if seed % 2 or is_byzantine(plan.faults, is_secure=False):
        plan = draw_plan(Request(seed, stack=SERVICES, profile="regroups"))
    return replace(plan, votequorum=True, actions=plan.actions if has_clients else ())


def run_votes(plan: Plan, watcher: Listener | None = None) -> Outcome:
    """Run the plan with only the liveness and group checkers."""
    checkers = [Liveness(), *group_checkers(plan.quorum)]
    return run_plan(plan, watcher, checkers=checkers)
