"""The key map: every entry of a configuration, checked against the schema, under its CMAP name.

Interface:   `read_key_map(parsed, report)` to `KeyMap`; `KeyMap.settings` fills a settings object,
             `KeyMap.shown` is what CMAP shows.
Corosync:    corosync exec/coroparse.c, main_config_parser_cb; exec/icmap.c.
Invariants:  the last of several equal keys wins; unknown keys are kept, and told to the report.
Must not:    relates one key to another (config.timers, config.nodes, config.network).
"""

from collections.abc import Iterable
from dataclasses import fields
from typing import Any, Final, TypeVar

from unisono._base.config.diagnostics import Diagnostics
from unisono._base.config.directive import STRING, Directive, KeyValue, Status
from unisono._base.config.grammar import NAME_BYTES, Entry, Parsed, Place, Section, listed, shown
from unisono._base.config.schema import SECTIONS, find
from unisono._base.wire.ipc.cmap import KEY_BYTES_MAX

_Settings = TypeVar("_Settings")
_COMMENTS: Final = "a comment must be on a line of its own"
_LOG_NAME_BYTES_MAX: Final = 63
_DAEMON: Final = "corosync"
"""`logging_daemon.name` that means us."""
_MISPLACED_SECRET: Final = "key"
"""Corosync stores what it does not know as text; this may be the cluster's key, and is not kept."""
_NAMING: Final = frozenset(("subsys", "name", "linknumber", "uid", "gid"))
"""Keys that say which block of a repeated section is meant: they are in the name, in CMAP."""
CMAP: Final = Place("CMAP", 0)
"""Where keys stand that clients have set."""
_SHOWN_NAMES_MAX: Final = 50
_SAME_WORD: Final = {"on": "yes", "off": "no"}


class Block:
    """The keys of one section, or of all sections that are merged into one."""

    __slots__ = ("given", "path", "place", "places", "refused", "report", "unknown")

    def __init__(self, path: str, report: Diagnostics, place: Place | None = None) -> None:
        self.report = report
        self.path = path
        self.place = place
        self.given: dict[str, int | str] = {}
        """What the file says; a number may be a 0 that means the default."""
        self.places: dict[str, Place] = {}
        self.refused: set[str] = set()
        """Keys whose values are reported already, so that they are not called absent as well."""
        self.unknown: dict[str, str] = {}

    def row(self, name: str) -> Directive:
        """The schema's row of a key that must exist."""
        row = find(self.path, name)
        assert row is not None, f"{self.path}.{name} is not in the schema"
        return row

    def value(self, name: str) -> int | str | None:
        """Value in force: as given, else the schema's default, if there is one."""
        return self.given[name] if self.has(name) else self.row(name).default

    def number(self, name: str) -> int:
        """Value in force of a number that has a default."""
        value = self.value(name)
        assert isinstance(value, int), f"{self.path}.{name} has no default"
        return value

    def text(self, name: str) -> str:
        """Value in force of a word or text, empty when there is none."""
        value = self.value(name)
        return "" if value is None else str(value)

    def text_given(self, name: str) -> str:
        """A text as the file gives it, empty when it does not."""
        return str(self.given.get(name, ""))

    def switch(self, name: str) -> bool:
        """Whether a word means yes, or a number is not 0."""
        return self.text(name) not in {"no", "off", "0", ""}

    def has(self, name: str) -> bool:
        """Whether the file gives it, other than by a 0 that means the default."""
        value = self.given.get(name)
        return value is not None and not (value == 0 and self.row(name).zero_is_default)

    def place_of(self, name: str) -> Place | None:
        """Where the key stands; where the section opens when the key is absent."""
        return self.places.get(name, self.place)

    def error(self, name: str, reason: str, *, is_temporary: bool = False) -> None:
        """Refuse the configuration for this key; without a name, for the section."""
        what = f"{self.path}.{name}" if name else self.path
        self.report.error(self.place_of(name), what, reason, is_temporary=is_temporary)

    def warning(self, name: str, reason: str) -> None:
        """Say what somebody should know about this key, or about the section."""
        self.report.warning(
            self.place_of(name), f"{self.path}.{name}" if name else self.path, reason
        )


