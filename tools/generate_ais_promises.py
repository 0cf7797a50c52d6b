"""docs/reference/ais-promises.md from tests/ais/daemon/promises.py and the tests' names.

Usage: python -m tools.generate_ais_promises [--check]
"""

import sys

from tests.ais.daemon.promises import PROMISES, Promise, find_tests
from tools.pages import REFERENCE, finish, list_tests

TARGET = REFERENCE / "ais-promises.md"

HEAD = """\
<!-- Written by tools/generate_ais_promises.py from tests/ais/daemon/promises.py; do not edit. -->
# What the AIS services promise about users

What users can rely on who share checkpoints, events, messages and locks with others whom they do
not trust, how it is done, and the tests that try to break it.
[What the identification of programs is worth](../explanation/ais-identity.md) has the limits.

"""


def cell(promise: Promise) -> str:
    """Names of its tests, by folder."""
    references: tuple[int | str, ...] = (*promise.attacks, *promise.tests)
    return list_tests({name for each in references for name in find_tests(each)})


def page() -> str:
    """The whole page."""
    lines = ["| promise | how it is kept | shown by |", "|---|---|---|"]
    lines += [f"| {each.text} | {each.method} | {cell(each)} |" for each in PROMISES]
    return HEAD + "\n".join(lines) + "\n"


if __name__ == "__main__":
    sys.exit(finish({TARGET: page()}))
