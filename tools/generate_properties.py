"""Generate docs/reference/properties.md from the checkers and the mutation results.

Usage: python -m tools.generate_properties [--check]
"""

import json
import re
import sys

from tests.simulation.checkers import all_checkers
from tools.pages import REFERENCE, ROOT, finish
from unisono.testing.simulator.checkers import Checker

TARGET = REFERENCE / "properties.md"
RESULTS = ROOT / "tests" / "mutants" / "results.json"

HEAD = """\
<!-- Written by tools/generate_properties.py from the checkers; do not edit. -->
# Properties

The simulator checks these properties. Each checker sees only the merged trace of all
nodes, not their internal state, and the first violation ends the run.

P1 to P23 are the guarantees of extended virtual synchrony (Moser, Amir, Melliar-Smith, Agarwal:
*Extended Virtual Synchrony*, ICDCS 1994) and of the ring that implements it (Amir et al.: *The
Totem Single-Ring Ordering and Membership Protocol*, ACM TOCS 1995). The other properties cover the
services and the secure transport.

The checkers are in `src/unisono/testing/simulator/checkers`. Those for the secure transport, cuts
and availability run only in the project's own campaigns, and are in `tests/simulation/checkers`. A
run also fails if a state machine raises an exception, the simulation livelocks or a client receives
an unexpected error.

"""


def caught_mutants() -> dict[str, list[str]]:
    """Return the mutants that each checker caught, or an empty dict if there are no results."""
    if not RESULTS.exists():
        return {}
    mutants: dict[str, list[str]] = {}
    for entry in json.loads(RESULTS.read_text()):
        mutants.setdefault(entry["checker"], []).append(f"{entry['mutant']} ({entry['seed']})")
    return mutants


def rank(number: str) -> tuple[bool, int, str]:
    """Return a sort key that puts numbered properties first, in numerical order."""
    found = re.fullmatch(r"P(\d+)", number)
    return (found is None, int(found[1]) if found else 0, number)


def rows(checkers: list[Checker]) -> list[list[str]]:
    """Return one table row per property: ID, description, checker and mutants caught."""
    mutants = caught_mutants()
    table = []
    for checker in checkers:
        file = type(checker).__module__.rpartition(".")[2]
        qualified_name = f"{file}.{type(checker).__name__}"
        for number, text in checker.properties:
            row = [number, text, f"`{qualified_name}`"]
            if mutants:
                row.append(", ".join(sorted(mutants.get(checker.name, []))))
            table.append(row)
    return sorted(table, key=lambda row: rank(row[0]))


def page() -> str:
    """Return the text of the page."""
    head = ["ID", "Property", "Checker"]
    if caught_mutants():
        head.append("Mutants caught (seed)")
    table = [head, ["---"] * len(head), *rows(all_checkers())]
    return HEAD + "".join(f"| {' | '.join(row)} |\n" for row in table)


if __name__ == "__main__":
    sys.exit(finish({TARGET: page()}))
