"""Cluster-wide reload of the configuration.

If all members run Unisono, a reload is atomic. One node proposes it (see `wire.service.reload`),
and every member reads its file and multicasts a report. When the last report is delivered, each
member applies the new settings, or leaves if they no longer list it. If any report amounts to a
veto (see `vetoes`), nothing changes anywhere. The requester receives every member's report.
When a ring forms, the members compare fingerprints and either converge on the same settings or log
which nodes differ.

A reload that is vetoed or interrupted stays pending, and the members repeat it until their files
agree. Proxmox VE, for one, reloads only once, whether or not every node has the file by then. The
module `postponed` keeps quorum safe in the meantime.

A setting that cannot change at run time keeps its value, and is listed as awaiting a restart. A
node refuses a valid file only if it is a danger to quorum or communication. Corosync applies what
it can and ignores the rest, so this node also refuses on its behalf.

A partition can leave a member in doubt: it has voted for a file, and does not know whether the
others have applied it. It then needs a quorum under that file too, whatever becomes of its copy.

With Corosync members, its reload_config message is used instead (exec/cfg.c): each node reloads
independently and failures are not reported to the others. The requester therefore checks its own
file first, and a member that refuses a valid file also needs a quorum under both.

The daemon reads the files, so that disk I/O never blocks the ring.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any, Final, NamedTuple, TypeAlias

from unisono._base.errors import CsError
from unisono._base.ids import MS, SECOND, Nanos, NodeId
from unisono._base.limits import NODES_MAX
from unisono._base.log_events import LogEvent
from unisono.engine.agreement import Agreement, select_version
from unisono.engine.config.changes import (
    Change,
    Changes,
    ConfigurationRead,
    CryptoProposed,
    CryptoReloaded,
    CryptoStep,
    ReadConfiguration,
    SettingsChanged,
    compare,
    fingerprint,
    quorum_rules,
)
from unisono.engine.config.settings import Settings
from unisono.engine.ipc_interface import ShutDown
from unisono.engine.limits import RELOAD_ATTEMPTS_MAX
from unisono.engine.quorum import Electorate
from unisono.engine.ring_interface import Delivered, Guarantee, Multicast
from unisono.engine.services.config_version import log_older_versions
from unisono.engine.services.postponed import Postponement
from unisono.engine.services.service import ServiceContext
from unisono.engine.services.vetoes import (
    ERROR_LENGTH_MAX,
    Decision,
    Reports,
    corosync_problems,
    decide,
    find_obstacles,
    hazard_problems,
    make_report,
    may_remove,
    may_succeed_elsewhere,
    printable,
    votes_fingerprint,
)
from unisono.engine.services.votequorum import Votequorum
from unisono.engine.wire.service import extension
from unisono.engine.wire.service.cfg import encode_crypto_reconfig, encode_reload_config
from unisono.engine.wire.service.header import GROUP_EXTENSION
from unisono.engine.wire.service.reload import (
    AUTOMATIC,
    NO_LEADER,
    QuorumRules,
    Report,
    decode_reload,
    encode_proposal,
    encode_report,
)

UNCOORDINATED_READS_MAX: Final = 2
REPEAT_NS: Final = 2 * SECOND
"""The time between attempts at a pending reload."""
_STAGGER_NS: Final = 100 * MS
"""How much longer each member waits than the one before it, so that only one proposes."""
PENDING: Final = "the change is pending, and completes by itself once the files agree"
_INTERNAL: Final = ("rules", "nodes", "may_end")
"""The keys of a report that its requester does not need."""
ReloadCallback: TypeAlias = Callable[[CsError, dict[str, Any]], None]
"""A callback that receives a reload's result (OK, INVALID_PARAM or TRY_AGAIN) and node reports."""


_NO_DECISION: Final = Decision({}, frozenset())
_NO_QUORUM: Final = QuorumRules(0, 1, 0, is_pair=False, is_new=True, votes=())
"""The rules for a node that may have been removed, which no ring can satisfy."""


