"""The schema of unisono-aisd.conf(5).

This is the only definition of the defaults, bounds and choices. The man page and the reference page
are generated from it.
"""

from typing import Final

from unisono._base.config.directive import (
    U32_MAX,
    Directive,
    SectionSchema,
    keyword,
    number,
    section,
    text,
)
from unisono._base.limits import NODES_MAX
from unisono.ais.limits import AIS_GRACE_SECONDS, AIS_LEASE_SECONDS_MAX
from unisono.ais.wire.objects import LIMITS, Quota

_MEANINGS: Final = {
    Quota.OBJECTS: "objects of each kind",
    Quota.BYTES: "bytes reserved by checkpoints, queues and retained events",
    Quota.RETAINED_EVENTS: "retained events",
    Quota.LOCKS: "held or waiting locks",
    Quota.CONNECTIONS: "client connections",
    Quota.MESSAGES: "queued messages, charged to their senders",
    Quota.RESPONSES: "bytes of responses that clients have not acknowledged",
    Quota.HANDLES: "open handles and subscriptions",
}


def _quota(quota: Quota) -> tuple[Directive, Directive]:
    name, description, limit = quota.name.lower(), _MEANINGS[quota], LIMITS[quota]
    return (
        number(f"{name}_per_user", limit.per_user, f"Per-user limit on {description}.", low=1),
        number(f"{name}_total", limit.total, f"Cluster-wide limit on {description}.", low=1),
    )


SECTIONS: Final[dict[str, SectionSchema]] = {
    row.path: row
    for row in (
        section(
            "ais",
            "Daemon settings. Those marked as cluster-wide are distributed to all nodes by "
            "the daemon whose file has the highest `version`.",
            number(
                "version",
                1,
                "Version of this configuration. Increase it whenever a cluster-wide setting "
                "changes.",
                low=1,
                high=U32_MAX,
            ),
            text(
                "admit",
                "Clients that may connect, given as `uid=` and `gid=` conditions. May be "
                "repeated; the first matching entry decides. If none matches, only root may "
                "connect.",
                derived_default="uid=0",
            ),
            text(
                "key_file",
                "Key shared by the daemons of all nodes. Generate it with `unisono auth keygen -k "
                "FILE`.",
                default="/etc/unisono-aisd.key",
            ),
            keyword(
                "allow_insecure_ring",
                "no",
                "yes no",
                "Serve clients even if the ring is unauthenticated. Anyone with access to the "
                "network can then impersonate any user.",
            ),
            text(
                "instance",
                "Instance directory of the unisonod to use.",
                derived_default="the host's default daemon",
            ),
            text(
                "group", "Name of the process group that the daemons join.", default="unisono-aisd"
            ),
            number(
                "nodes",
                0,
                "Number of nodes that run unisono-aisd. All of them must be present to create the "
                "state; from then on a majority is enough, also after a full stop. 0 means all "
                "configured nodes.",
                high=NODES_MAX,
            ),
            keyword(
                "storage",
                "disk",
                "disk memory",
                "Where the state is kept. With memory, all objects are lost when the last daemon "
                "stops. Use the same value on all nodes.",
            ),
            text(
                "state_dir",
                "Directory in which the state is stored. It must be on a local file system.",
                derived_default="/var/lib/unisono-aisd, or ais-state in the --instance directory",
            ),
            text(
                "state_id",
                "The state ID that `unisono ais status` shows. If set, the daemon serves no other "
                "state, so it refuses requests instead of starting empty after all data is lost.",
                derived_default="any state is served",
            ),
            number(
                "max_format_level",
                0,
                "Highest format level that the cluster may use. Set it on any node to keep a "
                "rollback to an older release possible. 0 means no limit.",
                high=U32_MAX,
            ),
            number(
                "lease_seconds",
                0,
                "Lease of the locks of this node's clients. They survive a pause of the cluster "
                "of three quarters of this time, and pass on after 1.1 times as long if their "
                "holder is silent. 0 derives it from the ring's timeouts.",
                high=AIS_LEASE_SECONDS_MAX,
            ),
            number(
                "grace_seconds",
                AIS_GRACE_SECONDS,
                "Cluster-wide. How long an object counts as open after its holder has lost its "
                "daemon. Its retention time starts afterwards.",
                low=1,
                high=U32_MAX,
            ),
            keyword(
                "permissive",
                "no",
                "yes no",
                "Cluster-wide. Allow access that a policy or the default owner check denies, and "
                "record it in the audit log. Useful for developing a policy.",
            ),
            keyword(
                "find_deadlocks",
                "yes",
                "yes no",
                "Cluster-wide. Refuse lock requests that would cause a deadlock.",
            ),
        ),
        section(
            "namespace",
            "Cluster-wide. Rules for object names with a given prefix; the longest matching "
            "prefix applies. Names under `user/UID/` are reserved for that user, and names "
            "under `system/` for root.",
            text("prefix", "The name prefix. Required."),
            text(
                "create",
                "Clients that may create objects in the namespace. May be repeated; the first "
                "matching entry decides. If that entry names a user, group or label, clients "
                "accept the creator as the object's owner without having to list it in `expect`. "
                "Users and groups are those of realm 0 unless the entry names another.",
                derived_default="every admitted client",
            ),
            text(
                "policy",
                "Policy entry for objects created without a policy: permissions followed by "
                "conditions, such as `open,read gid=staff`. May be repeated.",
                derived_default="all permissions for the creator's user and group",
            ),
            keyword(
                "hidden",
                "no",
                "yes no",
                "Report objects as nonexistent to clients that may not open them.",
            ),
            repeated=True,
        ),
        section(
            "node",
            "How the cluster interprets the credentials of a node's clients. These sections "
            "are read at start-up and must be identical on all nodes: a daemon with "
            "different ones is excluded, as if it lacked the key.",
            number(
                "nodeid",
                0,
                "The node ID, or 0 for all nodes that have no section of their own.",
                high=U32_MAX,
            ),
            number(
                "realm",
                0,
                "Nodes in the same realm share their users. Users in different realms never match.",
                high=65_535,
            ),
            keyword(
                "users",
                "numbers",
                "numbers names",
                "How the node's users and groups are compared within the realm. Choose names if "
                "a user's ID differs between nodes, and write `user=NAME` and `group=NAME` in "
                "policies.",
            ),
            keyword(
                "trust",
                "full",
                "full squash deny",
                "How far the node's daemon is trusted. With squash, its clients are anonymous, "
                "own nothing and have only the permissions that `node=ID` entries grant. With "
                "deny, they are rejected. Neither protects against a modified daemon or ring.",
            ),
            repeated=True,
        ),
        section(
            "quota",
            "Cluster-wide. Resource quotas. The per-user limits are four times as high for root. "
            "The last eighth of each total is reserved for root and for users that hold little.",
            *(row for quota in Quota for row in _quota(quota)),
        ),
    )
}
"""All configuration sections, by path."""
