"""Validation of individual configuration entries against the schema.

`read_key_map` checks each entry and stores it under its CMAP name. The resulting `KeyMap` builds
settings objects and the values that CMAP publishes. If a key is repeated, the last value wins.
Repeated and unknown keys are reported. Checks that involve several keys belong in config.timers,
config.nodes and config.network.

Compare main_config_parser_cb in Corosync's exec/coroparse.c, and exec/icmap.c.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import fields
from typing import Any, Final, TypeVar

from unisono._base.conditions import Code
from unisono._base.config.directive import STRING, Directive, KeyValue, Status, describe_repeat
from unisono._base.config.grammar import (
    NAME_BYTES,
    Diagnostics,
    Entry,
    Location,
    ParsedFile,
    Section,
    join_truncated,
    printable,
)
from unisono.engine.config.schema import SECTIONS, find
from unisono.engine.wire.ipc.cmap import KEY_BYTES_MAX

_Settings = TypeVar("_Settings")
_ACCUMULATING_SECTIONS: Final = frozenset(("uidgid", "totem.interface.member"))
"""The sections in which each line adds an item."""
_SELECTOR_KEYS: Final = frozenset(("linknumber", "subsys"))
"""Keys that say which instance a section describes, and so appear in each of its occurrences."""
_COMMENT_HINT: Final = "a comment must be on a line of its own"
_LOG_NAME_BYTES_MAX: Final = 63
_OWN_DAEMON_NAME: Final = "corosync"
"""The value of `logging_daemon.name` that refers to this daemon."""
_MISPLACED_SECRET: Final = "key"
"""The one unknown key that is dropped instead of stored, because it may be the cluster key."""
_IDENTIFYING_KEYS: Final = frozenset(("subsys", "name", "linknumber", "uid", "gid"))
"""Keys that identify an instance of a repeated section and become part of its CMAP names."""
CMAP: Final = Location("CMAP", 0)
"""The pseudo-location of values that clients set at run time."""
_LISTED_KEYS_MAX: Final = 50
_SYNONYMS: Final = {"on": "yes", "off": "no"}


class KeyMap:
    """A configuration whose keys have been validated individually."""

    __slots__ = ("as_corosync", "blocks", "grants", "report", "unknown")

    def __init__(self, report: Diagnostics, *, as_corosync: bool = False) -> None:
        self.report = report
        self.as_corosync = as_corosync
        self.blocks: dict[str, Block] = {}
        """The sections by CMAP prefix, such as `totem` or `nodelist.node.0`."""
        self.grants: list[Entry] = []
        """The `uid` and `gid` entries of all uidgid sections, in order."""
        self.unknown: dict[str, str] = {}
        """The values of unknown keys, by full name."""

    def section(self, path: str) -> Block:
        """Return a non-repeated section, which is empty if the file does not contain it."""
        assert not SECTIONS[path].repeated, f"{path} is a repeated section"
        return self.blocks.setdefault(path, Block(path, self.report))

    def link(self, number: int) -> Block:
        """Return the `totem.interface` section of a link, which is empty if there is none."""
        path = "totem.interface"
        return self.blocks.get(f"{path}.{number}") or Block(path, self.report)

    def blocks_of(self, path: str) -> dict[str, Block]:
        """Return the instances of a repeated section by node position, link number or log name."""
        start = len(path) + 1
        return {name[start:]: block for name, block in self.blocks.items() if block.path == path}

    @property
    def nodes(self) -> list[Block]:
        """The `nodelist.node` sections, in file order."""
        return list(self.blocks_of("nodelist.node").values())

    @property
    def links(self) -> dict[int, Block]:
        """The `totem.interface` sections, keyed by link number."""
        return {int(number): block for number, block in self.blocks_of("totem.interface").items()}

    def tolerate(self, block: Block, name: str, reason: str) -> None:
        """Report a harmless mistake with which Corosync runs.

        Under Corosync's name, the key is ignored with a warning, so that a node that ran before
        the move still starts. Otherwise it is an error.
        """
        if self.as_corosync:
            block.warning(name, f"{reason}; the value is ignored", Code.VALUE_IGNORED)
            block.explicit.pop(name, None)
        else:
            block.error(name, reason)

    def settings(
        self, settings_class: type[_Settings], instance: Block | None = None, /, **overrides: Any
    ) -> _Settings:
        """Build a settings dataclass from the directives that its fields name.

        Args:
            settings_class: The dataclass to instantiate.
            instance: The block to read for directives in its section, if that section is repeated.
            **overrides: Field values that take precedence over the directives.
        """
        for field in fields(settings_class):  # type: ignore[arg-type]  # always a dataclass
            if field.name in overrides or "directive" not in field.metadata:
                continue
            path, _, name = field.metadata["directive"].rpartition(".")
            block = (
                instance if instance is not None and instance.path == path else self.section(path)
            )
            overrides[field.name] = block.row(name).to_setting(block.value(name))
        return settings_class(**overrides)

    def write(self, name: str, text: str | None) -> None:
        """Override a key with a value that a client set at run time.

        `text` uses the syntax of the file. None removes the key, which restores its default.
        """
        prefix, _, key = name.rpartition(".")
        path = prefix if prefix in SECTIONS else prefix.rpartition(".")[0]
        block = self.blocks.setdefault(prefix, Block(path, self.report))
        block.locations[key] = CMAP
        if text is None:
            block.locations.pop(key)
            block.explicit.pop(key, None)
            return
        row = block.row(key)
        value = row.parse(text)
        if value is None and SECTIONS[path].stores_strings:
            value = text
        if value is None:
            self.report.error(CMAP, name, f"found {printable(text)}; allowed: {row.allowed}")
        else:
            block.explicit[key] = value

    def to_cmap(self) -> dict[str, KeyValue]:
        """Return the configured values by CMAP name, without secrets."""
        values = {name: KeyValue(STRING, value) for name, value in self.unknown.items()}
        for prefix, block in self.blocks.items():
            for name, value in block.explicit.items():
                row = block.row(name)
                if SECTIONS[block.path].stores_strings:
                    values[f"{prefix}.{name}"] = KeyValue(STRING, str(value))
                elif name == "ringnumber":  # Corosync stores it as it does an unknown key
                    values[f"{block.path}.{name}"] = KeyValue(STRING, str(value))
                elif not row.is_secret:
                    values[f"{prefix}.{name}"] = KeyValue(row.kind, value)
        return {name: value for name, value in values.items() if len(name) <= KEY_BYTES_MAX}

    def add(self, prefix: str, block: Block) -> None:
        """Merge `block` into the section at the CMAP prefix `prefix`, overwriting existing keys."""
        existing = self.blocks.setdefault(prefix, Block(block.path, self.report))
        existing.location = existing.location or block.location
        for name in block.locations.keys() - block.explicit.keys():  # set to an ignored value
            existing.explicit.pop(name, None)
        existing.explicit.update(block.explicit)
        existing.locations.update(block.locations)
        existing.invalid |= block.invalid
        unknown_prefix = block.path if block.path == "totem.interface" else prefix  # as in Corosync
        self.unknown |= {f"{unknown_prefix}.{name}": value for name, value in block.unknown.items()}


class Block:
    """The validated keys of a section, merged over its occurrences."""

    __slots__ = ("explicit", "path", "location", "locations", "invalid", "report", "unknown")

    def __init__(self, path: str, report: Diagnostics, location: Location | None = None) -> None:
        self.report = report
        self.path = path
        self.location = location
        self.explicit: dict[str, int | str] = {}
        """The explicitly configured values, including any 0 that selects the default."""
        self.locations: dict[str, Location] = {}
        self.invalid: set[str] = set()
        """Keys that were reported as invalid and must not also be reported as missing."""
        self.unknown: dict[str, str] = {}

    def row(self, name: str) -> Directive:
        """Return the schema definition of a key, which must exist."""
        row = find(self.path, name)
        assert row is not None, f"{self.path}.{name} is not in the schema"
        return row

    def value(self, name: str) -> int | str | None:
        """Return the configured value, or else the default, or None if there is neither."""
        return self.explicit[name] if self.has(name) else self.row(name).default

    def number(self, name: str) -> int:
        """Return the effective value of an integer key, which must be set or have a default."""
        value = self.value(name)
        assert isinstance(value, int), f"{self.path}.{name} has no default"
        return value

    def text(self, name: str) -> str:
        """Return the effective value as a string, or "" if there is none."""
        value = self.value(name)
        return "" if value is None else str(value)

    def explicit_text(self, name: str) -> str:
        """Return the configured value as a string, or "" if the key is not set."""
        return str(self.explicit.get(name, ""))

    def is_enabled(self, name: str) -> bool:
        """Return True if the effective value is set and is not `no`, `off` or 0."""
        return self.text(name) not in {"no", "off", "0", ""}

    def has(self, name: str) -> bool:
        """Return True if the key is set explicitly, not counting a 0 that selects the default."""
        value = self.explicit.get(name)
        return value is not None and not (value == 0 and self.row(name).zero_is_default)

    def location_of(self, name: str) -> Location | None:
        """Return the location of a key, or of the section if the key is not set."""
        return self.locations.get(name, self.location)

    def error(self, name: str, reason: str, *, is_temporary: bool = False) -> None:
        """Report an error for a key, or for the whole section if `name` is empty."""
        subject = f"{self.path}.{name}" if name else self.path
        self.report.error(self.location_of(name), subject, reason, is_temporary=is_temporary)

    def warning(self, name: str, reason: str, code: Code = Code.CONFIG_NOTE) -> None:
        """Report a warning for a key, or for the whole section if `name` is empty."""
        self.report.warning(
            self.location_of(name), f"{self.path}.{name}" if name else self.path, reason, code
        )


# -- Validation ------------------------------------------------------------------------------------


def read_key_map(parsed: ParsedFile, report: Diagnostics, *, as_corosync: bool = False) -> KeyMap:
    """Build a key map, reporting invalid values as errors and unknown names as warnings."""
    report.errors.extend(parsed.errors)
    keys = KeyMap(report, as_corosync=as_corosync)
    position = members = 0
    link = "totem.interface"
    reported: set[str] = set()
    repeats = RepeatedKeys(report)
    for section in parsed.sections:
        path = section.path
        if path not in SECTIONS:
            _store_unknown_section(section, keys, reported)
            continue
        block = _read_block(section, keys)
        repeats.check(section, _merged_name(section, block))
        match path:
            case "nodelist":
                position = 0
                if "nodelist.node.0" in keys.blocks:
                    reason = (
                        "duplicate section; its nodes override those of the first nodelist "
                        "by position"
                    )
                    report.warning(section.location, path, reason)
                keys.add(path, block)
            case "nodelist.node":
                keys.add(f"{path}.{position}", block)
                position += 1
            case "totem.interface":
                link = f"{path}.{block.number('linknumber')}"
                block.explicit.pop("linknumber", None)
                keys.add(link, block)
            case "totem.interface.member":
                keys.add(f"{link}.member.{members}", block)
                members += 1
            case "logging.logger_subsys" | "logging.logging_daemon":
                _add_logging_block(keys, block)
            case "uidgid":
                keys.grants.extend(_grants(section))
            case _:
                keys.add(path, block)
    return keys


class RepeatedKeys:
    """The keys that a file has set so far, by section.

    As in Corosync, the last value wins. Corosync does not report this, so an edit of the first line
    appears to have no effect.
    """

    __slots__ = ("_entries", "_report")

    def __init__(self, report: Diagnostics) -> None:
        self._report = report
        self._entries: dict[tuple[str, str], Entry] = {}

    def check(self, section: Section, merged_name: str) -> None:
        """Warn about each key of `section` that overrides an earlier line.

        Occurrences of a section that have the same `merged_name` count as one section.
        """
        if section.path in _ACCUMULATING_SECTIONS:
            return
        for entry in section.entries:
            scope = str(section.location) if entry.key in _SELECTOR_KEYS else merged_name
            earlier = self._entries.get((scope, entry.key))
            self._entries[scope, entry.key] = entry
            if earlier is not None:
                row = find(entry.path, entry.key)
                value = None if row is None or row.is_secret else entry.value
                reason = describe_repeat(earlier.location, entry.location, value)
                subject = f"{entry.path}.{printable(entry.key)}"
                self._report.warning(entry.location, subject, reason, Code.SET_TWICE)


def _merged_name(section: Section, block: Block) -> str:
    """Return a name that is equal for the occurrences of a section whose keys are merged."""
    if section.path == "totem.interface":
        return f"{section.path}.{block.number('linknumber')}"
    if section.path == "logging.logger_subsys":
        return f"{section.path}.{block.text('subsys')}"
    return str(section.location) if SECTIONS[section.path].repeated else section.path


def runtime_directive(name: str) -> Directive | None:
    """Return the directive of a CMAP key that takes effect at run time, or None for other keys."""
    prefix, _, key = name.rpartition(".")
    path = prefix if prefix in SECTIONS else prefix.rpartition(".")[0]
    if path not in SECTIONS or SECTIONS[path].repeated != (path != prefix):
        return None
    row = find(path, key)
    if row is None or not row.reload or row.name in _IDENTIFYING_KEYS:
        return None
    return row._replace(kind=STRING) if SECTIONS[path].stores_strings else row


def read_uidgid_entries(parsed: ParsedFile, keys: KeyMap) -> None:
    """Validate a file from uidgid.d and add its entries. Only uidgid sections are allowed."""
    report = keys.report
    report.errors.extend(parsed.errors)
    for section in parsed.sections:
        if section.path == "uidgid":
            _read_block(section, keys)
            keys.grants.extend(_grants(section))
        elif section.path or section.entries:
            location = section.location if section.path else section.entries[0].location
            subject = printable(section.path or section.entries[0].key)
            report.error(
                location, subject, "not allowed in uidgid.d; expected only uidgid sections"
            )


def _grants(section: Section) -> list[Entry]:
    """Return all `uid` and `gid` entries. Unlike other keys, these accumulate when repeated."""
    return [entry for entry in section.entries if entry.key in {"uid", "gid"}]


def _read_block(section: Section, keys: KeyMap) -> Block:
    block = Block(section.path, keys.report, section.location)
    for entry in section.entries:
        row = find(entry.path, entry.key)
        if row is None:
            _report_unknown_key(entry, keys.report)
            if entry.key != _MISPLACED_SECRET:
                block.unknown[entry.key] = entry.value
            continue
        is_commented = " #" in entry.value or "\t#" in entry.value
        value = row.parse(entry.value)
        if value is None and row.if_invalid and entry.value != (row.unimplemented_choice or None):
            _ignore_value(block, entry, row)
            continue
        if value is None:
            block.invalid.add(entry.key)
            unimplemented = (
                " (not implemented in this version)"
                if entry.value == row.unimplemented_choice != ""
                else ""
            )
            comment = f"; {_COMMENT_HINT}" if is_commented else ""
            reason = (
                f"found {printable(entry.value)}{unimplemented}; allowed: {row.allowed}{comment}"
            )
            # the program that reads it may be newer than our schema
            if SECTIONS[section.path].stores_strings:
                block.explicit[entry.key], block.locations[entry.key] = entry.value, entry.location
                block.warning(entry.key, reason)
            elif entry.key == "ip_dscp":  # Corosync before 3.1.10 does not read it
                block.locations[entry.key] = entry.location
                keys.tolerate(block, entry.key, reason)
            else:
                keys.report.error(entry.location, f"{entry.path}.{entry.key}", reason)
            continue
        block.explicit[entry.key] = value
        block.locations[entry.key] = entry.location
        if is_commented:  # as in Corosync; the value may be secret, so do not quote it
            reason = f"` #` and the text after it are part of the value; {_COMMENT_HINT}"
            block.warning(entry.key, reason)
    return block


def _ignore_value(block: Block, entry: Entry, row: Directive) -> None:
    """Reset a key to its default because of an invalid value that Corosync tolerates."""
    block.explicit.pop(entry.key, None)
    block.locations[entry.key] = entry.location
    if row.kind is STRING:
        block.unknown[entry.key] = entry.value  # CMAP shows what the file says
    comment = f"; {_COMMENT_HINT}" if "#" in entry.value else ""
    block.warning(
        entry.key,
        f"found {printable(entry.value)}; allowed: {row.allowed}{comment}; the value is ignored, "
        f"as in Corosync, so {row.if_invalid}",
        Code.VALUE_IGNORED,
    )


def _add_logging_block(keys: KeyMap, block: Block) -> None:
    """Validate the names in a logging subsection, and add the subsection to the key map.

    A `logging_daemon` section for this daemon is merged into `logging` or `logger_subsys`.
    """
    required = "name" if block.path == "logging.logging_daemon" else "subsys"
    for key in {required} | ({"subsys"} & set(block.explicit)):
        name = block.text(key)
        raw = name.encode("utf-8", "surrogateescape")
        if not 1 <= len(raw) <= _LOG_NAME_BYTES_MAX or not NAME_BYTES.issuperset(raw):
            reason = (
                f"found {printable(name)}; allowed: 1..63 characters from A-Z a-z 0-9 . _ / : -"
            )
            if not name and key in block.explicit:  # the section applies to nothing
                keys.tolerate(block, key, reason)
                return
            block.error(key, reason)
    daemon, subsystem = block.explicit.get("name", _OWN_DAEMON_NAME), block.explicit.get("subsys")
    if daemon == _OWN_DAEMON_NAME:
        block.explicit.pop("name", None)
        block.path = "logging" if subsystem is None else "logging.logger_subsys"
        keys.add(block.path if subsystem is None else f"{block.path}.{subsystem}", block)
    else:
        instance_name = daemon if subsystem is None else f"{daemon}.{subsystem}"
        keys.add(f"{block.path}.{instance_name}", block)


# -- Unknown and ignored keys ----------------------------------------------------------------------


def _store_unknown_section(section: Section, keys: KeyMap, reported: set[str]) -> None:
    """Store the keys of an unknown section or the top level, and warn about them.

    Of nested unknown sections, only the outermost is reported.
    """
    report, path = keys.report, section.path
    for entry in section.entries:
        if not path:
            reason = "key outside of any section is ignored"
            report.warning(entry.location, printable(entry.key), reason, Code.KEY_MISPLACED)
        if entry.key != _MISPLACED_SECRET:
            keys.unknown[f"{path}.{entry.key}" if path else entry.key] = entry.value
    labels = path.split(".")
    if path and not any(".".join(labels[:count]) in reported for count in range(1, len(labels))):
        reported.add(path)
        hint = "" if report.is_full else suggest_name(path, SECTIONS)
        code = Code.NAME_MISSPELT if hint else Code.CONFIG_NOTE
        report.warning(section.location, printable(path), f"unknown section is ignored{hint}", code)


def _report_unknown_key(entry: Entry, report: Diagnostics) -> None:
    row, subject = SECTIONS[entry.path], f"{entry.path}.{printable(entry.key)}"
    if row.is_strict:
        report.error(entry.location, subject, f"unknown key; allowed: {', '.join(row.keys)}")
        return
    code, hint = Code.CONFIG_NOTE, ""
    if not report.is_full:
        if hint := _suggest_section(entry.key):
            code = Code.KEY_MISPLACED
        elif hint := suggest_name(entry.key, row.keys):
            code = Code.NAME_MISSPELT
    report.warning(entry.location, subject, f"unknown key is ignored{hint}", code)


def _suggest_section(name: str) -> str:
    path = next((path for path in SECTIONS if find(path, name) is not None), "")
    return f"; it belongs in section {path}" if path else ""


def suggest_name(unknown_name: str, known: Iterable[str]) -> str:
    """Return a "; did you mean X?" suffix for an unknown name, or "" if nothing is similar."""
    from difflib import get_close_matches  # imported lazily: valid files never need it

    names = list(known)
    matches = get_close_matches(unknown_name, names, n=1)
    if not matches and len(unknown_name) > 1:  # suggests `nodeid` for `id`
        matches = [name for name in names if name.endswith(unknown_name)]
    return f"; did you mean {matches[0]}?" if matches else ""


def warn_about_ignored_keys(keys: KeyMap) -> None:
    """Emit one warning that lists all unimplemented keys, and one that lists all obsolete keys."""
    unimplemented, obsolete = [], []
    for block in keys.blocks.values():
        for name, value in block.explicit.items():
            row = block.row(name)
            text = f"{block.path}.{name} ({block.locations[name]})"
            if row.status is Status.OBSOLETE:
                obsolete.append(text)
            elif row.status is Status.UNIMPLEMENTED and _differs_from_default(value, row):
                unimplemented.append(text)
    for names, message in (
        (unimplemented, "ignoring keys that are not implemented in this version"),
        (obsolete, "ignoring obsolete keys"),
    ):
        if names:
            keys.report.add_warning_line(
                f"{keys.report.file}: {message}: {join_truncated(names, _LISTED_KEYS_MAX)}"
            )


def _differs_from_default(value: int | str, row: Directive) -> bool:
    """Return True if `value` is not equivalent to the default."""
    default = "" if row.default is None else row.default
    if value == 0 and row.zero_is_default:
        return False
    if isinstance(value, str) and set(row.choices) >= {"yes", "on"}:
        return _SYNONYMS.get(value, value) != _SYNONYMS.get(str(default), default)
    return value != default
