"""The text output of `unisono admin`."""

import json
from collections.abc import Sequence

from unisono._base.levels import Levels
from unisono.cli.doctor.store_rules import format_wait
from unisono.replication.status import StoreStatus
from unisono.store.state.catalog import ObjectInfo


def format_status(status: StoreStatus, *, is_live: bool) -> list[str]:
    """Return the lines that describe a cluster and its members."""
    condition = "blocked" if is_live else "offline"
    rows = [
        ("cluster", status.cluster or "not created yet"),
        ("state", "available" if status.is_available else f"{condition}: {status.reason}"),
        ("primary", status.primary or "-"),
        ("view", status.view),
        ("commit index", status.commit_index),
        ("last index", status.last_index),
        ("voters", f"{len(status.voters)} (intended: {status.size})"),
        ("format level", _format_level(status)),
        *((each.state, each.name) for each in status.missing_voters),
        *(("waiting", format_wait(each)) for each in status.waits if each.text != status.reason),
        *(("refused", each) for each in status.mismatches),
    ]
    if status.failover:
        rows.append(("failover", status.failover))
    if status.warning:
        rows.append(("warning", status.warning))
    if status.removed:
        rows.append(("removed", ", ".join(status.removed)))
    if status.clients:
        counts = (f"{count} {name.replace('_', ' ')}" for name, count in status.clients.items())
        rows.append(("clients", ", ".join(counts)))
    return [*_format_table(rows), "", *format_members(status)]


def _format_level(status: StoreStatus) -> str:
    available = min((each.levels[1] if each.levels else 0 for each in status.members), default=0)
    if available > status.level > 0:
        return f"{status.level} (all members support {available}: see `unisono admin raise-level`)"
    return str(status.level or "-")


def format_members(status: StoreStatus) -> list[str]:
    """Return a table of the members."""
    rows = []
    for each in status.members:
        notes = ["this member"] * (each.id == status.member) + ["in memory"] * (not each.is_durable)
        versions = each.release or "-", Levels(*each.levels) if each.levels else "-"
        lag = "-" if each.lag is None else each.lag
        rows.append((each.name, each.role, each.state, *versions, lag, each.id, ", ".join(notes)))
    return _format_table([("NAME", "ROLE", "STATE", "RELEASE", "LEVELS", "LAG", "ID", ""), *rows])


def format_objects(objects: Sequence[ObjectInfo]) -> list[str]:
    """Return a table of the objects."""
    rows = [(each.name, each.type_name, f"{each.size:,}") for each in objects]
    return _format_table([("NAME", "TYPE", "BYTES"), *rows])


def format_value(value: object) -> list[str]:
    """Return the contents of an object as indented JSON that keeps non-ASCII text readable."""
    return json.dumps(value, indent=2, ensure_ascii=False).split("\n")


def _format_table(rows: Sequence[Sequence[object]]) -> list[str]:
    cells = [[*map(str, row)] for row in rows]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in cells]
