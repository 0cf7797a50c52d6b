"""Reload: the configuration is read again on every node, and holds everywhere from one place on.

Interface:   kind reload of the group "unisono" (wire.service.reload); Corosync's reload_config.
Corosync:    corosync exec/cfg.c, where each node reloads for itself and nobody hears of failures.
Invariants:  on a ring of Unisono members all files are good, or nothing changes anywhere; what
             changes does so where the last member's report is delivered. Where a ring forms, its
             members come to hold the same, or say who does not. Whoever asked hears from all.
Must not:    reads a file: the daemon does, away from the ring's path.
"""

from collections import Counter, deque
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final, NamedTuple, TypeAlias

from unisono._base.config.changes import Change, Changes, compare, fingerprint
from unisono._base.config.reload_interface import (
    ConfigurationRead,
    CryptoStep,
    ReadConfiguration,
    SettingsChanged,
)
from unisono._base.config.settings import Settings
from unisono._base.errors import CsError
from unisono._base.ids import NodeId
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Delivered, Guarantee, Multicast
from unisono._base.wire.service import extension
from unisono._base.wire.service.cfg import encode_crypto_reconfig, encode_reload_config
from unisono._base.wire.service.header import GROUP_EXTENSION
from unisono._base.wire.service.reload import Report, decode_reload, encode_proposal, encode_report
from unisono._engine.agreement import Agreement, prevailing
from unisono._engine.limits import RELOAD_TRIES_MAX
from unisono._engine.services.service import ServiceContext

LONE_READINGS_MAX: Final = 2
_CRYPTO_SALT: Final = b"unisono/reload/knet"
_CRYPTO_BYTES: Final = 8
_UNCHANGED: Final = "nothing was changed on any node"
Answer: TypeAlias = Callable[[CsError, dict[str, Any]], None]
"""Takes how a reload ended: OK, INVALID_PARAM or TRY_AGAIN, and what each node reported."""


class _Proposed(Agreement[Report]):
    """A reload that a member has proposed: equal everywhere, but for what was read here."""

    __slots__ = ("changes", "number", "ticket")

    def __init__(self, members: tuple[NodeId, ...], number: int, ticket: int) -> None:
        super().__init__(members)
        self.number = number
        self.ticket = ticket
        """Of the reading of this node's file."""
        self.changes: Changes | None = None
        """What it gave, if the file is good."""


class _Asked:
    """A reload that somebody of this node wants."""

    __slots__ = ("answers", "number", "reports", "tries")

    def __init__(self, answers: list[Answer]) -> None:
        self.answers = answers
        self.number = 0
        """Under which it was proposed; 0: it is to be, once the services agree."""
        self.reports: dict[NodeId, Report] = {}
        self.tries = 1


class _Write(NamedTuple):
    """A client of this node sets a key that the daemon goes by, or deletes it (None)."""

    name: str
    text: str | None
    answer: Callable[[CsError], None]


