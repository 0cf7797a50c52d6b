"""Tracks one request on its coordinating host through successive rounds of queries.

Each round starts with `start_query` and collects replies with `on_reply`; `decide` then chooses the
next step. A reply counts only for its own query, and a host that has not replied is assumed to be
able to run the VM.
"""

from collections.abc import Collection, Iterable

from unisono._fencing.core.backend import Outcome
from unisono._fencing.core.decision import Decision, HostState, PowerState, Situation, Step, decide
from unisono._fencing.core.operations import CommandResult, PowerCommand, StatusQuery, StatusReply
from unisono._fencing.core.records import Records
from unisono._fencing.wire.protocol import REBOOT


class Inquiry:
    """The coordinator's state for one request."""

    def __init__(self, key: str, action: int, target: str, *, unknown_is_off: bool = False) -> None:
        self.key = key
        self.action = action
        self.target = target
        self.query_id = 0
        """ID of the latest status query."""
        self._unknown_is_off = unknown_is_off
        self._replies: dict[int, tuple[StatusReply, int]] = {}
        """The reply from each node, with the incarnation of the daemon that sent it."""
        self._last_step: Step | None = None
        self._was_stopped_everywhere = False
        self._was_stopped = False
        self._restarted: set[int] = set()
        self._pending_commands: dict[int, PowerCommand] = {}
        self.failure = ""
        """The error from a failed power command, or ""."""
        self.wait_reason = "the hosts have not been queried yet"
        """The reason for the latest decision, which is logged if the request times out."""

    def start_query(self, query_id: int) -> StatusQuery:
        """Discard the previous round's replies and return a new status query."""
        self.query_id = query_id
        self._was_stopped_everywhere = self._last_step is Step.QUERY
        self._replies.clear()
        self._pending_commands.clear()
        return StatusQuery(query_id, self.key, self.target)

    def on_reply(self, node: int, incarnation: int, operation: StatusReply | CommandResult) -> None:
        """Record a host's reply or command result, unless it belongs to an earlier query."""
        if operation.query_id != self.query_id:
            return
        if isinstance(operation, StatusReply):
            self._replies[node] = operation, incarnation
        elif node in self._pending_commands:
            self._finish(self._pending_commands.pop(node), operation)

    @property
    def is_running(self) -> bool:
        """Whether any host has reported the VM running in this round."""
        return any(reply.power_state is PowerState.ON for reply, _ in self._replies.values())

    def has_all_replies(self, nodes: Collection[int]) -> bool:
        """Return True if all of `nodes` have replied to the latest query."""
        return self._replies.keys() >= {*nodes}

    def has_all_results(self, nodes: Collection[int]) -> bool:
        """Return True if none of `nodes` has a power command outstanding."""
        return self._pending_commands.keys().isdisjoint(nodes)

    def is_off_everywhere(self, records: Records, members: Iterable[int]) -> bool:
        """Return True if the VM is known not to run on any host, including lost ones."""
        return all(host.is_clear for host in self._host_states(records, members))

    def _host_states(self, records: Records, members: Iterable[int]) -> tuple[HostState, ...]:
        """Return the state of each host, ignoring replies from earlier incarnations."""
        states = {
            node: reply.power_state
            for node, (reply, incarnation) in self._replies.items()
            if records.is_current_incarnation(node, incarnation)
        }
        return records.host_states(self.target, states, members)

    def decide(self, records: Records, members: Collection[int], *, is_quorate: bool) -> Decision:
        """Return the next step, given the replies so far and the current group `members`."""
        replies = {node: reply for node, (reply, _) in self._replies.items()}
        known = {reply.uuid or reply.name for reply in replies.values() if reply.name}
        candidates = known | records.find_lost(self.target, members)
        without_uuid = [
            reply
            for reply in replies.values()
            if reply.power_state is PowerState.ON and not reply.uuid
        ]
        decision = decide(
            Situation(
                self.action,
                self._host_states(records, members),
                is_quorate=is_quorate,
                is_known=bool(known) or records.is_known(self.target),
                is_ambiguous=len(candidates) > 1
                or len(without_uuid) > 1  # without UUIDs, two VMs look like one that is migrating
                or any(reply.is_ambiguous for reply in replies.values()),
                was_stopped_everywhere=self._was_stopped_everywhere,
                was_stopped=self._was_stopped,
                restarted=frozenset(self._restarted),
                unknown_is_off=self._unknown_is_off,
            )
        )
        self._last_step = decision.step
        self.wait_reason = decision.reason
        return decision

    def start_commands(self, decision: Decision) -> list[PowerCommand]:
        """Return the power commands for an EXECUTE decision and mark them as outstanding."""
        for node in decision.hosts:
            reply, _ = self._replies[node]
            self._pending_commands[node] = PowerCommand(
                self.query_id, node, decision.action, reply.uuid or reply.name
            )
        return list(self._pending_commands.values())

    def _finish(self, command: PowerCommand, result: CommandResult) -> None:
        """Record a command's result. It is not a failure if the host no longer has the VM."""
        if result.was_stopped:
            self._was_stopped = True
            if command.action == REBOOT:
                self._restarted.add(command.node)
        elif result.outcome in (Outcome.FAILED, Outcome.DENIED):
            self.failure = result.reason