class KeyMap:
    """A whole configuration, checked key by key."""

    __slots__ = ("blocks", "grants", "report", "unknown")

    def __init__(self, report: Diagnostics) -> None:
        self.report = report
        self.blocks: dict[str, Block] = {}
        """By the first part of their keys' names: `totem`, `nodelist.node.0`."""
        self.grants: list[Entry] = []
        """uidgid: keys `uid` and `gid`, in order."""
        self.unknown: dict[str, str] = {}
        """Text by whole name."""

    def section(self, path: str) -> Block:
        """A section that is not repeated; empty when the file does not have it."""
        assert not SECTIONS[path].repeated, f"which {path}?"
        return self.blocks.setdefault(path, Block(path, self.report))

    def link(self, number: int) -> Block:
        """The `totem.interface` of a link; empty when the file does not have it."""
        path = "totem.interface"
        return self.blocks.get(f"{path}.{number}") or Block(path, self.report)

    def each(self, path: str) -> dict[str, Block]:
        """The blocks of a repeated section: nodes by position, links by number, logs by name."""
        start = len(path) + 1
        return {name[start:]: block for name, block in self.blocks.items() if block.path == path}

    @property
    def nodes(self) -> list[Block]:
        """The nodes, in order."""
        return list(self.each("nodelist.node").values())

    @property
    def links(self) -> dict[int, Block]:
        """The `totem.interface` sections by link number."""
        return {int(number): block for number, block in self.each("totem.interface").items()}

    def settings(
        self, kind: type[_Settings], own: Block | None = None, /, **derived: Any
    ) -> _Settings:
        """Settings of a `kind` from what its fields' directives say; `derived` go before them.

        `own` is the block to ask about its section, when there are several.
        """
        for field in fields(kind):  # type: ignore[arg-type]  # a dataclass, always
            if field.name in derived or "directive" not in field.metadata:
                continue
            path, _, name = field.metadata["directive"].rpartition(".")
            block = own if own is not None and own.path == path else self.section(path)
            derived[field.name] = block.row(name).setting(block.value(name))
        return kind(**derived)

    def write(self, name: str, text: str | None) -> None:
        """Put what a client of the running daemon has set in place of what the file says.

        `text` is spelt as in the file; None takes the key away, so that its default holds.
        """
        prefix, _, key = name.rpartition(".")
        path = prefix if prefix in SECTIONS else prefix.rpartition(".")[0]
        block = self.blocks.setdefault(prefix, Block(path, self.report))
        block.places[key] = CMAP
        if text is None:
            block.places.pop(key)
            block.given.pop(key, None)
            return
        row = block.row(key)
        value = row.read(text)
        if value is None and SECTIONS[path].as_text:
            value = text
        if value is None:
            self.report.error(CMAP, name, f"found {shown(text)}; allowed: {row.allowed}")
        else:
            block.given[key] = value

    def shown(self, *, is_knet: bool = False) -> dict[str, KeyValue]:
        """What CMAP shows: all that the file says, but for secrets."""
        found = {name: KeyValue(STRING, value) for name, value in self.unknown.items()}
        for prefix, block in self.blocks.items():
            is_node = block.path == "nodelist.node"  # which come and go as a whole
            for name, value in block.given.items():
                row = block.row(name)
                can_change = row.can_change(is_knet=is_knet)
                if SECTIONS[block.path].as_text:
                    found[f"{prefix}.{name}"] = KeyValue(STRING, str(value), can_change)
                elif not row.is_secret:
                    found[f"{prefix}.{name}"] = KeyValue(row.kind, value, can_change or is_node)
        return {name: value for name, value in found.items() if len(name) <= KEY_BYTES_MAX}

    def add(self, prefix: str, block: Block) -> None:
        """Put the keys of a section where CMAP has them, on top of those that are there."""
        there = self.blocks.setdefault(prefix, Block(block.path, self.report))
        there.place = there.place or block.place
        there.given.update(block.given)
        there.places.update(block.places)
        there.refused |= block.refused
        start = block.path if block.path == "totem.interface" else prefix  # as Corosync
        self.unknown |= {f"{start}.{name}": value for name, value in block.unknown.items()}