class Reload:
    """Reloads of one node: those that it proposes and those that it follows."""

    __slots__ = (
        "_answers", "_asked", "_context", "_in_doubt", "_lone", "_number", "_proposed", "_ticket",
        "_writes", "_writing", "_written", "differing",
    )  # fmt: skip

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._answers: list[Answer] = []
        """Who waits for the next reload."""
        self._asked: _Asked | None = None
        self._number = 0
        self._proposed: dict[NodeId, _Proposed] = {}
        """By the node that proposed it."""
        self._in_doubt: Changes | None = None
        """Found good before the ring broke: the last report may have come to others only."""
        self._ticket = 0
        self._lone: set[int] = set()
        """Readings for a Corosync member's order, on which nobody reports."""
        self._written: dict[str, str | None] = {}
        """What clients have set since the file was read: it goes before the file."""
        self._writes: deque[_Write] = deque()
        """One after the other, at most one of each client."""
        self._writing = 0
        """The ticket of the reading for the first of them."""
        self.differing: list[NodeId] = []
        """Members whose settings were others than the rest's when all were compared last."""

    # -- what local people want --------------------------------------------------------------------

    @property
    def is_under_way(self) -> bool:
        """Whether somebody wants one, or a file is being read for one."""
        return bool(self._asked or self._proposed or self._lone)

    @property
    def is_known(self) -> bool:
        """Whether the file was ever read again since the start."""
        return bool(self._ticket or self._asked)

    def ask(self, answer: Answer) -> None:
        """Begin a reload, or have one follow the one that runs: files may have changed since."""
        self._answers.append(answer)
        self._propose()

    def _propose(self) -> None:
        """Propose what was asked for, perhaps once more, if the members agree."""
        if not self._context.is_agreed:
            return
        if self._asked is None and self._answers:
            self._asked, self._answers = _Asked(self._answers), []
        asked = self._asked
        if asked is None or asked.number:
            return
        self._number += 1
        asked.number = self._number
        if self._context.all_unisono:
            self._say(encode_proposal(asked.number))
        else:
            self._context.multicast(encode_reload_config(self._context.node_id))

    def _propose_anew(self, asked: _Asked) -> None:
        """The membership has changed, or another node's settings have come to hold meanwhile."""
        asked.number = 0
        asked.tries += 1
        if asked.tries > RELOAD_TRIES_MAX:
            self._end(asked, CsError.TRY_AGAIN, "something else changed again and again")
        else:
            self._propose()

    def _end(self, asked: _Asked, error: CsError, text: str) -> None:
        self._asked = None
        nodes = {node: report.body for node, report in sorted(asked.reports.items())}
        outcome = {"is_applied": error is CsError.OK, "text": text, "nodes": nodes}
        for answer in asked.answers:
            answer(error, outcome)
        self._propose()

    # -- keys that clients write -------------------------------------------------------------------

    def write(self, name: str, text: str | None, answer: Callable[[CsError], None]) -> None:
        """Let the key's value (None: its default) hold on this node until the next reload.

        It is checked as if it stood in the file. INVALID_PARAM when it cannot be; the log says why.
        """
        self._writes.append(_Write(name, text, answer))
        self._write_next()

    def _write_next(self) -> None:
        if self._writes and not self._writing:
            name, text, _ = self._writes[0]
            self._writing = self._read(self._written | {name: text})

    def _end_write(self, found: ConfigurationRead) -> None:
        name, text, answer = self._writes.popleft()
        self._writing = 0
        if found.changes is None:
            answer(CsError.INVALID_PARAM)
        else:  # what the files want changed by a restart was told when they were read
            changes = replace(found.changes, refused=())
            self._apply(changes, self._written | {name: text})
            answer(CsError.OK)
        self._write_next()

    # -- another ring ------------------------------------------------------------------------------

    def change(self) -> None:
        """Another configuration: nobody goes on with what was proposed in the one before."""
        good = [each for each in self._proposed.values() if each.changes is not None]
        if good:
            self._in_doubt = max(good, key=lambda each: len(each.reports)).changes
            self._note_held()
        self._proposed.clear()
        if self._asked is not None and self._asked.number:
            self._propose_anew(self._asked)

    def resume(self) -> None:
        """The services agree: members that were apart get the same settings, or are named."""
        context = self._context
        self.differing = []
        if context.all_unisono:
            active = self._compare(
                {node: hello.settings for node, hello in context.hellos.reports.items()}
            )
            own = context.settings_held
            if self._in_doubt is not None and own.active != active and own.next == active:
                self._apply(self._in_doubt)
        self._propose()

    def _compare(self, held: Mapping[NodeId, extension.SettingsHeld]) -> int:
        """Name the members that differ from the rest; the fingerprint that prevails."""
        active: int = prevailing(held.values())
        self.differing = sorted(
            node for node, its in held.items() if active not in (its.active, its.next)
        )
        if self.differing:
            self._context.on_log(LogEvent.SETTINGS_DIFFER, text=", ".join(map(str, self.differing)))
        return active

    # -- messages ----------------------------------------------------------------------------------

    def on_extension(self, event: Delivered) -> None:
        """A proposal or a report. WireError."""
        origin, message = event.origin, decode_reload(extension.decode_body(event.payload))
        if isinstance(message, Report):
            proposed = self._proposed.get(message.leader)
            if proposed is not None and proposed.number == message.number:
                if proposed.report(origin, message) and proposed.is_complete:
                    self._decide(message.leader, proposed)
        else:
            self._context.on_log(LogEvent.RELOAD_ORDERED, origin)
            members, ticket = self._context.members, self._read()
            self._proposed[origin] = _Proposed(members, message.number, ticket)

    def _decide(self, leader: NodeId, proposed: _Proposed) -> None:
        """All have reported: every member is here at the same place of the order."""
        del self._proposed[leader]
        asked, me = self._asked, self._context.node_id
        is_own = leader == me and asked is not None and asked.number == proposed.number
        if is_own and asked is not None:
            asked.reports = proposed.reports
        apart = _cut_off(proposed.reports)
        if apart or not all(report.is_good for report in proposed.reports.values()):
            if apart:
                self._context.on_log(LogEvent.CONFIGURATION_REFUSED, text=apart)
            self._context.on_log(LogEvent.RELOAD_DROPPED, leader)
            if is_own and asked is not None:
                text = f"{apart}; {_UNCHANGED}" if apart else _UNCHANGED
                self._end(asked, CsError.INVALID_PARAM, text)
            return
        # What was read for other proposals may be older than this: all nodes read it again.
        is_void = me in self._proposed
        self._proposed.clear()
        if proposed.changes is not None:
            self._apply(proposed.changes)
        self._compare(
            {
                node: extension.SettingsHeld(report.body["settings"])
                for node, report in proposed.reports.items()
                if report.body["settings"]
            }
        )
        if is_own and asked is not None:
            self._end(asked, CsError.OK, "")
        elif is_void and asked is not None:
            self._propose_anew(asked)

    def on_reload_config(self, origin: NodeId) -> None:
        """Corosync's order: each node reads and changes for itself."""
        self._context.on_log(LogEvent.RELOAD_ORDERED, origin)
        # One that is under way may have read too early; one that waits will not.
        if len(self._lone) < LONE_READINGS_MAX:
            self._lone.add(self._read())

    def _say(self, body: bytes) -> None:
        # Safe: nobody goes ahead with a report that the others may never get.
        message = Multicast(GROUP_EXTENSION, extension.encode_reload(body), Guarantee.SAFE)
        self._context.effects.append(message)

    # -- the file ----------------------------------------------------------------------------------

    def _read(self, written: dict[str, str | None] | None = None) -> int:
        """Have the files read, or put what was `written` on top of what holds."""
        self._ticket += 1
        running = None if written is None else self._context.settings
        self._context.effects.append(ReadConfiguration(self._ticket, written or {}, running))
        return self._ticket

    def read(self, found: ConfigurationRead) -> None:
        """The daemon has read the file."""
        ticket = found.ticket
        reading = [each for each in self._proposed.items() if each[1].ticket == ticket]
        is_write = ticket == self._writing
        if not reading and ticket not in self._lone and not is_write:
            return  # another configuration came, or another proposal of that node
        for problem in found.problems:
            self._context.on_log(LogEvent.CONFIGURATION_REFUSED, text=problem)
        if is_write:
            self._end_write(found)
            return
        for leader, proposed in reading:
            proposed.changes = found.changes
            self._say(encode_report(_report(leader, proposed.number, found)))
        if ticket in self._lone:
            self._lone.remove(ticket)
            if found.changes is not None:
                self._apply(found.changes)
            self._on_own_end(found)

    def _on_own_end(self, found: ConfigurationRead) -> None:
        """Among Corosync members the own file is all that a node knows of."""
        asked = self._asked
        if asked is None or not asked.number or self._context.all_unisono:
            return
        me = self._context.node_id
        asked.reports = {me: _report(me, asked.number, found)}
        good = found.changes is not None
        text = "what the other nodes did is in their logs: not all of them are Unisono"
        self._end(asked, CsError.OK if good else CsError.INVALID_PARAM, text)

    def _apply(self, changes: Changes, written: dict[str, str | None] | None = None) -> None:
        # Others may have come to hold since these were read, by a client's hand: that ends here.
        found = compare(self._context.settings, changes.settings)
        changes = replace(found, refused=changes.refused)
        former, knet = self._context.settings.transport.knet, changes.settings.transport.knet
        self._context.settings = changes.settings
        self._written = written or {}
        self._in_doubt = None
        self._note_held()
        for service in self._context.services:
            service.reconfigure()
        self._context.effects.append(SettingsChanged(changes))
        if former is not None and knet is not None and former.crypto != knet.crypto:
            self._context.multicast(encode_crypto_reconfig(CryptoStep.SWITCH), Guarantee.SAFE)
        if self._writing:  # it was read with the texts of before
            self._writing = 0
            self._write_next()

    def _note_held(self) -> None:
        """What the others are told when the next ring forms."""
        held = self._context.settings_held
        active = fingerprint(self._context.settings)
        previous = held.active if active != held.active else held.previous
        following = fingerprint(self._in_doubt.settings) if self._in_doubt is not None else 0
        self._context.settings_held = extension.SettingsHeld(active, following, previous)


