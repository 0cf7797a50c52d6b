"""The observer, which judges the cluster from outside the guests.

Every resource reports once a second through a virtio port, and all QEMU processes append these
reports to one file. The order in that file is therefore the order in real time, and depends on
neither the guests' clocks nor the cluster's own opinion of what is running.
"""

from collections.abc import Sequence
from typing import NamedTuple


class Report(NamedTuple):
    """One line from files/workload.py."""

    resource: str
    node: str
    run: str
    """Identifies the process, so it differs after every start of the resource."""
    number: str


def parse(text: str) -> list[Report]:
    """Parse all complete lines. A last line without a newline is still being written."""
    return [Report(*line.split()) for line in text.split("\n")[:-1]]


def overlaps(reports: Sequence[Report]) -> list[str]:
    """Describe each run of `job` that was still reporting after a later run had begun."""
    nodes: dict[str, str] = {}
    found: dict[str, str] = {}
    for report in reports:
        if report.resource == "job":
            nodes.setdefault(report.run, report.node)
            newest = next(reversed(nodes))
            if report.run != newest:
                description = f"job still ran on {report.node} after it started on {nodes[newest]}"
                found.setdefault(report.run, description)
    return list(found.values())


def lost_lines(reports: Sequence[Report], shared_file: str) -> list[str]:
    """Return the lines that a writer acknowledged, but that are not in the shared file."""
    stored = set(shared_file.splitlines())
    acknowledged = (" ".join(report) for report in reports if report.resource == "writer")
    return [line for line in acknowledged if line not in stored]
