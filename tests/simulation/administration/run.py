"""The execution of a history on whole nodes, and the promises that it must keep.

The checks see only the files, each daemon's running settings and what libquorum's clients are told.
README.md states the promises.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from functools import cache
from itertools import combinations
from random import Random
from typing import Final

from tests.engine.config.hosts import StaticHost
from tests.engine.config.texts import conf, node, read
from tests.simulation.administration.corosync import Corosync
from tests.simulation.administration.history import (
    HOSTS,
    INVALID,
    RACE,
    REDUCTIONS,
    REFUSED,
    File,
    History,
    Step,
)
from tests.simulation.checkers.splits import QuorumNotified
from tests.simulation.gray.deployment import Deployment
from tests.simulation.splits import plan
from tests.simulation.splits.testbed import create_testbed
from tests.support import shrinker
from unisono._base.ids import MS, SECOND, NodeId
from unisono.engine.config.settings import Settings
from unisono.engine.services import ServiceManager
from unisono.testing.simulator.checkers import Violation

TWO_QUORUMS: Final = "two quorate rings"
CONVERGENCE: Final = "convergence"
UNORDERED_CHANGE: Final = "unordered change"
LOST_QUORUM: Final = "lost quorum"

TOKEN_MS: Final = 1_000
POLL_NS: Final = 100 * MS
OVERLAP_NS: Final = 3 * SECOND
"""How long Totem's timers let a node that is cut off keep quorum, rounded up."""
FORMATION_NS: Final = 6 * SECOND
"""The time that the rings get to form after a fault or a repair."""
CONVERGENCE_NS: Final = 60 * SECOND


@cache
def _load(file: File, transport: str, host: NodeId) -> Settings:
    """Return the settings that the real loader makes of a file, on `host` if it is listed."""
    if file.flaw == REFUSED:
        transport = "knet" if transport == "udpu" else "udpu"
    totem = f"cluster_name: simulated\nconfig_version: {file.version}\n"
    totem += f"token: {TOKEN_MS}\ntoken_coefficient: 0\n" + "secauth: on" * (transport == "knet")
    nodes = "".join(
        node(f"10.0.0.{n}", n, f"name: node{n}\nquorum_votes: {votes}")
        for n, votes in file.votes.items()
    )
    quorum = f"quorum {{\nprovider: corosync_votequorum\ntwo_node: {file.two_node:d}\n}}"
    address = f"10.0.0.{host if host in file.votes else min(file.votes)}/24"
    return read(conf(totem, nodes, quorum, transport), StaticHost(addresses=(address,))).settings


