"""Show the plan of one seed, and its faults, rings and quorum notifications."""

import argparse

from tests.simulation.checkers.splits import QuorumNotified
from tests.simulation.splits.plan import draw_plan
from tests.simulation.splits.regressions import REGRESSIONS
from tests.simulation.splits.run import Run
from unisono.testing.simulator import trace


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.splits", description=__doc__)
    parser.add_argument("seed", help="a number, or a name in regressions.toml")
    seed = parser.parse_args().seed
    plan = REGRESSIONS.get(seed) or draw_plan(int(seed))
    print(plan._replace(steps=()))
    run = Run(plan)
    for kind in (trace.Faulted, trace.Booted, trace.Crashed, trace.Installed, QuorumNotified):
        run.cluster.trace.subscribers(kind).insert(0, lambda each: print(trace.format_record(each)))
    run.execute()


if __name__ == "__main__":
    main()
