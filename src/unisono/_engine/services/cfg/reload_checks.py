"""The reasons for which a node refuses a valid file.

A reload must leave every member as if it had started with the new file. Corosync applies what it
can and ignores the rest, so this node also refuses on its behalf.
"""

from collections.abc import Iterator
from typing import Final

from unisono._base.config.changes import Changes, must_agree, schema_name
from unisono._base.config.settings import Settings

_FIXED_IN_COROSYNC: Final = frozenset(
    (
        "quorum.auto_tie_breaker",
        "quorum.auto_tie_breaker_node",
        "quorum.last_man_standing",
        "quorum.last_man_standing_window",
        "quorum.wait_for_all",
    )
)
"""The keys that votequorum_readconfig in exec/votequorum.c reads only at start-up."""
LOST_QUORUM: Final = (
    "the file changes the quorum rules, and this partition lost quorum during the reload; reload "
    "again when the other nodes are back, or when you are sure that they are down"
)


def restart_problems(changes: Changes) -> Iterator[str]:
    """Yield a message for each change that this node cannot apply while it runs."""
    for change in changes.refused:
        remedy = "restart unisonod on this node"
        if must_agree(change.directive):
            remedy = "stop unisonod on all nodes, then start it again"
        yield f"{change.summary} needs a restart; undo this change, or {remedy}"


def corosync_problems(running: Settings, changes: Changes) -> Iterator[str]:
    """Yield a message for each change that the members that run Corosync would ignore."""
    # Corosync does follow what the nodelist or two_node implies for these options.
    before, after = running.keys, changes.settings.keys
    fixed = frozenset(key for key in _FIXED_IN_COROSYNC if before.get(key) != after.get(key))
    for change in changes.applied:
        if schema_name(change.directive) in fixed:
            yield (
                f"{change.summary} would be ignored by the members that run Corosync; "
                "stop all nodes, then start them again"
            )
