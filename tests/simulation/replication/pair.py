"""Two voters with a quorum device or fencing, under failures that alternate between them.

A run first fails each node in turn and expects the other to serve. It then overlaps failures and
repairs at random, during which only the safety checks of `History` apply.
"""

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from itertools import count
from math import inf
from random import Random
from typing import Final

from tests.simulation.replication.cluster import ModelCluster
from tests.simulation.replication.eager_reader import EagerReader
from tests.simulation.replication.history import History, Request
from tests.simulation.replication.plan import Action, Leases, Plan
from unisono._base.ids import SECOND
from unisono.replication.protocol.configuration import Authority
from unisono.replication.protocol.pair import Setup
from unisono.replication.protocol.replica import ReplicaCore
from unisono.replication.protocol.settings import Tuning
from unisono.testing.simulator.scheduler import Scheduler

NODES: Final = (1, 2)
SERVICE_SECONDS_MAX: Final = 90
POLL_SECONDS: Final = 0.05
PAUSES: Final = (0, 0.001, 0.002, 0.004, 0.007, 0.012, 0.02, 0.1, 0.4, 1.3, 1.3)
FAULTS: Final = ("stop", "kill", "power_off", "cut", "freeze", "hang", "hang_disk", "fill_disk")
OTHER_STEPS: Final = ("restart_daemon", "reconnect_device", "boot", "thaw", "heal", "heal")