class Reload:
    """The coordinator of the reloads that this node proposes or takes part in."""

    __slots__ = (
        "_callbacks", "_context", "_in_doubt", "_number", "_overrides", "_proposals", "_request",
        "_ticket", "_uncoordinated_reads", "_write_ticket", "_writes", "differing", "error",
        "_configured", "pending", "postponement", "repeat_at", "_repeat_ticket", "_stopping",
    )  # fmt: skip

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._callbacks: list[ReloadCallback] = []
        """The callbacks that wait for the next reload to start."""
        self._request: _ReloadRequest | None = None
        self._number = 0
        self._proposals: dict[NodeId, _OpenProposal] = {}
        """The open proposals, by proposing node."""
        self._in_doubt: Changes | None = None
        """Changes validated before the ring broke, which other members may already have applied."""
        self.postponement = Postponement(context)
        self.repeat_at: Nanos | None = None
        """The time at which to call `repeat`, or None."""
        self._stopping: set[NodeId] = set()
        """The members that have been killed, or have announced their shutdown."""
        self._repeat_ticket = 0
        """The ticket of the read that repeats a pending reload in a mixed ring, or 0."""
        self.error = ""
        """Why the last reload was refused, or "" if it was applied."""
        self.pending: tuple[Change, ...] = ()
        """The changes of the last applied reload that await a restart."""
        self._configured = context.settings
        """The running settings, with the values from the file for `pending`."""
        self._ticket = 0
        self._uncoordinated_reads: set[int] = set()
        """The tickets of reads triggered by Corosync's reload_config, which produce no report."""
        self._overrides: dict[str, str | None] = {}
        """The values that clients have set since the last reload. They override the file."""
        self._writes: deque[_Write] = deque()
        """The pending key writes, at most one per client. They are processed one at a time."""
        self._write_ticket = 0
        """The read ticket of the write in progress, or 0."""
        self.differing: list[NodeId] = []
        """The members whose settings differed from the rest at the last comparison."""

    # -- local requests ----------------------------------------------------------------------------

    @property
    def is_in_progress(self) -> bool:
        """Whether a reload has been requested or is reading a file."""
        is_proposed = any(not proposal.is_automatic for proposal in self._proposals.values())
        return bool(self._request or is_proposed or self._uncoordinated_reads)

    @property
    def has_started(self) -> bool:
        """Whether a reload has been attempted since the daemon started."""
        return bool(self._ticket or self._request)

    def start(self, callback: ReloadCallback) -> None:
        """Start a reload, or queue one if a reload is already running.

        The request cannot share a running reload, because the files may have changed since that one
        read them.
        """
        self._callbacks.append(callback)
        self._propose()

    def _propose(self) -> None:
        """Propose the pending request, unless the services are still synchronising."""
        if not self._context.is_synced:
            return
        if self._request is None and self._callbacks:
            self._request = _ReloadRequest(self._callbacks, self._context.members)
            self._callbacks = []
        request = self._request
        if request is None or request.number:
            return
        self._number += 1
        request.number = self._number
        if self._context.all_unisono:
            self._multicast(encode_proposal(request.number))
        else:
            request.check_ticket = self._request_read()

    def _retry(self, request: _ReloadRequest) -> None:
        """Retry a proposal that a membership change or a concurrent reload has invalidated."""
        request.number = request.check_ticket = 0
        request.attempts += 1
        if request.attempts > RELOAD_ATTEMPTS_MAX:
            self._finish(
                request,
                CsError.TRY_AGAIN,
                f"gave up after {RELOAD_ATTEMPTS_MAX} attempts, each interrupted by a membership "
                "change or another reload",
            )
        else:
            self._propose()

    def _finish(
        self, request: _ReloadRequest, error: CsError, text: str, decision: Decision = _NO_DECISION
    ) -> None:
        self._request = None
        nodes = {
            node: {key: value for key, value in report.body.items() if key not in _INTERNAL}
            for node, report in sorted(request.reports.items())
        }
        if self.postponement.is_pending:
            text = f"{text}; {PENDING}" if text else PENDING
        outcome = {
            "is_applied": error is CsError.OK,
            "is_pending": self.postponement.is_pending,
            "text": text,
            "nodes": nodes,
            "vetoes": decision.vetoes,
            "removed": [] if decision.vetoes else sorted(decision.removed),
        }
        for callback in request.callbacks:
            callback(error, outcome)
        self._propose()

    # -- pending reloads ---------------------------------------------------------------------------

    def repeat(self) -> None:
        """Attempt the pending reload again, unless an attempt is under way."""
        self.repeat_at = None
        if not self._context.all_unisono:
            self._repeat_ticket = self._request_read(is_repeated=True)
        elif not (self._proposals or self._request):
            self._number += 1
            self._multicast(encode_proposal(self._number | AUTOMATIC))

    def _schedule_repeat(self, delay_ns: int = REPEAT_NS) -> None:
        context, self.repeat_at = self._context, None
        if self.postponement.is_pending and context.is_synced:
            rank = sum(node <= context.node_id for node in context.members)
            self.repeat_at = Nanos(context.now + delay_ns + rank * _STAGGER_NS)

    def _repeat_uncoordinated(self, read: ConfigurationRead) -> None:
        """Follow this node's own file, since the members of a mixed ring cannot compare theirs."""
        changes = self._check(read, is_quiet=True).changes
        if changes is not None and changes.applied and not self._context.all_unisono:
            self.postponement.files[self._context.node_id] = self._rules(changes.settings)
            if self._context.is_quorate:
                self.postponement.end()
            self._apply(changes, is_fresh=True)
        self._schedule_repeat()

    def _rules(self, settings: Settings | None = None) -> QuorumRules:
        """Return how `settings`, or else the running settings, count votes."""
        context = self._context
        settings = settings or context.settings
        quorum = settings.quorum
        votes = sorted((node.node_id, node.votes) for node in settings.nodes)
        return QuorumRules(
            fingerprint=votes_fingerprint(settings),
            expected=quorum.expected_votes or sum(count for _, count in votes),
            device_votes=quorum.device_votes,
            is_pair=quorum.two_node,
            is_new=self._changes_quorum(settings),
            votes=tuple(votes or ((node, quorum.votes) for node in context.members)),
        )

    def _rivals(self) -> tuple[Electorate, ...]:
        return tuple(self.postponement.rivals(self._rules()))

    def _require_joint_quorum(self) -> None:
        votequorum, rivals = self._context.find(Votequorum), self._rivals()
        if rivals != votequorum.state.rivals:
            votequorum.require_joint_quorum(rivals)

    def _share_files(self) -> None:
        """Tell a new ring about the pending reload, before its members count their votes."""
        files = self.postponement.files
        bodies = [
            {"rules": rules, "nodes": [node for node in files if files[node] == rules]}
            for rules in sorted(set(files.values()))
        ]
        if self.postponement.former is not None:
            bodies.append({"rules": self.postponement.former, "nodes": []})
        for body in bodies:
            self._multicast(encode_report(Report(NO_LEADER, 0, True, body)), Guarantee.AGREED)

    def _adopt_files(self, report: Report) -> None:
        """Learn of a pending reload, which this node has missed or forgotten in a restart.

        A node that is quorate ignores this, because the sender may be the one that is out of date.
        """
        postponement, body = self.postponement, report.body
        state = self._context.find(Votequorum).state
        if state.verdict.quorate:
            return
        # If this node has started with the new file, the others' expected votes are the old ones.
        # With those, a minority of the new nodelist would be quorate.
        if body["rules"].is_new or body["rules"].fingerprint != self._rules().fingerprint:
            state.keeps_expected = True
        others = [node for node in body["nodes"] if node != self._context.node_id]
        postponement.involve(others[: max(0, NODES_MAX - len(postponement.files))], body["rules"])
        if not body["nodes"]:
            postponement.former = postponement.former or body["rules"]
        self._require_joint_quorum()

    # -- key writes --------------------------------------------------------------------------------

    def write(self, name: str, text: str | None, callback: Callable[[CsError], None]) -> None:
        """Override a setting on this node until the next reload.

        A `text` of None selects the default. The value is validated as if it were in the
        configuration file. If it is invalid, the callback receives INVALID_PARAM and the reason is
        logged.
        """
        self._writes.append(_Write({name: text}, callback))
        self._write_next()

    def resolve_names(self) -> None:
        """Derive the running settings again, to add the addresses that have become available."""
        if all(write.values for write in self._writes):
            self._writes.append(_Write({}, lambda _error: None))
            self._write_next()

    def _write_next(self) -> None:
        if self._writes and not self._write_ticket:
            self._write_ticket = self._request_read(self._overrides | self._writes[0].values)

    def _finish_write(self, result: ConfigurationRead) -> None:
        values, callback = self._writes.popleft()
        self._write_ticket = 0
        if result.changes is None:
            callback(CsError.INVALID_PARAM)
        else:
            if values or result.changes.applied:
                self._apply(result.changes, self._overrides | values)
            callback(CsError.OK)
        self._write_next()

    # -- membership changes ------------------------------------------------------------------------

    def on_node_stopping(self, node: NodeId) -> None:
        """Note a member that is not merely cut off, so that an ordered reload need not await it.

        `pvecm delnode` kills a node and reloads before the ring has noticed its absence.
        """
        if node in self._context.members:
            self._stopping.add(node)

    def on_membership_change(self, survivors: frozenset[NodeId]) -> None:
        """Postpone all proposals of the previous membership, and retry this node's own."""
        node_id, postponement = self._context.node_id, self.postponement
        valid = [item for item in self._proposals.values() if item.changes is not None]
        if valid:
            self._in_doubt = max(valid, key=lambda item: len(item.reports)).changes
            self._update_fingerprints()
        for proposal in self._proposals.values():
            postponement.involve(proposal.members, self._rules())
            postponement.record(proposal.reports, self._rules())
            if proposal.changes is not None:
                postponement.files[node_id] = self._rules(proposal.changes.settings)
            if may_succeed_elsewhere(proposal.reports, survivors | {node_id}):
                self._doubt(proposal)
        self._proposals.clear()
        self.repeat_at = None
        request = self._request
        if request is not None and request.number and self._context.all_unisono:
            request.members -= self._stopping
            postponement.involve(request.members, self._rules())
        self._stopping.clear()
        self._require_joint_quorum()
        self._share_files()
        if request is not None and request.number:
            self._retry(request)

    def _doubt(self, proposal: _OpenProposal) -> None:
        if proposal.changes is None or may_remove(proposal.reports, self._context.node_id):
            self.postponement.doubt = _NO_QUORUM
        elif self._changes_quorum(proposal.changes.settings):
            self.postponement.doubt = self._rules(proposal.changes.settings)

    def _changes_quorum(self, settings: Settings) -> bool:
        return quorum_rules(settings) != quorum_rules(self._context.settings)

    def resume(self) -> None:
        """Reconcile settings after synchronisation, then propose any pending reload."""
        context, postponement = self._context, self.postponement
        self.differing = []
        if context.all_unisono:
            active = self._compare(
                {node: hello.settings for node, hello in context.hellos.reports.items()}
            )
            own = context.settings_held
            if self._in_doubt is not None and own.active != active and own.next == active:
                self._apply(self._in_doubt)
        # A node that has restarted with a late file no longer knows that it owes a reload.
        if self.differing and postponement.missed.intersection(context.members):
            postponement.files.setdefault(context.node_id, self._rules())
        postponement.missed.difference_update(context.members)
        self._schedule_repeat(0)
        self._propose()

    def _compare(self, fingerprints: Mapping[NodeId, extension.SettingsFingerprints]) -> int:
        """Return the prevailing fingerprint, and log the members that differ from it."""
        active: int = select_version(fingerprints.values())
        self.differing = sorted(
            node for node, value in fingerprints.items() if active not in (value.active, value.next)
        )
        if self.differing:
            self._context.on_log(
                LogEvent.SETTINGS_DIFFER,
                self.differing[0],
                len(self.differing),
                ", ".join(map(str, self.differing)),
            )
        return active

    # -- messages ----------------------------------------------------------------------------------

    def on_extension(self, event: Delivered) -> None:
        """Handle a reload proposal or report, raising WireError if it is malformed."""
        origin, message = event.origin, decode_reload(extension.decode_body(event.payload))
        if isinstance(message, Report):
            if message.leader == NO_LEADER:
                self._adopt_files(message)
            proposal = self._proposals.get(message.leader)
            if proposal is not None and proposal.number == message.number:
                if proposal.report(origin, message) and proposal.is_complete:
                    self._decide(message.leader, proposal)
        else:
            proposal = _OpenProposal(self._context.members, message.number)
            if not proposal.is_automatic:
                self._context.on_log(LogEvent.RELOAD_ORDERED, origin)
            proposal.ticket = self._request_read(is_repeated=proposal.is_automatic)
            self._proposals[origin] = proposal

    def _own_request(self, leader: NodeId, proposal: _OpenProposal) -> _ReloadRequest | None:
        """Return the local request that `proposal` serves, if there is one."""
        request = self._request if leader == self._context.node_id else None
        return request if request is not None and request.number == proposal.number else None

    def _decide(self, leader: NodeId, proposal: _OpenProposal) -> None:
        """Apply, postpone or drop a proposal after its last report, as every member does."""
        del self._proposals[leader]
        request, node_id = self._own_request(leader, proposal), self._context.node_id
        if request is not None:
            request.reports = proposal.reports
        decision = decide(leader, proposal.reports)
        obstacles = find_obstacles(proposal.reports, decision)
        is_news = not proposal.is_automatic or obstacles != self.postponement.obstacles
        self._update_postponement(proposal.reports, decision, obstacles)
        if decision.vetoes:
            if is_news:
                self._log_vetoes(leader, decision.vetoes)
            self._require_joint_quorum()
            if request is not None:
                nodes = ", ".join(f"node {node}" for node in decision.vetoes)
                text = f"vetoed by {nodes}; {request.unchanged}"
                self._finish(request, CsError.INVALID_PARAM, text, decision)
            return
        # Concurrent proposals may have read older files, so they have to start over.
        own = self._proposals.get(node_id)
        superseded = self._own_request(node_id, own) if own is not None else None
        self._proposals.clear()
        if node_id in decision.removed:
            self._leave()
        elif proposal.changes is not None:
            # Applying undoes `corosync-quorumtool -e`, so a repetition does it only for a change.
            has_changed = proposal.changes.configured != self._configured or any(
                report.body["applied"] for report in proposal.reports.values()
            )
            # A node that ran an abandoned file for a while may have raised the expected votes.
            state = self._context.find(Votequorum).state
            is_raised = state.expected_votes > state.configured_votes
            has_changed |= is_raised and not self.postponement.is_pending
            if has_changed or not proposal.is_automatic:
                self._apply(proposal.changes, is_fresh=True)
                self._compare_reports(proposal.reports, decision.removed)
            else:
                self._in_doubt, self.error = None, ""
                self._update_fingerprints()
                self._require_joint_quorum()
            if proposal.is_automatic and not self.postponement.is_pending:
                self._context.on_log(LogEvent.RELOAD_ENDED, CsError.OK, text="done; files agree")
        if request is not None:
            self._finish(request, CsError.OK, "", decision)
        elif superseded is not None:
            self._retry(superseded)

    def _update_postponement(
        self, reports: Reports, decision: Decision, obstacles: dict[NodeId, str]
    ) -> None:
        """Record the outcome of an attempt, which ends the reload if nobody has to be awaited."""
        postponement = self.postponement
        was_pending = postponement.is_pending
        postponement.record(reports, self._rules())
        postponement.obstacles = obstacles
        may_end = any(report.body["may_end"] for report in reports.values())
        if not postponement.absent or (may_end and not decision.vetoes):
            postponement.forget_absent()
            if not obstacles:
                if was_pending:
                    postponement.remember_outsiders()
                postponement.end()
        for node in () if decision.vetoes else decision.removed:
            postponement.files.pop(node, None)
        self._schedule_repeat()

    def _log_vetoes(self, leader: NodeId, vetoes: dict[NodeId, str]) -> None:
        for node, reason in vetoes.items():
            self._context.on_log(LogEvent.RELOAD_VETOED, node, leader, reason)
        notice = [PENDING] if self.postponement.is_pending else []
        text = "; ".join(["nothing was changed", *notice])
        self._context.on_log(LogEvent.RELOAD_DROPPED, leader, text=text)
        self._set_error([*notice, *(f"node {node}: {reason}" for node, reason in vetoes.items())])

    def _compare_reports(self, reports: Reports, removed: frozenset[NodeId]) -> None:
        """Log the members whose files differ in ways that do not justify a veto."""
        bodies = {node: report.body for node, report in reports.items() if node not in removed}
        self._compare(
            {
                node: extension.SettingsFingerprints(body["settings"])
                for node, body in bodies.items()
            }
        )
        log_older_versions(
            self._context, {node: body["config_version"] for node, body in bodies.items()}
        )

    def _leave(self) -> None:
        reason = "this node has been removed from the nodelist: leaving the cluster"
        self._context.effects.append(ShutDown(reason=reason, clean=True, status=0))

    def on_reload_config(self, origin: NodeId) -> None:
        """Handle Corosync's reload_config by reloading this node independently."""
        self._context.on_log(LogEvent.RELOAD_ORDERED, origin)
        self._context.find(Votequorum).on_reload_ordered()
        # A running read may have missed the change, but a queued read will see it.
        if len(self._uncoordinated_reads) < UNCOORDINATED_READS_MAX:
            self._uncoordinated_reads.add(self._request_read())

    def _multicast(self, body: bytes, guarantee: Guarantee = Guarantee.SAFE) -> None:
        # Use safe delivery, so that no member acts on a report that others may never receive.
        message = Multicast(GROUP_EXTENSION, extension.encode_reload(body), guarantee)
        self._context.effects.append(message)

    # -- reading and applying ----------------------------------------------------------------------

    def _request_read(
        self, overrides: dict[str, str | None] | None = None, *, is_repeated: bool = False
    ) -> int:
        """Ask the daemon to read the configuration, and return the ticket of the request.

        If `overrides` is given, it is applied to the running settings instead.
        """
        self._ticket += 1
        running = None if overrides is None else self._context.settings
        effect = ReadConfiguration(self._ticket, overrides or {}, running, is_repeated=is_repeated)
        self._context.effects.append(effect)
        return self._ticket

    def on_configuration_read(self, result: ConfigurationRead) -> None:
        """Handle the result of a configuration read."""
        ticket, request = result.ticket, self._request
        if ticket == self._write_ticket:
            self._finish_write(self._check(result, is_write=True))
        elif request is not None and ticket == request.check_ticket:
            self._order_uncoordinated(request, self._check(result))
        elif ticket in self._uncoordinated_reads:
            self._uncoordinated_reads.remove(ticket)
            self._reload_uncoordinated(result)
        elif ticket == self._repeat_ticket:
            self._repeat_uncoordinated(result)
        # Any other read was superseded by a membership change or a newer proposal.
        for leader, proposal in list(self._proposals.items()):
            if proposal.ticket == ticket:
                self._vote(leader, proposal, self._check(result, is_quiet=proposal.is_automatic))

    def _check(
        self, result: ConfigurationRead, *, is_write: bool = False, is_quiet: bool = False
    ) -> ConfigurationRead:
        """Turn `result` into a refusal if it would be dangerous to apply, and log any problems."""
        context, changes = self._context, result.changes
        if changes is not None:
            problems = list(hazard_problems(changes))
            if not (is_write or context.all_unisono):
                problems += corosync_problems(context.settings, changes)
            if problems:
                result = replace(result, changes=None, problems=tuple(problems), is_refused=True)
        # Whether a nodelist without this node is an error depends on the files of the others.
        is_quiet = is_quiet or (result.is_unlisted and not is_write)
        for problem in () if is_quiet else result.problems:
            context.on_log(LogEvent.CONFIGURATION_REFUSED, text=problem)
        return result

    def _set_error(self, reasons: Iterable[str]) -> None:
        self.error = "\n".join(map(printable, reasons))[:ERROR_LENGTH_MAX]

    def _vote(self, leader: NodeId, proposal: _OpenProposal, result: ConfigurationRead) -> None:
        if result.changes and (knet := result.changes.settings.transport.knet):
            self._context.effects.append(CryptoProposed(knet))
        proposal.changes = result.changes
        report = make_report(leader, proposal.number, result, proposal.members)
        rules = self._rules(result.changes.settings if result.changes else None)
        # The administrator answers for the nodes that were absent when the command was given.
        request = self._own_request(leader, proposal)
        is_ordered = request is not None and request.members.issubset(proposal.members)
        may_end = is_ordered or self.postponement.may_end_with(rules)
        report.body.update(rules=rules, may_end=may_end, is_refused=result.is_refused)
        self._multicast(encode_report(report))

    def _order_uncoordinated(self, request: _ReloadRequest, result: ConfigurationRead) -> None:
        """Tell the members of a mixed ring to reload, unless this node would refuse its file."""
        request.check_ticket = 0
        if result.changes is not None or result.is_unlisted:
            self._context.multicast(encode_reload_config(self._context.node_id))
        else:
            self._set_error(result.problems)
            self._finish_uncoordinated(request, result, request.unchanged)

    def _reload_uncoordinated(self, read: ConfigurationRead) -> None:
        result = self._check(read)
        if result.changes is not None:
            self.postponement.end()
            self._schedule_repeat()
            self._apply(result.changes, is_fresh=True)
        elif result.is_unlisted:
            self._leave()
        else:
            self._set_error(result.problems)
            if read.changes is not None:  # Corosync applies the votes of such a file
                self.postponement.doubt = self._rules(read.changes.settings)
                self._require_joint_quorum()
        request = self._request
        if request and request.number and not (request.check_ticket or self._context.all_unisono):
            text = (
                "some members run Corosync or an incompatible release, so each node has reloaded "
                "on its own; see the other nodes' logs for their results"
            )
            self._finish_uncoordinated(request, result, text)

    def _finish_uncoordinated(
        self, request: _ReloadRequest, result: ConfigurationRead, text: str
    ) -> None:
        """Complete a local request in a mixed ring, where only this node's result is known."""
        node_id = self._context.node_id
        request.reports = {node_id: make_report(node_id, request.number, result, ())}
        valid = result.changes is not None or result.is_unlisted
        removed = frozenset((node_id,) if result.is_unlisted else ())
        self._finish(
            request, CsError.OK if valid else CsError.INVALID_PARAM, text, Decision({}, removed)
        )

    def _apply(
        self,
        changes: Changes,
        overrides: dict[str, str | None] | None = None,
        *,
        is_fresh: bool = False,
    ) -> None:
        """Apply `changes`. `is_fresh` tells whether they come from a file that was just read."""
        # Recompute the difference: a client may have changed settings since the read.
        changes = compare(self._context.settings, changes.configured)
        previous, knet = self._context.settings.transport.knet, changes.settings.transport.knet
        former, self._context.settings = self._rules(), changes.settings
        self.pending, self._configured = changes.pending, changes.configured
        self._overrides = overrides or {}
        if overrides is None:  # a reload, not a key write
            self._in_doubt, self.error = None, ""
            self.postponement.on_applied(former)
            for service in self._context.services:
                service.discard_overrides()
            for change in changes.pending:
                self._context.on_log(LogEvent.RESTART_PENDING, text=change.summary)
        self._update_fingerprints()
        self._context.find(Votequorum).state.set_rivals(self._rivals())
        for service in self._context.services:
            service.reconfigure()
        self._context.effects.append(SettingsChanged(changes))
        # The transport may have adopted a newer key, which only the current file may replace.
        if previous and knet and (is_fresh or previous.crypto != knet.crypto):
            self._context.effects.append(CryptoReloaded(knet))
            self._context.multicast(encode_crypto_reconfig(CryptoStep.SWITCH), Guarantee.SAFE)
        if self._write_ticket:  # that read used the old overrides, so repeat it
            self._write_ticket = 0
            self._write_next()

    def _update_fingerprints(self) -> None:
        """Update the settings fingerprints that are announced when the next ring forms."""
        fingerprints = self._context.settings_held
        active = fingerprint(self._configured)
        previous = fingerprints.active if active != fingerprints.active else fingerprints.previous
        in_doubt = fingerprint(self._in_doubt.configured) if self._in_doubt is not None else 0
        self._context.settings_held = extension.SettingsFingerprints(active, in_doubt, previous)


