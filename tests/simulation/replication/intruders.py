"""Runs in which members with restored, copied or foreign data meet a working majority.

Whatever the intruders do, the rightful members must keep running, serve, and keep their own writes.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from math import inf
from random import Random
from typing import Final

from tests.simulation.replication.cluster import ModelCluster
from tests.simulation.replication.history import History, Request
from tests.simulation.replication.plan import HOSTS, Action, Plan
from unisono._base.ids import SECOND
from unisono._base.levels import Levels
from unisono.replication.protocol.settings import Tuning
from unisono.testing.simulator.scheduler import Scheduler

KINDS: Final = ("restored", "forced", "foreign", "level", "copy", "clone", "copies", "recovery")
SERVICE_SECONDS_MAX: Final = 20
SETTLE_SECONDS: Final = 4


class IntruderRun:
    """A cluster, and the checks on those of its members that are `rightful`."""

    def __init__(self, seed: int, size: int) -> None:
        self.size = size
        self.rightful = [*HOSTS[:size]]
        self.refused: dict[int, str] = {}
        self._random = Random(f"{seed}/intruders")
        self._scheduler = Scheduler(calls_max=200_000)
        self._history = History(lambda: self._scheduler.now)
        self._served: set[int] = set()
        plan = Plan(seed, size, 0, True, False, frozenset(HOSTS), Tuning(), ())
        self.cluster = ModelCluster(plan, self._scheduler, self, None)
        self.start(self.rightful, size)
        self.expect_service()

    def on_ledger(self, host: int, ledger: Sequence[int]) -> None:
        if host in self.rightful:
            self._history.observe(host, ledger)

    def on_response(self, request: Request, ledger: Sequence[int], token: int, view: int) -> None:
        self._served.add(request.number)
        if request.host in self.rightful:
            self._history.acknowledge(request, ledger, token)

    def on_unknown(self, request: Request) -> None:
        pass

    def on_view(self, number: int, voters: Collection[int]) -> None:
        pass

    def on_refused(self, host: int, reason: str) -> None:
        self.refused[host] = reason
        if host in self.rightful:
            raise self._history.fail("deposed", f"member {host} exited: {reason}")

    def wait(self, seconds: float = SETTLE_SECONDS) -> None:
        self._scheduler.run_until(self._scheduler.now + int(seconds * SECOND))

    def _pause(self) -> None:
        self.wait(self._random.choice((0, self._random.uniform(0, 0.015), 0.1, 1.5)))

    def start(self, hosts: Collection[int], size: int) -> None:
        for host in hosts:
            if self.cluster.hosts[host].member is None:
                self.cluster.start(host, size)
                self._pause()

    def stop(self, hosts: Collection[int]) -> None:
        for host in hosts:
            if self.cluster.hosts[host].member is not None:
                self.cluster.shut_down(host, Action.POWER_OFF)
                self._history.forget(host)

    def isolate(self, hosts: Collection[int]) -> None:
        self.cluster.partition(dict.fromkeys(hosts, 1))

    def write(self, hosts: Collection[int]) -> set[int]:
        running = [host for host in hosts if self.cluster.hosts[host].member]
        requests = [self._history.invoke(host, Action.WRITE) for host in running]
        for request in requests:
            self.cluster.submit(request)
        return {each.number for each in requests}

    def expect_service(self, hosts: Collection[int] = ()) -> None:
        """Check liveness, and that the views come to rest."""
        hosts = hosts or self.rightful
        numbers = self.write(hosts)
        for _ in range(SERVICE_SECONDS_MAX // SETTLE_SECONDS):
            views = self.cluster.count_events()["view_changes"]
            self.wait()
            is_calm = views == self.cluster.count_events()["view_changes"]
            if is_calm and len(numbers & self._served) == len(hosts):
                return
        raise self._history.fail("liveness", f"members {hosts} do not serve in a lasting view")

    # -- intruders ---------------------------------------------------------------------------------

    def prepare(self, kind: str, hosts: Sequence[int]) -> int:
        """Fill the disks of stopped hosts, and return the number of voters in their settings."""
        cluster, random = self.cluster, self._random
        for number, host in enumerate(hosts, 1):
            disk = cluster.hosts[host].disk
            disk.alter(Action.WIPE)
            if kind in {"copy", "clone", "copies"} or (kind == "forced" and number == 1):
                source = number if kind == "copies" else random.choice(self.rightful)
                disk.copy_from(cluster.hosts[source].disk, is_detectable=kind != "clone")
            elif kind == "level":
                cluster.levels[host] = Levels(2, 2)
        if kind == "restored":
            assert cluster.back_up(self.rightful[0])
            cluster.seed_cluster(hosts[0], Action.RESTORE)
        elif kind == "forced":
            cluster.seed_cluster(hosts[0], Action.FORCE_NEW_CLUSTER)
        return self.size if kind in {"copy", "clone", "copies"} else len(hosts)

    def _free_hosts(self, count: int) -> list[int]:
        """Stop some of the minority, and return hosts that may have been members."""
        random = self._random
        stopped = random.sample(self.rightful, random.randint(0, (self.size - 1) // 2))
        self.stop(stopped)
        self.rightful = [host for host in self.rightful if host not in stopped]
        return [*stopped, *HOSTS[self.size :]][:count]

    def intrude(self, kind: str) -> None:
        """Let the intruders run by themselves for a while, and then meet the majority."""
        random = self._random
        if kind == "copies":
            hosts = [*HOSTS[self.size :][: self.size]]
        else:
            hosts = self._free_hosts(random.choice((1, 1, 2, 3)))
        if kind == "clone":
            del hosts[1:]  # several could be a majority, of which no member can tell
        size = self.prepare(kind, hosts)
        if random.random() < 0.7:
            self.expect_service()
        if len(hosts) > 1 or random.random() < 0.7:
            self.isolate(hosts)
        for _ in range(random.randint(1, 3)):  # this raises their view numbers
            self.stop(hosts)
            self.start(hosts, size)
            self.write(hosts)
            self.wait()
        self.stop(hosts[random.randint(1, 3) :])
        if len(self.rightful) == self.size > 2 and kind != "clone" and random.random() < 0.3:
            self._restart_in_turn()
        # With the majority stopped first, the other kinds are a recovery or a move.
        is_drill = kind == "restored" and size < self.size
        may_restart = is_drill or kind in {"foreign", "level"} or (kind == "copy" and size > 3)
        self._meet(hosts, may_restart=may_restart)
        if kind in {"restored", "forced"} and any(self.cluster.hosts[x].member for x in hosts):
            raise self._history.fail("two-clusters", f"the drill on {hosts} is still running")
        self._meet(hosts, may_restart=True)

    def _restart_in_turn(self) -> None:
        for host in self.rightful:
            self.stop([host])
            self.start([host], self.size)
            self.expect_service()

    def _meet(self, intruders: Sequence[int], *, may_restart: bool) -> None:
        """Join the networks while the majority restarts, changes its view or is slow."""
        random, cluster = self._random, self.cluster
        count = random.randint(0, len(self.rightful)) if may_restart else 0
        self.write(self.rightful)
        self.stop(random.sample(self.rightful, count))
        slow = random.choice([*self.rightful, *intruders])
        delay = random.choice((Action.DELAY_PROCESS, Action.DELAY_DISK))
        cluster.disturb(slow, delay, random.choice((0, 0, 0.05, inf if may_restart else 0)))
        self.isolate(())
        self._pause()
        self.start(self.rightful, self.size)
        if slow in intruders:
            self.expect_service()
        if may_restart and random.random() < 0.5:
            self.isolate(random.sample(HOSTS, 3))
        self._pause()
        self.isolate(())
        cluster.disturb(slow, Action.REPAIR, 0)
        self.expect_service()

    def recover(self) -> None:
        """Replace the stopped cluster, and then let its members return with their data."""
        random, old = self._random, self.rightful
        self.stop(old)
        kind = random.choice(("restored", "forced"))
        size = self.size if kind == "restored" else random.randint(1, self.size)
        hosts = [*HOSTS[self.size :][:size]]
        self.prepare(kind, hosts)
        self.rightful, old_size, self.size = hosts, self.size, size
        self.start(hosts, size)
        self.expect_service()
        returning = random.sample(old, random.randint(1, old_size))
        self.isolate(random.choice(((), returning)))
        self.start(returning, old_size)
        self.write(returning)
        self._meet(returning, may_restart=False)
        if {*returning} - self.refused.keys():
            raise self._history.fail("two-clusters", f"not all of {returning} have stopped")


def run_intruder_seed(seed: int) -> Counter[str]:
    """Run one kind of intruder against a cluster. Raises Violation if a check fails."""
    kind = KINDS[seed % len(KINDS)]
    sizes = (1, 2, 3, 3) if kind in {"copies", "recovery"} else (1, 2, 3, 3, 3, 4, 5)
    run = IntruderRun(seed, Random(seed).choice(sizes))
    if kind == "recovery":
        run.recover()
    else:
        run.intrude(kind)
    return Counter({kind: 1, "refusals": len(run.refused)})
