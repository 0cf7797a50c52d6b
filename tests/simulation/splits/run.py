"""The execution of a plan: form a ring, reload, inject the faults, require service, and heal."""

from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Any, Final

from tests.simulation.checkers.availability import (
    EVIDENCE_TIMEOUTS,
    RETURN_NS,
    Bounds,
    NeedlessRemoval,
    is_probe_commit,
)
from tests.simulation.checkers.splits import (
    BriefFaults,
    Conditions,
    EntitledQuorum,
    QuorumNotified,
    SteadyMajority,
    TwoQuorateSides,
)
from tests.simulation.clients import ipc_of
from tests.simulation.gray.clients import Probe, poll_probes
from tests.simulation.gray.fault import GrayFault
from tests.simulation.gray.injector import Injector
from tests.simulation.gray.meter import Meter
from tests.simulation.gray.oracle import Oracle
from tests.simulation.splits.clients import Arbiter
from tests.simulation.splits.plan import DEVICE, TIE_BREAKER, File, Plan, Step
from tests.simulation.splits.testbed import create_testbed
from unisono._base.ids import MS, SECOND, NodeId
from unisono.testing.simulator import trace
from unisono.testing.simulator.checkers import Liveness, Violation
from unisono.testing.simulator.checkers.votes import QuorumAgreement
from unisono.testing.simulator.linked_cluster import LinkedNode

POLL_NS: Final = 100 * MS
HOP_NS: Final = MS // 4
"""A generous average of the delay on the simulated LAN."""
FORMATION_ROTATIONS: Final = 12
"""The token rotations of commit, recovery and sync."""
OBSERVATION_NS: Final = 8 * SECOND
"""The time that it takes to notice a gray fault, on top of the timeouts."""


