"""The parser for unisono-aisd.conf, which uses the grammar of corosync.conf(5)."""

from collections.abc import Callable
from typing import Final

from unisono._base.config.directive import Block
from unisono._base.config.grammar import (
    Diagnostics,
    Location,
    ParsedFile,
    Section,
    parse,
    printable,
)
from unisono._base.config.log_settings import LoggingSettings
from unisono.ais.limits import AIS_NAME_BYTES_MAX, AIS_POLICY_ENTRIES_MAX
from unisono.ais.services.context import RequestError
from unisono.ais.services.entry_text import Accounts, read_conditions, read_entry
from unisono.ais.services.policy import check_effective
from unisono.ais.services.schema import SECTIONS
from unisono.ais.services.settings import DaemonSettings
from unisono.ais.wire.identity import Entry, NodeRule, Trust
from unisono.ais.wire.objects import Limit, Namespace, Quota, Settings
from unisono.engine.config.key_map import read_key_map, suggest_name
from unisono.engine.config.logs import logging_settings

LOGGING: Final = "logging"
_ROOT: Final = Entry(0, uid=0)
"""Follows the `admit` entries, so that admitting an application does not lock the operator out."""
_REPEATABLE: Final = frozenset(("admit", "create", "policy"))
_EVERYBODY: Final = (Entry(0, everybody=True),)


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


def _read_admitted(text: str, accounts: Accounts) -> Entry:
    """Parse an `admit` entry. Only numeric IDs are known when a client connects."""
    entry = read_conditions(text, accounts)
    if entry.user or entry.group:
        raise ValueError(
            "admission is decided by local numeric IDs: use uid= and gid= instead of user= "
            "and group="
        )
    return entry


def _fill(block: Block, section: Section) -> Block:
    """Merge an occurrence of a section into its block."""
    for entry in section.entries:
        key, location = entry.key, entry.location
        if (row := block.rows.get(key)) is None:
            reason = f"unknown key{suggest_name(key, block.rows)}"
        else:
            reason = block.add(row, key, entry.value, location, may_repeat=key in _REPEATABLE)
        if reason:
            block.report.error(location, f"{block.path}.{printable(key)}", reason)
    return block


class _Reader:
    def __init__(self, parsed: ParsedFile, report: Diagnostics, accounts: Accounts) -> None:
        self._report = report
        self._accounts = accounts
        self._logging = ParsedFile(Section("", parsed.sections[0].location, []))
        self._blocks = {path: self._block(path) for path in ("ais", "quota")}
        self._namespaces: dict[bytes, Namespace] = {}
        self._locations: dict[bytes, Location] = {}
        self._rules: dict[int, NodeRule] = {}
        for section in parsed.sections:
            self._add_section(section)
        self._check_policies()

    def _block(self, path: str) -> Block:
        return Block(path, SECTIONS[path].keys, self._report)

    def _entries(
        self, block: Block, name: str, read: Callable[[str, Accounts], Entry]
    ) -> tuple[Entry, ...]:
        """Parse all values of a repeatable key as policy entries."""
        entries = []
        for _, text, location in (each for each in block.all if each[0] == name):
            try:
                entries.append(read(text, self._accounts))
            except ValueError as error:
                reason = f"found {printable(text)}: {error}"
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
        if prefix in self._namespaces:
            self._report.error(
                section.location,
                "namespace.prefix",
                "duplicate prefix: another namespace section already uses it",
            )
        self._locations[prefix] = section.location
        self._namespaces[prefix] = Namespace(
            prefix,
            self._entries(block, "create", read_conditions) or _EVERYBODY,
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
            self._read_logging(),
            ais.text("storage") == "disk",
            ais.text("state_dir"),
            ais.number("max_format_level"),
            ais.text("state_id").lower(),
            lease_seconds=ais.number("lease_seconds"),
        )

    def _read_logging(self) -> LoggingSettings:
        """Parse the `logging` section, which has the same keys as in unisonod."""
        return logging_settings(read_key_map(self._logging, self._report))
