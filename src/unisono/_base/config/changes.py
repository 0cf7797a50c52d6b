"""Changes: what a running daemon does with a configuration that was read again.

Corosync:    corosync exec/totemconfig.c (totemconfig_reload and its list of keys that stay).
Invariants:  the directive that a field of the settings names decides whether the field can change
             while the daemon runs; one that names none stays. A secret is never shown.
"""

from dataclasses import dataclass, fields, is_dataclass, replace
from typing import Any, Final, NamedTuple, TypeVar
from zlib import crc32

from unisono._base.config.schema import SECTIONS, find
from unisono._base.config.settings import KNET, LinkSettings, NodeSettings, Settings
from unisono._base.ids import MS

_Part = TypeVar("_Part")
_ADDRESSES: Final = "nodelist.node.ringN_addr"
RESTART_TOGETHER: Final = (
    "must be the same on all nodes: stop unisonod on all nodes, then start it on all"
)


class Change(NamedTuple):
    """One directive that is not as it was; values as people read them, "" where there is none."""

    directive: str
    before: str
    after: str

    @property
    def words(self) -> str:
        """One line for people."""
        if not (self.before or self.after):
            return f"{self.directive} is another"
        return f"{self.directive}: {self.before or 'nothing'} -> {self.after or 'nothing'}"


@dataclass(frozen=True, slots=True)
class Changes:
    """`settings` hold from now on: those of before, with all that can change put in."""

    settings: Settings
    applied: tuple[Change, ...] = ()
    refused: tuple[Change, ...] = ()
    """These take effect when the daemon is started again."""


def must_agree(directive: str) -> bool:
    """Whether nodes with different values of it (`totem.interface 1 mcastport`) cannot talk."""
    section, _, name = directive.replace(" ", ".").rpartition(".")
    row = find(section.rstrip(".0123456789"), name)
    return row is not None and row.common


def compare(running: Settings, read: Settings) -> Changes:
    """What comes of `read` for a daemon that runs with `running`."""
    return _Comparison(is_knet=running.transport.kind == KNET).settings(running, read)


def fingerprint(settings: Settings) -> int:
    """Equal where that is equal which all members should have: the ring's settings and the votes.

    Defaults do not count, so that a later version with one more setting has the same. Never 0.
    """
    shared: list[object] = [sorted((node.node_id, node.votes) for node in settings.nodes)]
    for part in (settings.ring, settings.quorum):
        shared += [
            (field.name, value)
            for field in fields(part)
            if "directive" in field.metadata
            and (value := getattr(part, field.name)) != field.default
        ]
    return crc32(repr(shared).encode()) or 1


class _Comparison:
    __slots__ = ("_applied", "_is_knet", "_refused")

    def __init__(self, *, is_knet: bool) -> None:
        self._is_knet = is_knet
        self._applied: dict[Change, None] = {}
        self._refused: dict[Change, None] = {}

    def settings(self, running: Settings, read: Settings) -> Changes:
        kept = self._part(running, read)
        fixed = {name: value for name, value in running.keys.items() if not value.reload}
        keys = {name: value for name, value in read.keys.items() if value.reload} | fixed
        kept = replace(kept, nodes=self._nodes(running, read), keys=keys, texts=read.texts)
        return Changes(kept, tuple(self._applied), tuple(self._refused))

    def _part(self, before: _Part, after: _Part, which: str = "", fixed: str = "") -> _Part:
        """`before`, with what can change as it is in `after`; `which` of several sections it is."""
        changed: dict[str, Any] = {}
        for field in fields(before):  # type: ignore[arg-type]  # a dataclass, always
            old, new = getattr(before, field.name), getattr(after, field.name)
            directive = field.metadata.get("directive")
            if old == new:
                continue
            if field.name == "links":
                changed["links"] = self._links(old, new)
            elif is_dataclass(old) and is_dataclass(new):
                changed[field.name] = self._part(old, new)
            elif directive is not None:
                words = _words(field.name, old), _words(field.name, new)
                if self._note(directive, *words, which, is_fixed=directive == fixed):
                    changed[field.name] = new
        return replace(before, **changed)  # type: ignore[type-var]  # as above

    def _note(
        self, directive: str, before: str, after: str, which: str = "", *, is_fixed: bool = False
    ) -> bool:
        """Keep a change; whether it takes effect."""
        section, _, name = directive.rpartition(".")
        row = SECTIONS[section].keys.get(name)  # none for a section as a whole
        if row is not None and row.is_secret:
            before = after = ""
        can_change = not is_fixed and (row is None or row.can_change(is_knet=self._is_knet))
        change = Change(f"{section} {which} {name}" if which else directive, before, after)
        (self._applied if can_change else self._refused)[change] = None
        return can_change

    def _links(
        self, before: tuple[LinkSettings, ...], after: tuple[LinkSettings, ...]
    ) -> tuple[LinkSettings, ...]:
        """With knet links come and go; with ust a new one begins when the daemon does."""
        new = {link.number: link for link in after}
        kept = []
        for link in before:
            number = str(link.number)
            there = new.pop(link.number, None)
            if there is not None:
                kept.append(self._part(link, there, number))
            elif not self._note("totem.interface.linknumber", number, "", number):
                kept.append(link)
        for link in new.values():
            number = str(link.number)
            if self._note("totem.interface.linknumber", "", number, number):
                kept.append(link)
        return tuple(sorted(kept, key=lambda link: link.number))

    def _nodes(self, running: Settings, read: Settings) -> tuple[NodeSettings, ...]:
        old = {node.node_id: node for node in running.nodes}
        new = {node.node_id: node for node in read.nodes}
        for node_id in old.keys() - new.keys() - {running.node_id}:
            self._note(_ADDRESSES, old[node_id].where, "", str(node_id))
        kept = []
        for node_id, node in new.items():
            known = old.get(node_id)
            if known is None:
                self._note(_ADDRESSES, "", node.where, str(node_id))
                kept.append(node)
            else:  # sockets are bound to our own addresses; config.running_nodes keeps knet's
                is_bound = node_id == running.node_id and not self._is_knet
                fixed = _ADDRESSES if is_bound else ""
                kept.append(self._part(known, node, str(node_id), fixed))
        if running.node_id not in new:  # refused with the node id
            kept.append(old[running.node_id])
        return tuple(kept)


def _words(name: str, value: object) -> str:
    """As it would stand in the file."""
    match value:
        case bool():
            return "yes" if value else "no"
        case int() if name.endswith("_ns"):
            return f"{value // MS} ms"
        case bytes():
            return value.hex()
        case tuple() | frozenset():
            listed = sorted(value) if isinstance(value, frozenset) else value
            return " ".join(str(getattr(one, "subsystem", one)) for one in listed)
        case _:
            return str(value)