class Run:
    """One run. It continues after a broken promise, to show the consequences too."""

    def __init__(self, history: History, trace: Callable[[str], object] | None = None) -> None:
        self._history, self._trace = history, trace
        self._random = Random(f"{history.seed}/races")
        layout = plan.File(len(HOSTS), Deployment(history.transport, token_ms=TOKEN_MS))
        self.cluster = create_testbed(history.seed, [layout], ())
        self.cluster.trace.listen(QuorumNotified, self._on_notified)
        self.violations: dict[str, Violation] = {}
        """The first violation of each promise."""
        self.events = Counter[str]()
        self._corosync = Corosync(self._is_connected)
        self._files: dict[NodeId, File] = {}
        self._cuts: list[frozenset[NodeId]] = []
        self._views: dict[NodeId, QuorumNotified] = {}
        self._running: dict[NodeId, File] = {}
        """The rules by which each daemon ran at the last poll."""
        self._recent: set[File] = set()
        """The valid files that have existed since all nodes last agreed."""
        self._may_change = False
        """Whether a reload is in progress, or may be pending somewhere."""
        self._is_announced = False
        """Whether a reload was ordered since `agree`, and was not refused or lost in restarts."""
        self._followed: set[NodeId] = set()
        """The daemons that have applied a file since the last veto."""
        self._waiting: set[NodeId] = set()
        """The daemons that know of a vetoed reload, and so must follow the files."""
        self._concerned: set[NodeId] = set()
        """The hosts whose files must agree first, including those that have stopped since."""
        self._formed_at = 0
        self._overlap_ns = 0

    def execute(self) -> Counter[str]:
        """Play the history, and count what it has exercised. Raises the gravest Violation."""
        for step in (Step("agree", file=self._history.first), *self._history.steps):
            self._note(step)
            self._take(step)
        if self.violations:
            raise self.violations.get(TWO_QUORUMS) or next(iter(self.violations.values()))
        return self.events

    # -- steps -------------------------------------------------------------------------------------

    def _take(self, step: Step) -> None:
        cluster, nodes = self.cluster, [*map(NodeId, step.nodes)]
        match step:
            case Step("agree", file=File() as file):
                self._agree(file)
            case Step("write", file=File() as file):
                self._write(nodes, file)
                self._pause(step.pause_ms)
            case Step("reload"):
                self._reload([n for n in nodes if n in self._running])
                self._may_change |= step.pause_ms == RACE  # a refusal may be interrupted
                self._pause(step.pause_ms or 100)
            case Step("cut"):
                self._cuts.append(frozenset(nodes))
                cluster.partition([nodes, [n for n in HOSTS if n not in nodes]])
            case Step("heal"):
                self._heal()
            case Step("stop" | "crash" | "restart" | "start"):
                for each in nodes if step.action != "start" else ():
                    (cluster.leave if step.action == "stop" else cluster.kill)(each)
                self._poll()
                self._start(nodes if "start" in step.action else ())
            case _:
                raise ValueError(f"invalid step: {step}")
        if step.action not in ("agree", "write", "reload"):
            self._let_rings_form()

    def _write(self, nodes: Collection[NodeId], file: File) -> None:
        for each in nodes:
            if each in self._waiting and self._files[each].rules != file.rules:
                self._excuse_if_complete(each, file)
        for each in nodes:
            self._files[each], on_disk = file, self.cluster.files[each]
            on_disk.settings = _load(file, self._history.transport, each)
            on_disk.is_broken = file.flaw == INVALID
        if not file.flaw:
            self._recent.add(file.rules)

    def _excuse_if_complete(self, host: NodeId, file: File) -> None:
        """Stop waiting if `file` is a further edit, made after the reload may have completed."""
        is_late_copy = any(self._files[n].rules == file.rules for n in self._concerned)
        if self._agreed_file(self._ring_of(host)) and (host in self._followed or not is_late_copy):
            self._waiting, self._concerned = set(), set()

    def _reload(self, origins: Collection[NodeId]) -> None:
        cluster, could_change = self.cluster, self._may_change
        rings = {origin: self._ring_of(origin) for origin in origins}
        members = {n for ring in rings.values() for n in ring}
        for origin, ring in rings.items():
            self._corosync.reload(origin, self._files, ring)
            cluster.reload(origin)
        flaws = {self._files[n].flaw for n in members}
        self._may_change |= bool(flaws - {REFUSED})
        if members:
            self._is_announced = flaws != {REFUSED}
        self.events["refused"] += flaws == {REFUSED} and not could_change
        for ring in rings.values():
            if any(self._files[n].flaw == REFUSED for n in ring):
                self._waiting, self._concerned = set(), set()
            elif self._is_vetoed(ring):
                self.events["vetoed"] += 1
                self._waiting |= ring
                self._concerned |= ring
                self._followed -= ring
            else:
                self._waiting -= ring
        # As in the model, the order has reached its ring before the next step.
        cluster.scheduler.run_until(
            cluster.now + SECOND, lambda: all(cluster.nodes[n].is_reloading for n in members)
        )

    def _is_vetoed(self, ring: frozenset[NodeId]) -> bool:
        """Return True if the files differ, other than on nodes that one of them removes."""
        files = [self._files[n] for n in ring if not self._files[n].flaw]
        return not self._agreed_file(ring) and not any(
            self._agreed_file(ring & file.votes.keys()) for file in files
        )

    def _start(self, nodes: Iterable[NodeId]) -> None:
        for each in nodes:
            file = self._files[each]
            if each not in self._running and each in file.votes and not file.flaw:
                self.cluster.start(each)
                self._corosync.start(each, file)
                self._running[each] = file.rules

    def _heal(self) -> None:
        self._cuts.clear()
        self.cluster.heal()

    def _agree(self, file: File) -> None:
        """Repair everything, and restart only those nodes that no pending reload can reach."""
        cluster, listed = self.cluster, file.votes.keys()
        self._write(HOSTS, file)
        self._heal()
        self._start(listed)
        self._let_rings_form()
        stale = {n for n, rules in self._running.items() if rules != file.rules}
        # Without a reload, only a restart of all nodes lowers the expected votes.
        is_unannounced = len(self._recent) > 1 and not self._is_announced
        for each in sorted(self._running if is_unannounced else stale):
            cluster.kill(each)
        self._poll()
        self._start(listed)
        self._formed_at = cluster.now + CONVERGENCE_NS

        def is_whole() -> bool:
            views = [self._views.get(n) for n in listed]
            return all(view and view.quorate and view.members == listed for view in views)

        if not self._run_until(is_whole, 2 * FORMATION_NS) and self._awaits_removed_nodes(file):
            self.events["abandoned"] += 1
            self._reload([min(listed)])
        if not self._run_until(is_whole, CONVERGENCE_NS):
            self._fail(CONVERGENCE, f"all nodes have {file}, but form no quorate ring")
        self._let_rings_form()
        self._corosync.daemons.clear()  # Corosync would need another reload to get here
        for each in self._running:
            self._corosync.start(each, file)
        self._corosync.form_rings()
        self._may_change, self._is_announced, self._recent = False, False, {file.rules}

    def _awaits_removed_nodes(self, file: File) -> bool:
        """Return True if the status asks for a reload, to give up on nodes that cannot return.

        The members cannot tell whether these are down, or quorate under their last file.
        """
        services = self.cluster.nodes[min(file.votes)].services
        assert isinstance(services, ServiceManager)
        awaited = {item["node"] for item in services.status().get("reload_waits_for", ())}
        return bool(awaited) and awaited.isdisjoint(file.votes)

    # -- time --------------------------------------------------------------------------------------

    def _let_rings_form(self) -> None:
        self._formed_at = self.cluster.now + FORMATION_NS
        self._run_until(lambda: False, FORMATION_NS)
        self._corosync.form_rings()
        self._check_convergence()

    def _pause(self, pause_ms: int) -> None:
        cluster = self.cluster
        if pause_ms == RACE:
            files = cluster.files.values()
            reads = sum(file.reads for file in files)
            cluster.scheduler.run_until(
                cluster.now + 3 * SECOND, lambda: sum(file.reads for file in files) > reads
            )
            cluster.run_until(cluster.now + self._random.randrange(2 * MS))
            self._poll()
        else:
            self._run_until(lambda: False, pause_ms * MS)
        if pause_ms * MS >= FORMATION_NS:
            self._check_convergence()

    def _run_until(self, is_done: Callable[[], bool], limit_ns: int) -> bool:
        cluster = self.cluster
        deadline = cluster.now + limit_ns
        while cluster.now < deadline and not is_done():
            cluster.run_until(cluster.now + POLL_NS)
            self._poll()
            self._check_single_quorum()
            if cluster.now >= self._formed_at:
                self._check_quorum_is_kept()
        return is_done()

    # -- observation -------------------------------------------------------------------------------

    def _on_notified(self, view: QuorumNotified) -> None:
        self._note(view)
        self._views[view.process.node] = view

    def _poll(self) -> None:
        for each, before in [*self._running.items()]:
            host = self.cluster.nodes[each]
            if not host.running:
                del self._running[each], self._corosync.daemons[each]
                self._views.pop(each, None)
                self._is_announced &= self._waiting != {each}
                self._waiting.discard(each)
                continue
            assert isinstance(host.services, ServiceManager)
            settings = host.services.settings
            votes = {entry.node_id: entry.votes for entry in settings.nodes}
            digits = "".join(str(votes.get(n, "-")) for n in HOSTS)
            rules = self._running[each] = File(digits, two_node=settings.quorum.two_node).rules
            if rules != before:
                self._note(f"node {each} applies {rules}")
                self._followed.add(each)
                if each in self._waiting and not self._cuts:  # as if the reload had come on time
                    self._corosync.reload(each, self._files, self._ring_of(each))
                if not self._may_change:
                    self._fail(UNORDERED_CHANGE, f"node {each} applied {rules} without a reload")

    def _ring_of(self, host: NodeId) -> frozenset[NodeId]:
        view = self._views.get(host)
        return frozenset(view.members & self._running.keys() if view else (host,))

    def _is_connected(self, a: NodeId, b: NodeId) -> bool:
        return all((a in side) == (b in side) for side in self._cuts)

    def _agreed_file(self, hosts: Iterable[NodeId]) -> File | None:
        """Return the rules of the hosts' files, if these are valid and the same."""
        files = {self._files[n].rules for n in hosts}
        return file if len(files) == 1 and not (file := files.pop()).flaw else None

    def _is_pair(self, hosts: frozenset[NodeId]) -> bool:
        """Return True if the hosts have converged on two_node, which makes both sides quorate."""
        rules = {self._running.get(n) for n in hosts}
        return len(rules) == 1 and all(file and file.two_node for file in rules)

    # -- promises ----------------------------------------------------------------------------------

    def _check_convergence(self) -> None:
        """Require the listed daemons to follow their files, if these agree on a whole network."""
        if len(files := {self._files[n] for n in self._running}) == 1:
            rules = files.pop().rules
            if self._running == dict.fromkeys(rules.votes, rules) and not self._cuts:
                self._may_change &= any(f.votes.keys() - rules.votes for f in self._recent)
        for each in [*self._waiting]:
            self._waiting |= self._ring_of(each)
        self._concerned |= self._waiting
        if self._cuts or not self._waiting or not (file := self._agreed_file(self._concerned)):
            return
        self.events["converged"] += 1
        if not self._run_until(
            lambda: all(self._running[n] == file for n in self._waiting & file.votes.keys()),
            CONVERGENCE_NS,
        ):
            self._fail(CONVERGENCE, f"nodes {sorted(self._waiting)} have {file}, but do not use it")
        self._waiting, self._concerned = set(), set()

    def _check_single_quorum(self) -> None:
        rings = {view.members for view in self._views.values() if view.quorate}
        is_split = any(
            left.isdisjoint(right) and not self._is_pair(left | right)
            for left, right in combinations(rings, 2)
        )
        self._overlap_ns = self._overlap_ns + POLL_NS if is_split else 0
        if self._overlap_ns > OVERLAP_NS and self.cluster.now >= self._formed_at:
            # Files that differ without any reload are a listed limit.
            if not self._is_announced or self._corosync.may_split:
                self._overlap_ns = 0
            else:
                self._fail(TWO_QUORUMS, "Corosync would have at most one")

    def _check_quorum_is_kept(self) -> None:
        """Require quorum of a ring that has a majority however the valid files are combined."""
        files = [file.votes for file in self._recent]
        expected = sum(max(votes.get(n, 0) for votes in files) for n in HOSTS)
        for each, view in self._views.items():
            fewest = [min(votes.get(n, 0) for votes in files) for n in view.members]
            if not view.quorate and all(fewest) and 2 * sum(fewest) > expected:
                if not any(file.two_node for file in self._recent):
                    self._fail(LOST_QUORUM, f"node {each} has a majority under every valid file")

    def _fail(self, promise: str, text: str) -> None:
        if promise not in self.violations:
            views = "".join(
                f"\n  {v} under {self._running[n]}" for n, v in sorted(self._views.items())
            )
            self.violations[promise] = Violation(promise, self.cluster.now, text + views)
            self._note(self.violations[promise])

    def _note(self, what: object) -> None:
        if self._trace:
            self._trace(f"{self.cluster.now / SECOND:8.3f} {what}")


def find_violations(history: History) -> list[str]:
    """Return the promises that a history breaks, the gravest first."""
    run = Run(history)
    try:
        run.execute()
    except Violation:
        if not run.violations:
            raise
    return sorted(run.violations, key=lambda promise: promise != TWO_QUORUMS)


def shrink(history: History, seconds: float) -> History:
    """Return a short history that breaks the gravest promise that `history` does."""
    promise = find_violations(history)[0]
    return shrinker.shrink(
        history, lambda each: promise in find_violations(each), REDUCTIONS, seconds
    )
