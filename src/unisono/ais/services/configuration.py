"""The schema and parser of unisono-aisd.conf(5), which uses the grammar of corosync.conf(5).

`load` turns a file into `DaemonSettings`. `SECTIONS` is the only definition of the defaults, bounds
and choices; the man page and the reference page are generated from it.
"""

import re
from collections.abc import Callable
from typing import Final, NamedTuple

from unisono._base.config.directive import (
    U32_MAX,
    Block,
    Directive,
    SectionSchema,
    keyword,
    number,
    section,
    text,
)
from unisono._base.config.grammar import (
    Diagnostics,
    Location,
    ParsedFile,
    Section,
    parse,
    printable,
)
from unisono._base.config.log_settings import LoggingSettings
from unisono._base.limits import NODES_MAX
from unisono.ais.limits import (
    AIS_GRACE_SECONDS,
    AIS_LEASE_SECONDS_MAX,
    AIS_NAME_BYTES_MAX,
    AIS_POLICY_ENTRIES_MAX,
)
from unisono.ais.services.context import RequestError
from unisono.ais.services.policy import Accounts, check_effective, read_conditions, read_entry
from unisono.ais.wire.objects import (
    EVERYBODY,
    LIMITS,
    Entry,
    Limit,
    Namespace,
    NodeRule,
    Quota,
    Settings,
    Trust,
)
from unisono.engine.config.key_map import read_key_map, suggest_name
from unisono.engine.config.logs import logging_settings

LOGGING: Final = "logging"
_ROOT: Final = Entry(0, uid=0)
"""Follows the `admit` entries, so that admitting an application does not lock the operator out."""
_REPEATABLE: Final = frozenset(("admit", "create", "policy"))
_COMMENT: Final = re.compile(r"(^|\s)#")
_NOT_IN_PREFIX: Final = re.compile(r"""[ #;*"'`\u2018-\u201f]""")
"""Signs of a comment, a list, a pattern or quotes, with which a prefix would protect no name."""


class DaemonSettings(NamedTuple):
    """The contents of unisono-aisd.conf, with defaults applied."""

    common: Settings
    """The settings that must be identical on all nodes."""
    admitted: tuple[Entry, ...]
    key_file: str
    allow_insecure_ring: bool
    instance: str
    """The unisonod instance directory, or empty for the host's default daemon."""
    group: str
    nodes: int
    """The number of nodes that run the daemon, or 0 for all configured nodes."""
    rules: tuple[NodeRule, ...]
    """The `node` sections, sorted by node ID. Daemons with different rules fail to authenticate."""
    logging: LoggingSettings
    is_durable: bool = True
    """Whether the state is stored on disk."""
    state_dir: str = ""
    """The directory that holds the state, or empty for the default."""
    max_format_level: int = 0
    """The highest format level to announce, or 0 for the highest that this release supports."""
    state_id: str = ""
    """The ID of the only state that may be served, or empty to serve any."""
    lease_seconds: int = 0
    """The lease of local clients, or 0 to derive it from the ring's timeouts."""


def load(text: str | bytes, file: str, accounts: Accounts) -> tuple[DaemonSettings, list[str]]:
    """Parse a configuration file and return its settings and one-line warnings.

    Raises:
        ConfigErrors: With one line per error, if the configuration is invalid.
    """
    parsed = parse(text, file)
    report = Diagnostics(file)
    report.errors.extend(parsed.errors)
    settings = _Reader(parsed, report, accounts).read()
    if report.errors:
        report.raise_errors()
    return settings, report.warnings


