"""Cluster-wide reload of the configuration.

If all members run Unisono, a reload is atomic. One node proposes it (see `wire.service.reload`),
and every member reads its file and multicasts a report. If all reports are good, each member
applies the new settings when the last report is delivered; otherwise nothing changes anywhere. The
requester receives every member's report. When a ring forms, the members compare fingerprints and
either converge on the same settings or log which nodes differ.

With Corosync members, its reload_config message is used instead (exec/cfg.c): each node reloads
independently and failures are not reported to the others.

The daemon reads the files, so that disk I/O never blocks the ring.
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
"""A callback that receives a reload's result (OK, INVALID_PARAM or TRY_AGAIN) and node reports."""


class _Proposed(Agreement[Report]):
    """A proposed reload. All fields except `ticket` and `changes` are identical on every member."""

    __slots__ = ("changes", "number", "ticket")

    def __init__(self, members: tuple[NodeId, ...], number: int, ticket: int) -> None:
        super().__init__(members)
        self.number = number
        self.ticket = ticket
        """The id of the local configuration read for this proposal."""
        self.changes: Changes | None = None
        """The result of the local read, or None if it is pending or the file is invalid."""


class _Asked:
    """A reload that was requested on this node."""

    __slots__ = ("answers", "number", "reports", "tries")

    def __init__(self, answers: list[Answer]) -> None:
        self.answers = answers
        self.number = 0
        """The proposal number, or 0 while the request waits for synchronisation to finish."""
        self.reports: dict[NodeId, Report] = {}
        self.tries = 1


class _Write(NamedTuple):
    """A local client's write to a CMAP key that backs a setting. A `text` of None deletes the key."""

    name: str
    text: str | None
    answer: Callable[[CsError], None]


