"""Generate docs/reference/metrics.md from the metric definitions.

Usage: python -m tools.generate_metrics [--check]
"""

import sys

from tools.pages import REFERENCE, finish
from unisono._client.metrics.metric_table import SECTIONS
from unisono._client.metrics.metrics import Family

TARGET = REFERENCE / "metrics.md"
HEAD = """\
<!-- Written by tools/generate_metrics.py from the table of metrics; do not edit. -->
# Metrics

The metrics that `unisono metrics` exports, on standard output or [over
HTTP](../how-to/watch-with-prometheus.md). Names, labels and units are stable. Counters start at 0
when the daemon starts, those of a log target when the target is opened.

The last column names the same value in the [status](status.md). True is 1, a list or an object is
counted, and a text becomes a label, or 1 if it is not empty. A value that the status does not
contain, for example with another transport, is not exported.

"""
COLUMNS = "| name | kind | labels | meaning | status |\n|---|---|---|---|---|\n"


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
        text += (
            f"## {title}\n\n| name | kind | labels | meaning | status |\n|---|---|---|---|---|\n"
        )
        text += "".join(row(family) for family in families) + "\n"
    return text.rstrip() + "\n"


if __name__ == "__main__":
    sys.exit(finish({TARGET: page()}))
