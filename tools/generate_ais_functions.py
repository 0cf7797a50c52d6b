"""Generate docs/reference/ais-functions.md from the signatures in `unisono.ais.sa`.

Usage: python -m tools.generate_ais_functions [--check]
"""

import sys

from tools.pages import REFERENCE, finish
from unisono.ais import sa
from unisono.ais.sa.constants import CONSTANTS

TARGET = REFERENCE / "ais-functions.md"
HEAD = """\
<!-- Written by tools/generate_ais_functions.py from unisono.ais.sa; do not edit. -->
# Standard AIS functions

`unisono.ais.sa` provides these functions for porting existing AIS applications. New applications
should use [the Python API](python-ais.md), which needs less code; that page has examples of both.

Each function takes the standard's input parameters. It returns the error code, followed by the
output parameters, which are None on failure. Asynchronous functions pass their outputs to a
callback instead.
"""


def text() -> str:
    """Return the page as Markdown."""
    lines = [HEAD]
    functions = [name for name in dir(sa) if name.startswith("sa")]
    for service in ("Clm", "Ckpt", "Evt", "Msg", "Lck", "Tmr"):
        usages = "\n".join(sa.usage(name) for name in functions if name.startswith(f"sa{service}"))
        lines.append(f"\n## {service.upper()}\n\n```text\n{usages}\n```\n")
    values = "\n".join(f"{name} = {value!r}" for name, value in plain_constants())
    lines.append(f"\n## Constants\n\n```text\n{values}\n```\n")
    return "".join(lines)


def plain_constants() -> list[tuple[str, int | bytes]]:
    """Return each constant's name and value, with enum members converted to plain integers."""
    return [(name, int(v) if isinstance(v, int) else v) for name, v in CONSTANTS.items()]


if __name__ == "__main__":
    sys.exit(finish({TARGET: text()}))
