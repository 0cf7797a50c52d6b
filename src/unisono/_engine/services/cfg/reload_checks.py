"""The reasons for which a node refuses a valid file.

A reload must leave every member as if it had started with the new file. Corosync and earlier
releases apply what they can and ignore the rest, so this node also refuses on their behalf.
"""

from collections.abc import Iterator
from typing import Final

from unisono._base.config.changes import Changes, must_agree, schema_name
from unisono._base.config.settings import KNET, Settings
from unisono._base.wire.announcement import COROSYNC_LEVEL

COMPLETE_RELOAD_LEVEL: Final = 2
"""The ring level from which every member applies the whole file or refuses it."""
_QUORUM_OPTIONS: Final = frozenset(
    (
        "quorum.auto_tie_breaker",
        "quorum.auto_tie_breaker_node",
        "quorum.last_man_standing",
        "quorum.last_man_standing_window",
    )
)
_FIXED_IN_COROSYNC: Final = _QUORUM_OPTIONS | {"quorum.wait_for_all"}
"""The keys that votequorum_readconfig in exec/votequorum.c reads only at start-up."""
_FIXED_AT_LEVEL_1: Final = _QUORUM_OPTIONS | {"totem.block_unlisted_ips"}
_KNET_ONLY_AT_LEVEL_1: Final = frozenset(
    ("totem.interface.linknumber", "totem.knet_mtu", "totem.knet_pmtud_interval")
)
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


def peer_problems(running: Settings, changes: Changes, level: int) -> Iterator[str]:
    """Yield a message for each change that some members of a ring at `level` would ignore."""
    if level >= COMPLETE_RELOAD_LEVEL:
        return
    if level == COROSYNC_LEVEL:
        # Corosync does follow what the nodelist or two_node implies for these options.
        before, after = running.keys, changes.settings.keys
        fixed = frozenset(key for key in _FIXED_IN_COROSYNC if before.get(key) != after.get(key))
        peers, remedy = "Corosync", "stop all nodes, then start them again"
    else:
        fixed = _FIXED_AT_LEVEL_1
        if running.transport.kind != KNET:
            fixed |= _KNET_ONLY_AT_LEVEL_1
        peers, remedy = "an earlier release", "upgrade all nodes first"
    for change in changes.applied:
        if schema_name(change.directive) in fixed:
            yield f"{change.summary} would be ignored by the members that run {peers}; {remedy}"