# -- reading ---------------------------------------------------------------------------------------


def read_key_map(parsed: Parsed, report: Diagnostics) -> KeyMap:
    """Check every entry and sort it in; unknown names warn, bad values are errors."""
    report.errors.extend(parsed.errors)
    keys = KeyMap(report)
    position = members = 0
    link = "totem.interface"
    told: set[str] = set()
    for section in parsed.sections:
        path = section.path
        if path not in SECTIONS:
            _keep_unknown(section, keys, told)
            continue
        block = _read_block(section, keys)
        match path:
            case "nodelist":
                position = 0
                if "nodelist.node.0" in keys.blocks:
                    reason = "a second node list overwrites the first, node by node"
                    report.warning(section.place, path, reason)
                keys.add(path, block)
            case "nodelist.node":
                keys.add(f"{path}.{position}", block)
                position += 1
            case "totem.interface":
                link = f"{path}.{block.number('linknumber')}"
                block.given.pop("linknumber", None)
                keys.add(link, block)
            case "totem.interface.member":
                keys.add(f"{link}.member.{members}", block)
                members += 1
            case "logging.logger_subsys" | "logging.logging_daemon":
                _add_log(keys, block)
            case "uidgid":
                keys.grants.extend(_grants(section))
            case _:
                keys.add(path, block)
    return keys


def written_row(name: str) -> Directive | None:
    """The row of a key of CMAP that the running daemon goes by; None for every other name."""
    prefix, _, key = name.rpartition(".")
    path = prefix if prefix in SECTIONS else prefix.rpartition(".")[0]
    if path not in SECTIONS or SECTIONS[path].repeated != (path != prefix):
        return None
    row = find(path, key)
    if row is None or not row.reload or row.name in _NAMING:
        return None
    return row._replace(kind=STRING) if SECTIONS[path].as_text else row


def read_uidgid_entries(parsed: Parsed, keys: KeyMap) -> None:
    """Check and add a file of uidgid.d, which may hold uidgid sections only."""
    report = keys.report
    report.errors.extend(parsed.errors)
    for section in parsed.sections:
        if section.path == "uidgid":
            _read_block(section, keys)
            keys.grants.extend(_grants(section))
        elif section.path or section.entries:
            place = section.place if section.path else section.entries[0].place
            what = shown(section.path or section.entries[0].key)
            report.error(place, what, "found in a file of uidgid.d; allowed: uidgid sections")


def _grants(section: Section) -> list[Entry]:
    """Every grant: unlike elsewhere, a key that is repeated counts each time."""
    return [entry for entry in section.entries if entry.key in {"uid", "gid"}]


def _read_block(section: Section, keys: KeyMap) -> Block:
    block = Block(section.path, keys.report, section.place)
    for entry in section.entries:
        row = find(entry.path, entry.key)
        if row is None:
            _tell_unknown_key(entry, keys.report)
            if entry.key != _MISPLACED_SECRET:
                block.unknown[entry.key] = entry.value
            continue
        is_commented = " #" in entry.value or "\t#" in entry.value
        value = row.read(entry.value)
        if value is None:
            block.refused.add(entry.key)
            coming = "; it is not in this version" if entry.value == row.later != "" else ""
            comment = f"; {_COMMENTS}" if is_commented else ""
            reason = f"found {shown(entry.value)}{coming}; allowed: {row.allowed}{comment}"
            if SECTIONS[section.path].as_text:  # for a program that may be newer than this table
                block.given[entry.key], block.places[entry.key] = entry.value, entry.place
                block.warning(entry.key, reason)
            else:
                keys.report.error(entry.place, f"{entry.path}.{entry.key}", reason)
            continue
        block.given[entry.key] = value
        block.places[entry.key] = entry.place
        if is_commented:  # a text keeps it, as in Corosync; its value is not shown
            reason = f"` #` and the text after it are part of the value; {_COMMENTS}"
            block.warning(entry.key, reason)
    return block


