"""docs/reference/properties.md from the checkers: what each judges, and the planted bugs it caught.

Usage: python -m tools.generate_properties [--check]
"""

import json
import re
import sys

from tools.pages import REFERENCE, ROOT, finish
from unisono.testing._simulator.checkers import Checker, all_checkers

TARGET = REFERENCE / "properties.md"
CAUGHT = ROOT / "tests" / "mutants" / "results.json"

HEAD = """\
<!-- Written by tools/generate_properties.py from the checkers; do not edit. -->
# Properties

What the simulator demands of every run. A checker sees the merged trace of all nodes, never the
inside of a machine, and ends the run with the first violation. P1 to P23 are the guarantees of
extended virtual synchrony (Moser, Amir, Melliar-Smith, Agarwal: *Extended Virtual Synchrony*,
ICDCS 1994) and of the ring that provides them (Amir et al.: *The Totem Single-Ring Ordering and
Membership Protocol*, ACM TOCS 1995), the others those of the services above it and of the secure
transport below it.

The checkers are in `src/unisono/testing/_simulator/checkers`. To end a run is also the right of
four that need no file: an exception that escapes a machine, a livelock, a client that gets a wrong
answer, and a message whose short way through the ring does not do the same as the long one.

"""


def caught() -> dict[str, list[str]]:
    """The planted bugs by the name of the checker that noticed them; empty when nobody looked."""
    if not CAUGHT.exists():
        return {}
    bugs: dict[str, list[str]] = {}
    for entry in json.loads(CAUGHT.read_text()):
        bugs.setdefault(entry["checker"], []).append(f"{entry['mutant']} ({entry['seed']})")
    return bugs


def rank(number: str) -> tuple[bool, int, str]:
    """Numbered properties first, by number."""
    found = re.fullmatch(r"P(\d+)", number)
    return (found is None, int(found[1]) if found else 0, number)


def rows(checkers: list[Checker]) -> list[list[str]]:
    """Number, property, checker; then its bugs, once anybody has looked for any."""
    bugs = caught()
    table = []
    for checker in checkers:
        file = type(checker).__module__.rpartition(".")[2]
        place = f"{file}.{type(checker).__name__}"
        for number, text in checker.properties:
            row = [number, text, f"`{place}`"]
            if bugs:
                row.append(", ".join(sorted(bugs.get(checker.name, []))))
            table.append(row)
    return sorted(table, key=lambda row: rank(row[0]))


def page() -> str:
    """The whole page."""
    head = ["", "property", "checker"]
    if caught():
        head.append("planted bugs that it caught (at seed)")
    table = [head, ["---"] * len(head), *rows(all_checkers())]
    return HEAD + "".join(f"| {' | '.join(row)} |\n" for row in table)


if __name__ == "__main__":
    sys.exit(finish({TARGET: page()}))