def _cut_off(reports: Mapping[NodeId, Report]) -> str:
    """Whose packets the others could not read any more, in words; empty if all could go on."""
    crypto = {node: its for node, report in reports.items() if (its := report.body["crypto"])}
    if len(set(crypto.values())) < 2:
        return ""
    usual = max(sorted(crypto.values()), key=Counter(crypto.values()).__getitem__)
    nodes = ", ".join(str(node) for node in sorted(crypto) if crypto[node] != usual)
    return (
        "crypto_cipher, crypto_hash or the key of knet would not be the same on all nodes; "
        f"different: {nodes}"
    )


def _crypto_fingerprint(settings: Settings) -> str:
    """Equal where nodes can read each other's packets over knet; empty with other transports."""
    knet = settings.transport.knet
    if knet is None:
        return ""
    from unisono._base.crypto.hashing import hmac_sha256  # with `cryptography`, as knet itself

    return hmac_sha256(_CRYPTO_SALT, repr(knet.crypto).encode())[:_CRYPTO_BYTES].hex()


def _report(leader: NodeId, number: int, found: ConfigurationRead) -> Report:
    applied: list[list[str]] = []
    refused: list[list[str]] = []
    settings, crypto = 0, ""
    if found.changes is not None:
        applied, refused = _lists(found.changes.applied), _lists(found.changes.refused)
        settings = fingerprint(found.changes.settings)
        crypto = _crypto_fingerprint(found.changes.settings)
    body = {
        "applied": applied,
        "refused": refused,
        "problems": list(found.problems),
        "settings": settings,
        "crypto": crypto,
    }
    return Report(leader, number, found.changes is not None, body)


def _lists(changes: tuple[Change, ...]) -> list[list[str]]:
    return [list(change) for change in changes]