class Reload:
    """The coordinator of the reloads that this node proposes or takes part in."""

    __slots__ = (
        "_answers", "_asked", "_context", "_in_doubt", "_lone", "_number", "_proposed", "_ticket",
        "_writes", "_writing", "_written", "differing",
    )  # fmt: skip

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._answers: list[Answer] = []
        """The callbacks that wait for the next reload to start."""
        self._asked: _Asked | None = None
        self._number = 0
        self._proposed: dict[NodeId, _Proposed] = {}
        """The open proposals, by proposing node."""
        self._in_doubt: Changes | None = None
        """Changes validated before the ring broke, which other members may already have applied."""
        self._ticket = 0
        self._lone: set[int] = set()
        """The tickets of reads triggered by Corosync's reload_config, which produce no report."""
        self._written: dict[str, str | None] = {}
        """The values that clients have set since the last reload. They override the file."""
        self._writes: deque[_Write] = deque()
        """The pending key writes, at most one per client. They are processed one at a time."""
        self._writing = 0
        """The read ticket of the write in progress, or 0."""
        self.differing: list[NodeId] = []
        """The members whose settings differed from the rest at the last comparison."""

    # -- local requests ----------------------------------------------------------------------------

    @property
    def is_under_way(self) -> bool:
        """Whether a reload has been requested or is reading a file."""
        return bool(self._asked or self._proposed or self._lone)

    @property
    def is_known(self) -> bool:
        """Whether a reload has been attempted since the daemon started."""
        return bool(self._ticket or self._asked)

    def ask(self, answer: Answer) -> None:
        """Start a reload, or queue one if a reload is already running.

        The request cannot share a running reload, because the files may have changed since that one
        read them.
        """
        self._answers.append(answer)
        self._propose()

    def _propose(self) -> None:
        """Propose the pending request, unless the services are still synchronising."""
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
        """Retry a proposal that a membership change or a concurrent reload has invalidated."""
        asked.number = 0
        asked.tries += 1
        if asked.tries > RELOAD_TRIES_MAX:
            self._end(
                asked,
                CsError.TRY_AGAIN,
                f"gave up after {RELOAD_TRIES_MAX} attempts, each interrupted by a membership "
                "change or another reload",
            )
        else:
            self._propose()

    def _end(self, asked: _Asked, error: CsError, text: str) -> None:
        self._asked = None
        nodes = {node: report.body for node, report in sorted(asked.reports.items())}
        outcome = {"is_applied": error is CsError.OK, "text": text, "nodes": nodes}
        for answer in asked.answers:
            answer(error, outcome)
        self._propose()

    # -- key writes --------------------------------------------------------------------------------

    def write(self, name: str, text: str | None, answer: Callable[[CsError], None]) -> None:
        """Override a setting on this node until the next reload.

        A `text` of None selects the default. The value is validated as if it were in the
        configuration file. If it is invalid, the callback receives INVALID_PARAM and the reason is
        logged.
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
        else:  # changes that need a restart were already reported when the files were read
            changes = replace(found.changes, refused=())
            self._apply(changes, self._written | {name: text})
            answer(CsError.OK)
        self._write_next()

    # -- membership changes ------------------------------------------------------------------------

    def change(self) -> None:
        """Abandon all proposals of the previous membership, and retry this node's own."""
        good = [each for each in self._proposed.values() if each.changes is not None]
        if good:
            self._in_doubt = max(good, key=lambda each: len(each.reports)).changes
            self._note_held()
        self._proposed.clear()
        if self._asked is not None and self._asked.number:
            self._propose_anew(self._asked)

    def resume(self) -> None:
        """Reconcile settings after synchronisation, then propose any pending reload."""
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
        """Return the prevailing fingerprint, and log the members that differ from it."""
        active: int = prevailing(held.values())
        self.differing = sorted(
            node for node, its in held.items() if active not in (its.active, its.next)
        )
        if self.differing:
            self._context.on_log(LogEvent.SETTINGS_DIFFER, text=", ".join(map(str, self.differing)))
        return active

    # -- messages ----------------------------------------------------------------------------------

    def on_extension(self, event: Delivered) -> None:
        """Handle a reload proposal or report, raising WireError if it is malformed."""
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
        """Apply or drop a proposal after its last report. Every member decides the same way."""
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
        # Concurrent proposals may have read older files, so they have to start over.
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
        """Handle Corosync's reload_config by reloading this node independently."""
        self._context.on_log(LogEvent.RELOAD_ORDERED, origin)
        # A running read may have missed the change, but a queued read will see it.
        if len(self._lone) < LONE_READINGS_MAX:
            self._lone.add(self._read())

    def _say(self, body: bytes) -> None:
        # Use safe delivery, so that no member acts on a report that others may never receive.
        message = Multicast(GROUP_EXTENSION, extension.encode_reload(body), Guarantee.SAFE)
        self._context.effects.append(message)

    # -- reading and applying ----------------------------------------------------------------------

    def _read(self, written: dict[str, str | None] | None = None) -> int:
        """Ask the daemon to read the configuration, and return the ticket of the request.

        If `overrides` is given, it is applied to the running settings instead.
        """
        self._ticket += 1
        running = None if written is None else self._context.settings
        self._context.effects.append(ReadConfiguration(self._ticket, written or {}, running))
        return self._ticket

    def read(self, found: ConfigurationRead) -> None:
        """Handle the result of a configuration read."""
        ticket = found.ticket
        reading = [each for each in self._proposed.items() if each[1].ticket == ticket]
        is_write = ticket == self._writing
        if not reading and ticket not in self._lone and not is_write:
            return  # superseded by a membership change or a newer proposal from the same node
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
        """Complete a local request in a mixed ring, where only this node's result is known."""
        asked = self._asked
        if asked is None or not asked.number or self._context.all_unisono:
            return
        me = self._context.node_id
        asked.reports = {me: _report(me, asked.number, found)}
        good = found.changes is not None
        text = "some members do not run Unisono; see their logs for the result on those nodes"
        self._end(asked, CsError.OK if good else CsError.INVALID_PARAM, text)

    def _apply(self, changes: Changes, written: dict[str, str | None] | None = None) -> None:
        # Recompute the difference: a client may have changed settings since the read.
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
        if self._writing:  # that read used the old overrides, so repeat it
            self._writing = 0
            self._write_next()

    def _note_held(self) -> None:
        """Update the settings fingerprints that are announced when the next ring forms."""
        held = self._context.settings_held
        active = fingerprint(self._context.settings)
        previous = held.active if active != held.active else held.previous
        following = fingerprint(self._in_doubt.settings) if self._in_doubt is not None else 0
        self._context.settings_held = extension.SettingsHeld(active, following, previous)


def _cut_off(reports: Mapping[NodeId, Report]) -> str:
    """Return an error that names the nodes whose knet crypto settings differ, or "" if none do."""
    crypto = {node: its for node, report in reports.items() if (its := report.body["crypto"])}
    if len(set(crypto.values())) < 2:
        return ""
    usual = max(sorted(crypto.values()), key=Counter(crypto.values()).__getitem__)
    nodes = ", ".join(str(node) for node in sorted(crypto) if crypto[node] != usual)
    return (
        "knet crypto_cipher, crypto_hash or key would differ from the rest of the cluster on "
        f"nodes {nodes}"
    )


def _crypto_fingerprint(settings: Settings) -> str:
    """Return a digest of the knet crypto settings, or "" if the transport is not knet."""
    knet = settings.transport.knet
    if knet is None:
        return ""
    from unisono._base.crypto.hashing import hmac_sha256  # needs `cryptography`, as knet does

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
