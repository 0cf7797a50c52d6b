"""docs/reference/blackbox-requirements.md from tests/support/requirements.py and the tests' names.

Usage: python -m tools.generate_requirements [--check]
"""

import sys

from tests.support.requirements import REQUIREMENTS, shown_by
from tools.pages import REFERENCE, finish, list_tests

TARGET = REFERENCE / "blackbox-requirements.md"

HEAD = """\
<!-- Written by tools/generate_requirements.py from tests/support/requirements.py; do not edit. -->
# Requirements of the blackbox

What must never happen to a daemon because another one, or a tool, is started beside it, and what
its recorder is good for when it dies. Each has its tests, whose names carry its number; a run of
the suite ends with a table of what was shown. Most of them run in namespaces, as root.

"""


def page() -> str:
    """The whole page."""
    lines = ["| | requirement | tests |", "|---|---|---|"]
    found = shown_by()
    for number, sentence in REQUIREMENTS.items():
        lines.append(f"| BB{number} | {sentence} | {list_tests(found.get(number, []))} |")
    return HEAD + "\n".join(lines) + "\n"


if __name__ == "__main__":
    sys.exit(finish({TARGET: page()}))
