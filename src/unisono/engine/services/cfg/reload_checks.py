"""The reasons for which a node refuses a valid file.

Each of them is a danger to quorum or communication. Corosync applies what it can and ignores the
rest, so this node also refuses on its behalf.
"""

from collections.abc import Iterator
from typing import Final

from unisono.engine.config.changes import Changes, schema_name
from unisono.engine.config.settings import Settings

_FIXED_IN_COROSYNC: Final = {
    "quorum.auto_tie_breaker": ("quorum.auto_tie_breaker_node", "quorum.wait_for_all"),
    "quorum.last_man_standing": ("quorum.last_man_standing_window", "quorum.wait_for_all"),
}
"""The options that let a minority be quorate, each with the keys that affect it.

Corosync reads them only at start-up (votequorum_readconfig in exec/votequorum.c). Members that
disagree on them can make both sides of a partition quorate.
"""
LOST_QUORUM: Final = (
    "the file changes the quorum rules, and this partition lost quorum during the reload; reload "
    "again when the other nodes are back, or when you are sure that they are down"
)


def hazard_problems(changes: Changes) -> Iterator[str]:
    """Yield a message for each change that can neither be applied nor await a restart."""
    for change, hazard in changes.refused.items():
        yield (
            f"{change.summary} is refused, because {hazard.value}; undo this change, or stop "
            "unisonod on all nodes, then start it again"
        )


def corosync_problems(running: Settings, changes: Changes) -> Iterator[str]:
    """Yield a message for each change of the quorum rules that Corosync would ignore."""
    # Corosync does follow what the nodelist or two_node implies for these options.
    before, after = running.keys, changes.settings.keys
    fixed = {
        key
        for option, related in _FIXED_IN_COROSYNC.items()
        if any(option in keys and keys[option].value for keys in (before, after))
        for key in (option, *related)
        if before.get(key) != after.get(key)
    }
    for change in changes.applied:
        if schema_name(change.directive) in fixed:
            yield (
                f"{change.summary} would be ignored by the members that run Corosync, so two "
                "partitions could be quorate; stop all nodes, then start them again"
            )