class PairRun:
    """Two members, and models of the authorities. Like the real ones, these remember nothing."""

    def __init__(
        self,
        seed: int,
        authority: Authority,
        *,
        is_durable: bool = True,
        is_corosync: bool = False,
        leases: Leases | None = None,
        lease_seconds: float = 0,
        trace: Callable[[str], object] | None = None,
    ) -> None:
        self.authority = authority
        self.random = Random(f"{seed}/pair")
        self.scheduler = Scheduler(calls_max=200_000)
        self.history = History(lambda: self.scheduler.now)
        tuning = Tuning(eviction_ticks=4, retry_ticks=8, join_entries_max=(2, 64)[seed % 2])
        tuning = replace(tuning, read_lease_seconds=lease_seconds or tuning.read_lease_seconds)
        direct = frozenset(() if is_corosync else NODES)
        self.plan = Plan(seed, 2, 0, is_durable, False, direct, tuning, (), leases=leases)
        self._trace = trace
        self.cluster = ModelCluster(self.plan, self.scheduler, self, trace and self.log)
        if leases:
            self.cluster.after_iteration = EagerReader(self.cluster, self.history).read
        self.winner = 0
        """The node for which the device votes, or will vote, while both ask it alone."""
        self.confirms_fencing = True
        self.is_fencing_false = False
        self._numbers = count(1)
        self._connections: dict[int, int] = {}
        self._frozen: set[int] = set()
        self._off: set[int] = {*NODES}
        self._answered: set[int] = set()
        self._poll()

    def log(self, text: str) -> None:
        if self._trace:
            self._trace(f"{self.scheduler.now / SECOND:9.4f} {text}")

    def core(self, host: int) -> ReplicaCore:
        member = self.cluster.hosts[host].member
        assert member is not None
        return member.core

    def is_running(self, host: int) -> bool:
        return self.cluster.hosts[host].member is not None

    # -- the observer ------------------------------------------------------------------------------

    def on_ledger(self, host: int, ledger: Sequence[int]) -> None:
        self.history.observe(host, ledger)

    def on_response(self, request: Request, ledger: Sequence[int], token: int, view: int) -> None:
        self.history.acknowledge(request, ledger, token)
        self._answered.add(request.number)

    def on_unknown(self, request: Request) -> None:
        pass

    def on_view(self, number: int, voters: Collection[int]) -> None:
        pass

    def on_refused(self, host: int, reason: str) -> None:
        raise self.history.fail("refusal", f"member {host}: {reason}")

    # -- the authorities ---------------------------------------------------------------------------

    def _poll(self) -> None:
        """Do for each member what its `PairMonitor` does."""
        self.scheduler.after(int(POLL_SECONDS * SECOND), self._poll)
        for host in NODES:
            if (member := self.cluster.hosts[host].member) and host not in self._frozen:
                pair = member.core.pair
                if member.core.state.has_split and not self.is_fencing_false:
                    raise self.history.fail("alarm", f"member {host} says that both took over")
                before = pair.setup, pair.evidence, pair.may_win_vote
                pair.setup = Setup(self.authority, frozenset({self._connections[host]}))
                self._vote(host)
                if self.confirms_fencing and 3 - host in self._off and pair.right:
                    pair.on_fenced(pair.right)
                if before != (pair.setup, pair.evidence, pair.may_win_vote):
                    member.core.on_pair_changed()
                    member.wake()

    def _vote(self, host: int) -> None:
        """Answer as ffsplit does: once all clients have a ring, and after refusing the loser."""
        find_ring, pair = self.cluster.groups.find_ring, self.core(host).pair
        ring, size = find_ring(host)
        rival = 3 - host if 3 - host in self._connections else 0
        if size == 2:
            pair.on_quorum(ring, size, is_quorate=True)
        elif size and self.authority is Authority.FENCING:
            pair.on_quorum(ring, size, is_quorate=True)  # two_node
            pair.on_vote(ring)
        elif size and not (rival and not find_ring(rival)[1]):
            self.winner = (self.winner or self.random.choice(NODES)) if rival else host
            pair.on_quorum(ring, size, is_quorate=self.winner == host)
            if self.winner == host:
                pair.on_vote(ring)

    # -- steps -------------------------------------------------------------------------------------

    def do(self, step: str, host: int, pause: float = 0) -> None:
        """Apply a fault or a repair to a host, unless it does not apply, and let time pass."""
        self.log(f"--- {step} {host}")
        cluster = self.cluster
        match step:
            case "stop" | "kill" | "power_off":
                self._shut_down(host, Action[step.upper()])
            case "cut" | "heal":
                cluster.partition({1: step == "cut" or bool(self._frozen)})
            case "hang" | "hang_disk":
                action = Action.DELAY_PROCESS if step == "hang" else Action.DELAY_DISK
                cluster.disturb(host, action, inf)
            case "fill_disk" | "restart_daemon":
                cluster.disturb(host, Action[step.upper()], 0.01)
                self._reconnect_device(host, is_due=step == "restart_daemon")
            case "wipe":
                cluster.alter_disk(host, Action.WIPE)
            case _:
                getattr(self, f"_{step}")(host)
        self.wait(pause)

    def _shut_down(self, host: int, action: Action) -> None:
        if action is Action.POWER_OFF:
            self.cluster.groups.kill_daemon(host)  # first, so that the peer sees no exit
            self._off.add(host)
            self._frozen.discard(host)
            self._connections.pop(host, None)
        if self.is_running(host):
            self.cluster.shut_down(host, action)

    def _freeze(self, host: int) -> None:
        """Pause a whole host, which therefore never sees the device refuse it."""
        self._frozen.add(host)
        self._connections.pop(host, None)
        self.cluster.partition({1: 1})
        self.cluster.disturb(host, Action.DELAY_PROCESS, inf)

    def _thaw(self, host: int) -> None:
        self._frozen.discard(host)
        self.cluster.disturb(host, Action.REPAIR, 0)
        if host not in self._off:
            self._connections.setdefault(host, next(self._numbers))

    def _boot(self, host: int) -> None:
        self._off.discard(host)
        self._thaw(host)
        if not self.is_running(host):
            self.cluster.start(host, 2)

    def _reconnect_device(self, host: int, *, is_due: bool = True) -> None:
        if is_due and host in self._connections:
            self._connections[host] = next(self._numbers)

    # -- requests ----------------------------------------------------------------------------------

    def wait(self, seconds: float) -> None:
        self.scheduler.run_until(self.scheduler.now + int(seconds * SECOND))

    def wait_until(self, is_met: Callable[[], object], seconds: float, step: float = 1e-4) -> bool:
        """Let time pass until a condition holds, and return False if it does not in time."""
        end = self.scheduler.now + seconds * SECOND
        while not is_met() and self.scheduler.now < end:
            self.wait(step)
        return bool(is_met())

    def submit(self, *hosts: int) -> set[int]:
        """Submit a read, a write and a lock request to each of the hosts that is running."""
        numbers = set()
        for host in filter(self.is_running, hosts):
            for action in (Action.READ, Action.WRITE, Action.LOCK):
                request = self.history.invoke(host, action)
                self.cluster.submit(request)
                numbers.add(request.number)
        return numbers

    def expect_service(self, *hosts: int) -> None:
        numbers = self.submit(*hosts)
        if not self.wait_until(lambda: numbers <= self._answered, SERVICE_SECONDS_MAX, 0.05):
            reasons = [self.core(host).blocked for host in hosts]
            raise self.history.fail("liveness", f"members {hosts} do not serve: {reasons}")

    def expect_refusal(self, host: int, reason: str) -> None:
        numbers = self.submit(host)
        self.wait(8)
        blocked = self.core(host).blocked
        if numbers & self._answered or blocked is None or reason not in blocked.reason:
            raise self.history.fail("refusal", f"member {host} should say {reason!r}: {blocked}")

    def recover(self) -> None:
        """Repair everything, and wait until the pair has formed again."""
        for host in NODES:
            self.do("boot", host)
        self.do("heal", 1, 1.2)
        self.expect_service(*NODES)
        self.wait(0.2)
        self.expect_service(*NODES)
        self.winner = 0

    # -- random runs -------------------------------------------------------------------------------

    def list_survivable_faults(self) -> list[str]:
        """Return the faults of one node after which the other must serve."""
        return [
            fault
            for fault in FAULTS
            if (self.plan.is_durable or "disk" not in fault)
            and (self.plan.direct_hosts or fault != "hang")
        ]

    def fail_over(self, fault: str, victim: int) -> None:
        """Fail one node under load, fence it if that is needed, and expect the other to serve."""
        self.submit(*NODES)
        self.wait(self.random.choice(PAUSES[:5]))
        self.winner = 3 - victim
        self.do(fault, victim)
        self.submit(victim)
        if self.authority is Authority.FENCING and fault in {"cut", "freeze"}:
            self.wait(self.random.choice(PAUSES))
            self.do("power_off", victim)
        self.expect_service(3 - victim)

    def overlap_faults(self) -> None:
        """Take random steps. In memory nothing boots, since the only copy may have been lost."""
        random = self.random
        for _ in range(random.randint(3, 12)):
            step = random.choice(random.choice((FAULTS, OTHER_STEPS)))
            if self.plan.is_durable or step != "boot":
                self.submit(*NODES)
                self.do(step, random.choice(NODES), random.choice(PAUSES))
        for host in NODES:
            self.do("thaw", host)
        self.submit(*NODES)
        self.wait(1.3)


def run_pair_seed(seed: int, trace: Callable[[str], object] | None = None) -> Counter[str]:
    """Perform a random run and return its event counts. Raises Violation if a check fails."""
    random = Random(seed)
    run = PairRun(
        seed,
        random.choice((Authority.DEVICE, Authority.FENCING)),
        is_durable=random.random() < 0.8,
        is_corosync=random.random() < 0.3,
        trace=trace,
    )
    for victim in random.sample(NODES, 2):
        run.recover()
        run.fail_over(random.choice(run.list_survivable_faults()), victim)
        if not run.is_running(victim) and random.random() < 0.3:
            run.do("wipe", victim)
    for _ in range(4 if run.plan.is_durable else 1):
        run.recover()
        run.overlap_faults()
    return run.cluster.count_events() + Counter(responses=run.history.acknowledged)