class _Reader:
    def __init__(self, parsed: ParsedFile, report: Diagnostics, accounts: Accounts) -> None:
        self._report = report
        self._accounts = accounts
        self._logging = ParsedFile(Section("", parsed.sections[0].location, []))
        self._blocks = {path: self._block(path) for path in ("ais", "quota")}
        self._namespaces: dict[bytes, Namespace] = {}
        self._locations: dict[bytes, Location] = {}
        self._rules: dict[int, NodeRule] = {}
        for each in parsed.sections:
            self._add_section(each)
        self._check_policies()

    def _block(self, path: str) -> Block:
        return Block(path, SECTIONS[path].keys, self._report)

    def _entries(
        self, block: Block, name: str, read: Callable[[str, Accounts], Entry]
    ) -> tuple[Entry, ...]:
        """Parse all values of a repeatable key as policy entries."""
        entries = []
        for _, value, location in (each for each in block.all if each[0] == name):
            try:
                entries.append(read(value, self._accounts))
            except ValueError as error:
                reason = f"found {printable(value)}: {error}"
                self._report.error(location, f"{block.path}.{name}", reason)
        if len(entries) > AIS_POLICY_ENTRIES_MAX:
            reason = f"too many entries: {len(entries)} (maximum {AIS_POLICY_ENTRIES_MAX})"
            block.error(name, reason)
        return tuple(entries)

    def _check_policies(self) -> None:
        """Report policy entries that can never apply, which depends on all `node` sections."""
        for prefix, namespace in self._namespaces.items():
            try:
                check_effective(namespace.policy, tuple(self._rules.values()))
            except RequestError as error:
                self._report.error(self._locations[prefix], "namespace.policy", error.reason)

    def _add_section(self, section: Section) -> None:
        if section.path.partition(".")[0] == LOGGING:
            self._logging.sections.append(section)
        elif section.path in self._blocks:
            _fill(self._blocks[section.path], section)
        elif section.path == "namespace":
            self._add_namespace(section)
        elif section.path == "node":
            self._add_node(section)
        elif section.path:
            hint = suggest_name(section.path, [*SECTIONS, LOGGING])
            self._report.error(section.location, printable(section.path), f"unknown section{hint}")
        for entry in section.entries if not section.path else ():
            self._report.error(entry.location, printable(entry.key), "key outside of any section")

    def _add_namespace(self, section: Section) -> None:
        block = _fill(self._block(section.path), section)
        prefix = block.text("prefix").encode(errors="surrogateescape")
        if not 0 < len(prefix) <= AIS_NAME_BYTES_MAX:
            reason = f"found {len(prefix)} bytes; allowed: 1..{AIS_NAME_BYTES_MAX}"
            self._report.error(section.location, "namespace.prefix", reason)
        if _NOT_IN_PREFIX.search(found := block.text("prefix")) or not found.isprintable():
            allowed = "one prefix in UTF-8, without spaces, quotes or any of # ; *"
            block.error("prefix", f"found {printable(found)}; allowed: {allowed}")
        if prefix in self._namespaces:
            self._report.error(
                section.location,
                "namespace.prefix",
                "duplicate prefix: another namespace section already uses it",
            )
        self._locations[prefix] = section.location
        self._namespaces[prefix] = Namespace(
            prefix,
            self._entries(block, "create", read_conditions) or EVERYBODY,
            self._entries(block, "policy", read_entry),
            block.text("hidden") == "yes",
        )

    def _add_node(self, section: Section) -> None:
        block = _fill(self._block(section.path), section)
        node = block.number("nodeid")
        if node in self._rules:
            self._report.error(
                section.location, "node.nodeid", f"duplicate section for node {node}"
            )
        trust = Trust[block.text("trust").upper()]
        has_names = block.text("users") == "names"
        self._rules[node] = NodeRule(node, block.number("realm"), has_names, trust)

    def read(self) -> DaemonSettings:
        """Return the settings, which are valid only if no errors have been reported."""
        ais, quota = self._blocks["ais"], self._blocks["quota"]
        limits = []
        for item in Quota:
            name = item.name.lower()
            limits.append(Limit(quota.number(f"{name}_per_user"), quota.number(f"{name}_total")))
        common = Settings(
            tuple(self._namespaces.values()),
            tuple(limits),
            ais.text("permissive") == "yes",
            ais.text("find_deadlocks") == "yes",
            ais.number("version"),
            ais.number("grace_seconds"),
        )
        return DaemonSettings(
            common,
            (*self._entries(ais, "admit", _read_admitted), _ROOT),
            ais.text("key_file"),
            ais.text("allow_insecure_ring") == "yes",
            ais.text("instance"),
            ais.text("group"),
            ais.number("nodes"),
            tuple(sorted(self._rules.values())),
            logging_settings(read_key_map(self._logging, self._report)),
            ais.text("storage") == "disk",
            ais.text("state_dir"),
            ais.number("max_format_level"),
            ais.text("state_id").lower(),
            lease_seconds=ais.number("lease_seconds"),
        )


def _fill(block: Block, section: Section) -> Block:
    """Merge an occurrence of a section into its block."""
    for entry in section.entries:
        key, location = entry.key, entry.location
        if (row := block.rows.get(key)) is None:
            reason = f"unknown key{suggest_name(key, block.rows)}"
        elif _COMMENT.search(entry.value):
            reason = f"found {printable(entry.value)}; a comment must be on a line of its own"
        elif key not in _REPEATABLE and block.given.get(key) not in (None, row.parse(entry.value)):
            reason = f"found {printable(entry.value)}, but an earlier line has another value"
        else:
            reason = block.add(row, key, entry.value, location, may_repeat=key in _REPEATABLE)
        if reason:
            block.report.error(location, f"{block.path}.{printable(key)}", reason)
    return block


def _read_admitted(text: str, accounts: Accounts) -> Entry:
    """Parse an `admit` entry. Only numeric IDs are known when a client connects."""
    entry = read_conditions(text, accounts)
    if entry.user or entry.group:
        raise ValueError(
            "admission is decided by local numeric IDs: use uid= and gid= instead of user= "
            "and group="
        )
    return entry


# -- Schema ----------------------------------------------------------------------------------------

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
            text("prefix", "The name prefix, without spaces, quotes or any of # ; *. Required."),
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