def _add_log(keys: KeyMap, block: Block) -> None:
    """A logging section must say whom it is about; about the daemon itself it joins `logging`."""
    required = "name" if block.path == "logging.logging_daemon" else "subsys"
    for key in {required} | ({"subsys"} & set(block.given)):
        name = block.text(key)
        raw = name.encode("utf-8", "surrogateescape")
        if not 1 <= len(raw) <= _LOG_NAME_BYTES_MAX or not NAME_BYTES.issuperset(raw):
            block.error(key, f"found {shown(name)}; allowed: 1..63 of A-Z a-z 0-9 . _ / : -")
    daemon, subsystem = block.given.get("name", _DAEMON), block.given.get("subsys")
    if daemon == _DAEMON:
        block.given.pop("name", None)
        block.path = "logging" if subsystem is None else "logging.logger_subsys"
        keys.add(block.path if subsystem is None else f"{block.path}.{subsystem}", block)
    else:
        which = daemon if subsystem is None else f"{daemon}.{subsystem}"
        keys.add(f"{block.path}.{which}", block)


# -- what is unknown -------------------------------------------------------------------------------


def _keep_unknown(section: Section, keys: KeyMap, told: set[str]) -> None:
    """Warn once about the outermost unknown section, and about keys outside of any section."""
    report, path = keys.report, section.path
    for entry in section.entries:
        if not path:
            report.warning(entry.place, shown(entry.key), "key outside of any section is ignored")
        if entry.key != _MISPLACED_SECRET:
            keys.unknown[f"{path}.{entry.key}" if path else entry.key] = entry.value
    labels = path.split(".")
    if path and not any(".".join(labels[:count]) in told for count in range(1, len(labels))):
        told.add(path)
        hint = "" if report.is_full else nearest(path, SECTIONS)
        report.warning(section.place, shown(path), f"unknown section is ignored{hint}")


def _tell_unknown_key(entry: Entry, report: Diagnostics) -> None:
    row, what = SECTIONS[entry.path], f"{entry.path}.{shown(entry.key)}"
    if row.closed:
        report.error(entry.place, what, f"unknown key; allowed: {', '.join(row.keys)}")
        return
    hint = "" if report.is_full else _elsewhere(entry.key) or nearest(entry.key, row.keys)
    report.warning(entry.place, what, f"unknown key is ignored{hint}")


def _elsewhere(name: str) -> str:
    path = next((path for path in SECTIONS if find(path, name) is not None), "")
    return f"; it belongs into section {path}" if path else ""


def nearest(word: str, known: Iterable[str]) -> str:
    """What may have been meant by an unknown word, as the end of a sentence; or nothing."""
    from difflib import get_close_matches  # for files with mistakes only

    names = list(known)
    found = get_close_matches(word, names, n=1)
    if not found and len(word) > 1:  # `id` for `nodeid`
        found = [name for name in names if name.endswith(word)]
    return f"; did you mean {found[0]}?" if found else ""


def warn_about_status(keys: KeyMap) -> None:
    """One warning names the keys that will matter later, one the keys that never will again."""
    later, obsolete = [], []
    for block in keys.blocks.values():
        for name, value in block.given.items():
            row = block.row(name)
            text = f"{block.path}.{name} ({block.places[name]})"
            if row.status is Status.OBSOLETE:
                obsolete.append(text)
            elif row.status is Status.LATER and _differs(value, row):
                later.append(text)
    for names, what in (
        (later, "accepted, without effect in this version"),
        (obsolete, "obsolete and ignored"),
    ):
        if names:
            keys.report.note(f"{keys.report.file}: {what}: {listed(names, _SHOWN_NAMES_MAX)}")


def _differs(value: int | str, row: Directive) -> bool:
    """Whether the value asks for something else than what happens without the key."""
    default = "" if row.default is None else row.default
    if value == 0 and row.zero_is_default:
        return False
    if isinstance(value, str) and set(row.choices) >= {"yes", "on"}:
        return _SAME_WORD.get(value, value) != _SAME_WORD.get(str(default), default)
    return value != default
