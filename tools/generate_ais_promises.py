"""Generate docs/reference/ais-promises.md from tests/ais/daemon/promises.py.

Usage: python -m tools.generate_ais_promises [--check]
"""

import sys

from tests.ais.daemon.promises import PROMISES, Promise, find_tests
from tools.pages import REFERENCE, finish, list_tests

TARGET = REFERENCE / "ais-promises.md"

HEAD = """\
<!-- Written by tools/generate_ais_promises.py from tests/ais/daemon/promises.py; do not edit. -->
# Security guarantees of the AIS services

This page lists what users can rely on when they share checkpoints, events, messages and locks with
users they do not trust, the mechanisms involved, and the tests that try to break each guarantee.
See [client identity](../explanation/ais-identity.md) for the limits of these guarantees.

"""


def cell(promise: Promise) -> str:
    """Return the table cell that lists a guarantee's tests by directory."""
    references: tuple[int | str, ...] = (*promise.attacks, *promise.tests)
    return list_tests({name for reference in references for name in find_tests(reference)})


def page() -> str:
    """Return the text of the page."""
    lines = ["| guarantee | mechanism | tests |", "|---|---|---|"]
    lines += [f"| {item.text} | {item.method} | {cell(item)} |" for item in PROMISES]
    return HEAD + "\n".join(lines) + "\n"


if __name__ == "__main__":
    sys.exit(finish({TARGET: page()}))
