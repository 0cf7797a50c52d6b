"""Run the replication mutants against the simulator, and print the first seed that catches each.

Usage: python -m tests.mutants.replication_search [MUTANT ...]
"""

import sys
from typing import Final

from tests.mutants.mutant import Mutant
from tests.mutants.replication import REPLICATION
from tests.simulation.replication.generator import generate_plan
from tests.simulation.replication.run import find_violation

SEEDS: Final = range(1, 151)


def search(mutant: Mutant) -> str:
    """Return the first seed that fails with the mutant and the check that fails, or "survived"."""
    with mutant.applied():
        for seed in SEEDS:
            if violation := find_violation(generate_plan(seed)):
                return f"seed {seed}: {violation.name}"
    return "survived"


if __name__ == "__main__":
    by_name = {mutant.name: mutant for mutant in REPLICATION}
    for name in sys.argv[1:] or by_name:
        print(f"{name:32}{search(by_name[name])}", flush=True)