class Run:
    """One run. `execute` raises Violation if the cluster breaks a promise."""

    def __init__(self, plan: Plan, *, may_stall: bool = False, in_turn: bool = False) -> None:
        """Prepare the run. With `may_stall`, service is required only after the repairs."""
        self._plan = plan
        self._may_stall = may_stall
        self._in_turn = in_turn
        self._sides = TwoQuorateSides()
        has_device = DEVICE in plan.files[0].deployment.quorum
        faults = [step.begin for step in plan.steps if step.begin]
        # A device cannot register before its node's first ring.
        restarted = [n for fault in faults if fault.kind in ("stop", "crash") for n in fault.nodes]
        agreement = QuorumAgreement(may_lack_device={*restarted, *plan.without_arbiter})
        checkers = [Liveness(), self._sides, EntitledQuorum(), BriefFaults(), agreement]
        cluster = self.cluster = create_testbed(plan.seed, plan.files, checkers)
        self._removals = NeedlessRemoval()
        self._removals.is_armed = False  # a reload may remove a node from a healthy ring
        self._removals.attach(cluster.trace)
        self._arbiter = Arbiter(cluster) if has_device else None
        self._injector = Injector(cluster, lambda *_: None)
        self._probes = {
            n: Probe(ipc_of(cluster, n), cluster.payload_generator) for n in cluster.nodes
        }
        self._writers = set(plan.writers)
        self._committed: set[NodeId] = set()
        self._views: dict[NodeId, QuorumNotified] = {}
        self._notified_at = 0
        self._promised_until = 0
        """When the promises end that the nodes made under the timeouts of an earlier file."""
        self._healthy: frozenset[NodeId] = frozenset()
        self._events = Counter[str]()
        self._conditions = Conditions(0)
        self._adopt_file()
        cluster.trace.listen(QuorumNotified, self._on_notified)
        cluster.trace.listen(trace.GroupCommitted, self._on_commit)

    def execute(self) -> Counter[str]:
        """Run the plan, and count what it has exercised."""
        plan = self._plan
        if plan.line:
            self._injector.begin(plan.line)
        self._poll()
        self._form()
        for file in plan.files[1:]:
            self._reload(file)
        if self.cluster.file.size == plan.files[-1].size:
            self._inject_faults()
            self._heal()
        return self._events

    # -- phases ------------------------------------------------------------------------------------

    def _form(self) -> None:
        cluster = self.cluster
        for node in cluster.file.nodes:
            cluster.start(node)
        self._require_whole(self._bounds.healing_ns + max(0, self._promised_until - cluster.now))
        cluster.run_until(cluster.now + SECOND)

    def _require_whole(self, limit_ns: int) -> None:
        if not self._run_until(self._is_whole, limit_ns):
            views = "; ".join(map(str, self._views.values()))
            raise Violation("healing", self.cluster.now, f"after {limit_ns // MS} ms, {views}")

    def _reload(self, file: File) -> None:
        """Reload a healthy cluster, and restore the old file if it refuses the new one."""
        cluster = self.cluster
        before, applied = cluster.file, cluster.trace.counts.get("Reconfigured")
        cluster.write(file)
        cluster.reload(NodeId(1))
        cluster.run_until(cluster.now + SECOND)
        if cluster.trace.counts.get("Reconfigured") == applied:
            cluster.write(before)
        else:
            self._events["reloads"] += 1
            self._promised_until = max(self._promised_until, cluster.now + self._detection_ns)
        was_fast = bool(self._bounds.failover_ns)
        self._adopt_file()
        if self._bounds.failover_ns and not was_fast:
            # Until it re-formed, the ring made its promises with the new file's token timeout.
            self._promised_until = max(self._promised_until, cluster.now + self._detection_ns)
        self._form()

    def _adopt_file(self) -> None:
        cluster, line = self.cluster, self._plan.line
        ring, file = cluster.settings, cluster.file
        self._bounds = self._removals.bounds = Bounds.of(cluster.loaded, POLL_NS)
        hop_ns = HOP_NS + (int(line.values[0] * MS) if line else 0)
        self._announce(
            token_ns=ring.token_timeout_ns,
            consensus_ns=ring.consensus_ns,
            rotation_ns=ring.token_retransmit_ns,
            latency_ns=FORMATION_ROTATIONS * file.size * hop_ns,
            size=file.size,
            is_fast=not file.keeps_corosync_timers,
            is_two_node=file.is_two_node,
        )

    def _inject_faults(self) -> None:
        plan, cluster, file = self._plan, self.cluster, self.cluster.file
        self._oracle = Oracle(file.nodes, file.deployment.links, self._bounds)
        self._removals.is_armed = True
        (steady := SteadyMajority()).attach(cluster.trace)
        self._announce(entitled=frozenset(file.nodes))
        for view in self._views.values():
            steady.on_quorum_notified(view)
        for step in plan.steps:
            self._wait_for(step.event)
            cluster.run_until(cluster.now + int(step.delay_ms * MS))
            self._take(step)
        self._wait_for("settled")
        self._run_until(lambda: not self._sides.is_counting, 2 * self._detection_ns)
        if not self._may_stall:
            self._require_service(self._healthy)
        self._events["entitled"] += bool(self._healthy)

    def _take(self, step: Step) -> None:
        injector, is_first = self._injector, step is self._plan.steps[0]
        if self._arbiter:
            self._arbiter.unreachable = self._plan.without_arbiter
        if step.begin and self._is_brief(step.begin):
            self._announce(is_brief=True)
        elif step.begin:
            self._oracle.begin(step.begin)
        is_clean = is_first and not self._conditions.is_brief and self._is_clean_split(step.begin)
        entitled = self._healthy = self._find_healthy(step, is_clean=is_clean)
        self._announce(entitled=entitled & self._conditions.entitled, is_clean_split=is_clean)
        if step.begin and step.begin not in injector.active:
            self._note(f"degrade {step.begin}")
            injector.begin(step.begin)
        if step.end and step.end in injector.active and step.end != step.begin:
            self._note(f"restore {step.end}")
            injector.end(step.end)
        if step.reload:
            self._retime(step.reload)

    def _retime(self, file: File) -> None:
        """Reload other timeouts. From now on, each node may use the old ones or the new."""
        cluster, old, bounds = self.cluster, self._conditions, self._bounds
        cluster.write(file)
        cluster.reload(NodeId(1))
        self._adopt_file()
        new = self._conditions
        self._bounds = max(bounds, self._bounds, key=lambda each: each.outage_ns)
        timeout_ns = min(bounds.timeout_ns, Bounds.of(cluster.loaded, POLL_NS).timeout_ns)
        self._removals.bounds = replace(self._bounds, failover_ns=0, token_ns=timeout_ns)
        consensus_ns = min(old.consensus_ns, new.consensus_ns)
        self._announce(
            token_ns=max(each.token_ns + each.consensus_ns for each in (old, new)) - consensus_ns,
            consensus_ns=consensus_ns,
            is_fast=old.is_fast or new.is_fast,
            rotation_ns=max(old.rotation_ns, new.rotation_ns),
        )

    def _heal(self) -> None:
        self._note("restore all")
        self._announce(is_clean_split=False, is_brief=False)
        if self._arbiter:
            self._arbiter.unreachable = ()
        for fault in [each for each in self._injector.active if each != self._plan.line]:
            self._injector.end(fault)
        self._form()
        self._require_service(self.cluster.file.nodes)

    def _require_service(self, nodes: Collection[NodeId]) -> None:
        limit_ns = self._bounds.outage_ns
        # A member whose latency is below the timeout may stay, and then slows every rotation.
        delay_ms = sum(fault.values[0] for fault in self._injector.active if fault.kind == "delay")
        limit_ns += int(FORMATION_ROTATIONS * 2 * delay_ms * MS)
        limit_ns = max(limit_ns, self._promised_until - self.cluster.now)
        self._committed.clear()
        self._writers = set(nodes)
        if not self._run_until(lambda: self._committed >= self._writers, limit_ns):
            text = f"nodes {self._writers - self._committed} did not commit in {limit_ns // MS} ms"
            raise Violation("service", self.cluster.now, text)
        self._writers = set(self._plan.writers)

    def _require_no_stalls(self) -> None:
        """Check that the healthy nodes hardly stall any more, although the faults continue."""
        cluster, bounds = self.cluster, self._bounds
        writer = min(self._healthy)
        self._writers = {writer}
        cluster.run_until(cluster.now + bounds.removal_ns)
        meter = Meter(cluster.scheduler, cluster.trace, bounds.stall_ns)
        meter.reset()
        cluster.run_until(cluster.now + EVIDENCE_TIMEOUTS * bounds.timeout_ns)
        # It may stay until its stalls add up to one timeout, and removing it can take another.
        if (stalled_ns := meter.report(writer).stalled_ns) > 2 * bounds.timeout_ns:
            text = f"a sick node has stalled node {writer} for another {stalled_ns // MS} ms"
            raise Violation("stalls", cluster.now, text)

    # -- promises ----------------------------------------------------------------------------------

    def _is_brief(self, fault: GrayFault) -> bool:
        is_tolerated = self._plan.theme == "brief" and self.cluster.file.keeps_corosync_timers
        return is_tolerated and fault.kind != "stop"

    def _is_clean_split(self, fault: GrayFault | None) -> bool:
        if fault is None:
            return False
        is_total = not fault.peers or len(fault.nodes + fault.peers) == self.cluster.file.size
        return fault.kind in ("cut", "reject") and not fault.direction and is_total

    def _find_healthy(self, step: Step, *, is_clean: bool) -> frozenset[NodeId]:
        """Return the nodes that must serve. Repaired faults count until the run ends."""
        file = self.cluster.file
        options, nodes = file.deployment.quorum, frozenset(file.nodes)
        if is_clean and step.begin and 2 * len(step.begin.nodes) == file.size:
            half = frozenset(step.begin.nodes)
            if TIE_BREAKER in options or (DEVICE in options and not self._plan.without_arbiter):
                return half if 1 in half else nodes - half
            return nodes if file.is_two_node else frozenset()
        if step.reload:
            return frozenset()
        return self._oracle.judge(self.cluster.now).healthy

    def _announce(self, **changes: Any) -> None:
        self._conditions = self._conditions._replace(time=self.cluster.now, **changes)
        self.cluster.trace.emit(self._conditions)

    # -- observation -------------------------------------------------------------------------------

    @property
    def _detection_ns(self) -> int:
        return self._conditions.token_ns + self._conditions.consensus_ns

    def _wait_for(self, event: str) -> None:
        """Run until the event happens, or has had time to.

        `accused`: most peers of some node find fault with it. `gather`, `commit`: a node is in that
        state. `notified`: a client learns of a change. `settled`: the timeouts have passed.
        Two events are required. `returned`: the ring is whole. `undisturbed`: it hardly stalls.
        """
        cluster, start = self.cluster, self.cluster.now
        limit_ns = self._detection_ns + OBSERVATION_NS
        if event == "settled":
            timeouts_ns = 3 * self._bounds.failover_ns or self._detection_ns * 3 // 2
            cluster.run_until(start + min(timeouts_ns + SECOND, 2 * OBSERVATION_NS))
        elif event == "returned":
            self._require_whole(RETURN_NS)
        elif event == "undisturbed":
            self._require_no_stalls()
        elif event == "accused":
            self._events[event] += self._run_until(self._is_accused, limit_ns)
        elif event:
            self._events[event] += cluster.scheduler.run_until(
                start + limit_ns, lambda: self._has_happened(event, start)
            )

    def _has_happened(self, event: str, since: int) -> bool:
        if event == "notified":
            return self._notified_at > since
        return any(
            host.totem and host.totem.state.value == event for host in self.cluster.nodes.values()
        )

    def _is_accused(self) -> bool:
        accusers = Counter(
            peer["node"]
            for host in self.cluster.nodes.values()
            if isinstance(host, LinkedNode) and host.transport
            for peer in host.transport.status(self.cluster.now)["health"]
            if peer["cause"]
        )
        return 2 * max(accusers.values(), default=0) >= self.cluster.file.size

    def _is_whole(self) -> bool:
        nodes = frozenset(self.cluster.file.nodes)
        views = [self._views.get(node) for node in nodes]
        is_quorate = all(view and view.quorate and view.members == nodes for view in views)
        return is_quorate and self.cluster.liveness.settled

    def _run_until(self, condition: Callable[[], bool], limit_ns: int) -> bool:
        deadline = self.cluster.now + limit_ns
        while not (is_met := condition()) and self.cluster.now < deadline:
            self.cluster.run_until(self.cluster.now + POLL_NS)
        return is_met

    def _poll(self) -> None:
        self.cluster.scheduler.after(POLL_NS, self._poll)
        self._announce()
        if self._arbiter:
            self._arbiter.poll()
        probes = [self._probes[node] for node in self._writers]
        poll_probes(probes, self.cluster.scheduler, in_turn=self._in_turn)

    def _on_notified(self, fact: QuorumNotified) -> None:
        before = self._views.get(fact.process.node, fact)
        self._views[fact.process.node], self._notified_at = fact, fact.time
        if fact.quorate and before.members - fact.members:
            is_tie = 2 * len(fact.members) == self.cluster.file.size
            self._events["device votes" if is_tie and self._arbiter else "removals"] += 1

    def _on_commit(self, record: trace.GroupCommitted) -> None:
        self._probes[record.process.node].on_commit()
        if is_probe_commit(record):
            self._committed.add(record.process.node)

    def _note(self, text: str) -> None:
        self.cluster.trace.add(trace.Faulted(self.cluster.now, text))