class _OpenProposal(Agreement[Report]):
    """A proposed reload. Only `ticket` and `changes` differ between members."""

    __slots__ = ("changes", "number", "ticket")

    def __init__(self, members: tuple[NodeId, ...], number: int) -> None:
        super().__init__(members)
        self.number = number
        self.ticket = 0
        """The id of the local configuration read for this proposal."""
        self.changes: Changes | None = None
        """The result of the local read, or None if it is pending or the file is invalid."""

    @property
    def is_automatic(self) -> bool:
        """Whether the proposal repeats a pending reload."""
        return bool(self.number & AUTOMATIC)


class _ReloadRequest:
    """A reload that was requested on this node."""

    __slots__ = ("attempts", "callbacks", "check_ticket", "members", "number", "reports")

    def __init__(self, callbacks: list[ReloadCallback], members: tuple[NodeId, ...]) -> None:
        self.members = set(members)
        """The members at the first attempt, except those that are known to have stopped."""
        self.check_ticket = 0
        """The id of the pending read that precedes a reload with Corosync members, or 0."""
        self.callbacks = callbacks
        self.number = 0
        """The proposal number, or 0 while the request waits for synchronisation to finish."""
        self.reports: dict[NodeId, Report] = {}
        self.attempts = 1

    @property
    def unchanged(self) -> str:
        """What a refusal guarantees. An interrupted attempt may have succeeded elsewhere."""
        return "nothing was changed " + ("on any node" if self.attempts == 1 else "by the retry")


class _Write(NamedTuple):
    """A write to the CMAP keys that back settings. A value of None deletes the key."""

    values: dict[str, str | None]
    callback: Callable[[CsError], None]
