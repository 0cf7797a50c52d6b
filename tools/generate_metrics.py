"""Generate docs/reference/metrics.md from the metric definitions.

Usage: python -m tools.generate_metrics [--check]
"""

import sys

from tools.pages import REFERENCE, finish
from unisono._daemon.metrics import Family
from unisono.store.metrics import SECTIONS

TARGET = REFERENCE / "metrics.md"
HEAD = """\
<!-- Written by tools/generate_metrics.py from the table of metrics; do not edit. -->
# Metrics

`unisono metrics` exports these metrics to standard output or [over
HTTP](../how-to/monitor.md#with-prometheus), and a member [serves them
itself](../how-to/monitor.md#scrape-the-members). Their names, labels and units are
stable. Counters are reset when the process starts; those of a log target are reset when the target
is opened.

The store's metrics come from the [status of a member](store-status.md). For the others,
the last column gives the path of the value in the [JSON status](status.md). Booleans are exported
as 0 or 1, and lists and objects as their length. A string becomes either a label or a flag that is
1 if the string is not empty. A metric is omitted if the status does not contain its value, for
example because it applies only to another transport.

"""
TABLE_HEADER = "| Name | Type | Labels | Description | Status key |\n|---|---|---|---|---|\n"


def row(family: Family) -> str:
    """Format a metric family as a Markdown table row. Its fields must not contain `|`."""
    labels = ", ".join(f"`{label}`" for label in family.labels)
    source = f"`{family.source}`" if family.source else ""
    cells = (f"`{family.name}`", family.kind.value, labels, family.help, source)
    return f"| {' | '.join(cells)} |\n"


def page() -> str:
    """Return the text of the reference page."""
    text = HEAD
    for title, families in SECTIONS.items():
        text += f"## {title}\n\n{TABLE_HEADER}"
        text += "".join(row(family) for family in families) + "\n"
    return text.rstrip() + "\n"


if __name__ == "__main__":
    sys.exit(finish({TARGET: page()}))
