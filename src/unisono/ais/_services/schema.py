"""The schema of unisono-aisd.conf(5): every section and key, one row each.

Interface:   `SECTIONS`. The manual page and the reference page are written from it.
Invariants:  the only place that knows a default, a bound or a choice.
"""

from typing import Final

from unisono._base.config.directive import (
    U32_MAX,
    Directive,
    SectionRow,
    number,
    section,
    text,
    word,
)
from unisono._base.limits import NODES_MAX
from unisono.ais._wire.objects import LIMITS, Quota

_MEANINGS: Final = {
    Quota.OBJECTS: "objects of each kind",
    Quota.BYTES: "bytes that checkpoints and queues may take, and retained events",
    Quota.RETAINED_EVENTS: "retained events",
    Quota.LOCKS: "locks, held or waited for",
    Quota.CONNECTIONS: "connected programs",
    Quota.MESSAGES: "messages that wait in queues, by their senders",
    Quota.ANSWERS: "bytes of answers that programs have not confirmed",
    Quota.OPENINGS: "openings of objects",
}


def _quota(quota: Quota) -> tuple[Directive, Directive]:
    name, meaning, limit = quota.name.lower(), _MEANINGS[quota], LIMITS[quota]
    return (
        number(f"{name}_per_user", limit.per_user, f"Of one user: {meaning}.", low=1),
        number(f"{name}_in_all", limit.in_all, f"Of all users: {meaning}.", low=1),
    )


# fmt: off
SECTIONS: Final[dict[str, SectionRow]] = {row.path: row for row in (
    section(
        "ais", "The daemon. What is marked as common is decided alike on all nodes: the daemon "
        "whose file has the highest `version` tells the others.",
        number("version", 1, "Number of this configuration. Raise it whenever something common "
            "changes.", low=1, high=U32_MAX),
        text("admit", "Who may connect, by `uid=` and `gid=`; can be repeated, and the first one "
            "about a program decides.",
            derived="uid=0"),
        text("key_file", "Key that the daemons of all nodes share; `unisono keygen -k FILE` makes "
            "one.", default="/etc/unisono-aisd.key"),
        word("allow_insecure_ring", "no", "yes no", "Serve also where the nodes talk to each other "
            "without authentication, so that whoever reaches the network can pose as any user."),
        text("instance", "Directory of the unisonod to use.", derived="the daemon of this machine"),
        text("group", "Process group of the daemons.", default="unisono-aisd"),
        number("nodes", 0, "Nodes that run unisono-aisd: all of them have to come before the first "
            "request is served. 0: all nodes of the cluster's configuration.", high=NODES_MAX),
        word("permissive", "no", "yes no", "Common. Allow what policies deny, and write it to the "
            "audit log: for finding out what a policy has to say."),
        word("find_deadlocks", "yes", "yes no", "Common. Refuse a lock for which programs would "
            "wait for each other for ever."),
    ),
    section(
        "namespace", "Common. Rules for the names of objects that begin alike; those of the "
        "longest such beginning hold. Names below `user/UID/` are that user's and below "
        "`system/` root's.",
        text("prefix", "How the names begin; required."),
        text("create", "Who may create objects there; can be repeated, and the first one about a "
            "program decides.", derived="everybody who is admitted"),
        text("policy", "Who may do what with new objects whose creator does not say it: rights and "
            "who has them, such as `open,read gid=staff`; can be repeated.",
            derived="the creator's user and group may do everything"),
        word("hidden", "no", "yes no", "Tell those who may not open an object that there is none."),
        repeated=True,
    ),
    section(
        "node", "How all nodes see the programs of one. These sections are read at the start, and "
        "have to be the same on all nodes: a daemon with others is left out, as one without the "
        "key.",
        number("nodeid", 0, "The node; 0: all that have no section of their own.", high=U32_MAX),
        number("realm", 0, "Nodes of one realm have the same users. Users of different realms are "
            "never the same.", high=65_535),
        word("users", "numbers", "numbers names", "How its users and groups are compared with "
            "others of the realm. Choose names where a user has another number on each node, and "
            "write `user=NAME` and `group=NAME` in policies."),
        word("trust", "full", "full squash deny", "What its daemon's word is worth. squash: its "
            "programs have no users, own nothing, and may only do what an entry with `node=ID` "
            "grants. deny: they are not served. Neither protects against a daemon or a ring that "
            "was modified."),
        repeated=True,
    ),
    section("quota", "Common. Limits; root may have four times as much as another user.",
        *(row for quota in Quota for row in _quota(quota))),
)}
"""The table."""
# fmt: on
