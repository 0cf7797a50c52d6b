"""The execution of a plan, including the operator's part and the liveness checks."""

from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterator, Sequence
from typing import Final

from tests.simulation.replication.failure_model import FailureModel
from tests.simulation.replication.history import History, MergeHistory, Request
from tests.simulation.replication.plan import HOSTS, Action, Plan, Step
from tests.simulation.replication.system import System

SERVICE_SECONDS_MAX: Final = 120.0
"""How long a cluster that ought to serve may take to do so: four times the longest back-off."""
REFUSAL_SECONDS: Final = 8.0
"""How long the operator waits for a cluster that need not serve before replacing it."""
IDLE_SECONDS: Final = 0.5
MERGE_SECONDS: Final = 1.0
"""How long rings may take to merge. If every partition serves, no request waits for that."""
EXIT_SECONDS: Final = 0.05
_ALONE: Final = -1
"""The side of the network for a store that is opened alone."""


class Director:
    """Performs a plan on a system. Its generators yield the seconds that must pass."""

    def __init__(self, plan: Plan, now_ns: Callable[[], int], log: Callable[[str], object]) -> None:
        self.plan = plan
        self.history = (MergeHistory if plan.is_mergeable else History)(now_ns)
        self.model = FailureModel(plan)
        self.counters: Counter[str] = Counter()
        self._log = log
        self._system: System
        self._running: set[int] = set()
        self._sides = dict.fromkeys(HOSTS, 0)
        self._disturbed: set[int] = set()
        self._refused: set[int] = set()
        self._copied: set[int] = set()
        self._leaving: set[int] = set()
        self._has_backup = self._has_wrong_clock = self._has_dropped_peers = False
        self._lost_at = dict.fromkeys(HOSTS, 0)
        """For each host, the last request that was submitted before it lost data."""
        self._served = dict.fromkeys(HOSTS, 0)
        self._pending: dict[int, set[int]] = {host: set() for host in HOSTS}
        """The reads and writes that each running member has yet to respond to."""
        self._link_faults: list[tuple[int, Action]] = []
        self._resumed_at = 0
        """The request with which the cluster resumed after it was last allowed to lose writes."""
        self._streams: dict[int, int] = {}
        """The number of writes that are to follow each request of a stream."""

    def run(self, system: System) -> Iterator[float]:
        """Perform all steps, let the cluster recover, and compare the replicas."""
        self._system = system
        for step in (*self.plan.steps, Step(Action.RECOVER)):
            self._log(f"--- {step}")
            yield from self._perform(step)
            yield step.pause
            yield from self._retire_removed()
        self._streams.clear()
        if self.plan.is_mergeable:
            yield MERGE_SECONDS
        yield from self._expect_service(self._running)
        yield IDLE_SECONDS
        self.history.conclude({host: system.read(host) for host in sorted(self._running)})

    def _perform(self, step: Step) -> Iterator[float]:
        match step.action:
            case Action.EXPECT_SERVICE:
                yield from self._check_partitions(step.value or SERVICE_SECONDS_MAX)
            case Action.RECOVER:
                yield from self._recover()
            case Action.CHANGE_PEERS | Action.RECONFIGURE:
                yield from self._change_peers(step)
            case Action.PARTITION:
                self._move(step.hosts, int(step.value))
            case _:
                for host in step.hosts:
                    if host in self.model.peers:
                        yield from self._perform_on(host, step.action, step.value)

    def _perform_on(self, host: int, action: Action, value: float) -> Iterator[float]:
        match action:
            case Action.WRITE | Action.READ | Action.LOCK:
                for _ in range(int(value) or 1):
                    self._submit(host, action)
            case Action.STREAM:
                self._submit(host, Action.WRITE, int(value) - 1)
            case Action.START:
                self._start(host)
            case Action.STOP | Action.KILL | Action.POWER_OFF:
                yield from self._shut_down([host], action)
            case Action.COPY_DISK:
                self._system.alter_disk(host, action)
                self._copied.add(host)
            case Action.BACK_UP:
                self._has_backup |= host not in self.model.impaired and self._system.back_up(host)
            case Action.RESTORE | Action.FORCE_NEW_CLUSTER:
                if self._has_backup or action is Action.FORCE_NEW_CLUSTER:
                    yield from self._start_over(host, action)
            case Action.OPEN_ALONE:
                yield from self._open_alone(host)
            case Action.REVERT_DISK:
                yield from self._revert_disk(host)
            case Action.WIPE | Action.FLIP_BIT | Action.TEAR | Action.USE_FOREIGN_DISK:
                yield from self._damage(host, action)
            case Action.USE_STALE_COPY:
                if host in self._copied:
                    yield from self._damage(host, action)
            case Action.DISCARD_STATE:
                self._discard_state(host)
            case _:
                self._disturb(host, action, value)

    # -- observations ------------------------------------------------------------------------------

    def on_ledger(self, host: int, ledger: Sequence[int]) -> None:
        """Check a member's ledger, unless it may predate an excused loss."""
        if self.plan.is_mergeable or self._served[host] >= self.history.rewound_at:
            self.history.observe(host, ledger)

    def on_response(self, request: Request, ledger: Sequence[int], token: int, view: int) -> None:
        """Check a response, and note that its member has recovered."""
        history, host = self.history, request.host
        self._log(f"{host}: {request.action.name.lower()} {request.number} done in view {view}")
        history.acknowledge(request, ledger, token)
        self._pending[host].discard(request.number)
        self._served[host] = max(self._served[host], request.number)
        if request.number > self._lost_at[host]:
            self.model.on_served(host, view, is_read=request.action is Action.READ)
        is_recent = request.number > max(self._lost_at.values())
        if history.protected is not None and is_recent and not self.model.may_lose_writes:
            if len(ledger) < request.known_length:
                history.rewind(ledger)
            self._resumed_at = request.number
            history.protected = None
        if request.action is Action.WRITE:
            self._read_elsewhere(request)
        if remaining := self._streams.pop(request.number, 0):
            self._submit(host, Action.WRITE, remaining - 1)

    def _read_elsewhere(self, write: Request) -> None:
        """Follow some writes with a read on another member, which may not know of it yet."""
        turn, is_skipped = divmod(self.history.acknowledged, 3)
        if not is_skipped and (others := sorted(self._running - {write.host})):
            self._submit(others[turn % len(others)], Action.READ)

    def on_unknown(self, request: Request) -> None:
        """Keep a request pending on the member, so that the liveness checks see it recover."""
        self.counters["unknown_outcomes"] += 1
        self._pending[request.host].discard(request.number)
        self._submit(request.host, Action.READ)

    def on_view(self, number: int, voters: Collection[int]) -> None:
        """Note the voters of a view."""
        self.model.on_view(number, voters)
        self._review_losses()

    def on_refused(self, host: int, reason: str) -> None:
        """Check that a member had cause to refuse its store."""
        self._log(f"{host}: refused: {reason}")
        self.counters["refusals"] += 1
        model, history = self.model, self.history
        self._running.discard(host)
        history.forget(host)
        if self._sides[host] == _ALONE:
            return
        is_beyond_repair = host in model.foreign or (host in model.impaired and model.size == 1)
        may_predate_loss = history.protected is not None or self._served[host] < self._resumed_at
        if not (is_beyond_repair or history.rewound_at or may_predate_loss):
            raise history.fail("refusal", f"member {host} exited: {reason}")
        self._refused.add(host)
        self._on_data_lost(host)

    def _on_data_lost(self, host: int) -> None:
        self._lost_at[host] = self.history.requests
        self.model.on_data_lost(host)
        self._review_losses()

    def _review_losses(self) -> None:
        model, history = self.model, self.history
        if model.may_lose_writes:
            # A cluster in memory must still keep whatever a surviving voter has.
            voters = () if self.plan.is_durable else frozenset.intersection(*model.voter_sets)
            history.excuse_loss(max((history.lengths.get(each, 0) for each in voters), default=0))
            if self._has_wrong_clock:
                history.excuse_tokens()

    # -- requests and faults -----------------------------------------------------------------------

    def _submit(self, host: int, action: Action, followers: int = 0) -> None:
        if host in self._running:
            request = self.history.invoke(host, action)
            self._streams[request.number] = followers
            if action is not Action.LOCK:  # a lock may wait for a member that is disturbed
                self._pending[host].add(request.number)
            self._system.submit(request)

    def _start(self, host: int) -> None:
        if host in self._running:
            return
        if host in self._refused:
            self._wipe(host)
        self._running.add(host)
        self._pending[host].clear()
        self.model.sizes[host] = self.model.size
        self._system.start(host, self.model.size)
        self._submit(host, Action.READ)

    def _shut_down(self, hosts: Collection[int], action: Action) -> Iterator[float]:
        stopping = sorted(self._running.intersection(hosts))
        for host in stopping:
            self._running.remove(host)
            self._system.shut_down(host, action)
            self.history.forget(host)
            if not self.plan.is_durable:
                self._on_data_lost(host)
        if stopping:
            yield EXIT_SECONDS if action is Action.STOP else 0

    def _move(self, hosts: Collection[int], side: int) -> None:
        self._sides.update(dict.fromkeys(hosts, side))
        self._system.partition(self._sides)

    def _disturb(self, host: int, action: Action, value: float) -> None:
        if action is Action.REPAIR:
            self._disturbed.discard(host)
        elif action in (Action.DELAY_LINKS, Action.GARBLE_LINKS):
            self._link_faults.append((host, action))
        elif action is Action.SET_CLOCK:
            self._has_wrong_clock = True
            self._review_losses()
        elif action is not Action.RESTART_DAEMON:
            self._disturbed.add(host)
        self._system.disturb(host, action, value)

    def _discard_state(self, host: int) -> None:
        """Report a divergence, which takes a majority that agrees on another state."""
        model = self.model
        others = model.peers - model.impaired - {host}
        if host in self._running - model.impaired and model.must_serve(others):
            self._system.disturb(host, Action.DISCARD_STATE, 0)
            self.history.forget(host)
            self._on_data_lost(host)
            self._submit(host, Action.READ)

    def _damage(self, host: int, action: Action) -> Iterator[float]:
        yield from self._shut_down([host], Action.POWER_OFF)
        self._system.alter_disk(host, action)
        was_foreign = host in self.model.foreign
        was_stale = host in self.model.stale
        self._on_data_lost(host)
        if action is Action.WIPE:
            self.model.wiped.add(host)
        is_partial = action in (Action.FLIP_BIT, Action.TEAR)
        if action is Action.USE_STALE_COPY or (was_stale and is_partial):
            self.model.stale.add(host)
        if action is Action.USE_FOREIGN_DISK or (was_foreign and is_partial):
            self.model.foreign.add(host)
        self._review_losses()

    def _wipe(self, host: int) -> None:
        self._refused.discard(host)
        self._system.alter_disk(host, Action.WIPE)
        self._on_data_lost(host)

    def _revert_disk(self, host: int) -> Iterator[float]:
        """Roll a disk back undetectably, which is survivable only while no other member lags."""
        yield from self._recover()
        if host in self._copied and self.model.size >= 3:
            yield from self._damage(host, Action.REVERT_DISK)
            yield from self._recover()

    # -- operator actions --------------------------------------------------------------------------

    def _open_alone(self, host: int) -> Iterator[float]:
        if host in self._running or host not in self.model.proven:
            return  # on an empty store, this would rightly create another cluster
        side = self._sides[host]
        self._move([host], _ALONE)
        self._running.add(host)
        self._system.start(host, 1)
        self._submit(host, Action.READ)
        yield IDLE_SECONDS
        yield from self._shut_down([host], Action.STOP)
        self._move([host], side)

    def _change_peers(self, step: Step) -> Iterator[float]:
        model = self.model
        added, removed = {*step.hosts} - model.peers, {*step.hosts} & model.peers
        if (
            not model.is_bootstrapped
            or removed == model.peers
            or self.history.protected is not None
        ):
            return
        if step.action is Action.CHANGE_PEERS:
            yield from self._shut_down(model.peers, Action.STOP)
            model.peers ^= {*step.hosts}
            self._has_dropped_peers |= bool(removed)
            for host in sorted(removed):
                self._wipe(host)
        else:
            model.peers |= added
            for host in sorted(added):
                self._start(host)
            for host in sorted(self._running - removed - added)[:1]:
                self._system.reconfigure(host, added, removed)
            self._leaving |= removed
        self._review_losses()

    def _retire_removed(self) -> Iterator[float]:
        """Switch off the members whose removal has succeeded."""
        for host in sorted(self._leaving - set().union(*self.model.voter_sets)):
            self._leaving.remove(host)
            yield from self._shut_down([host], Action.POWER_OFF)
            self.model.peers.discard(host)
            self._wipe(host)

    def _start_over(self, host: int, action: Action) -> Iterator[float]:
        """Create a new cluster from one member's store or from the backup, and clear the others."""
        self.counters["new_clusters"] += 1
        yield from self._shut_down(self.model.peers, Action.POWER_OFF)
        self._disturb(host, Action.REPAIR, 0)
        ledger = None if host in self.model.foreign else self._system.seed_cluster(host, action)
        for other in HOSTS:
            if other != host or ledger is None:
                self._wipe(other)
        self.history.rewind(ledger or ())
        self.history.protected = None
        if self._has_wrong_clock:
            self.history.excuse_tokens()
        self.model.start_over()
        self._review_losses()
        self._copied.clear()
        self._refused.clear()
        self._leaving.clear()
        for peer in sorted(self.model.peers):
            self._start(peer)

    # -- liveness ----------------------------------------------------------------------------------

    def _check_partitions(self, seconds: float) -> Iterator[float]:
        for side in sorted({*self._sides.values()}):
            healthy = {host for host in self._running if self._sides[host] == side}
            healthy -= self._disturbed | self.model.foreign
            if self.model.must_serve(healthy):
                is_partial = healthy != self.model.peers or self._has_dropped_peers
                yield from self._expect_service(healthy, seconds, excuses_remnants=is_partial)

    def _recover(self) -> Iterator[float]:
        model = self.model
        self._move(HOSTS, 0)
        for host in sorted(self._disturbed):
            self._disturb(host, Action.REPAIR, 0)
        for host in sorted(model.foreign):
            yield from self._damage(host, Action.WIPE)
        for host in sorted(model.peers):
            self._start(host)
        if not model.must_serve(model.peers):
            self.counters["unsurvivable"] += 1
            if (yield from self._find_stuck(model.peers, REFUSAL_SECONDS)):
                survivor = min(model.peers, key=lambda host: (host in model.impaired, host))
                self._log(f"--- the operator forces a new cluster from {survivor}")
                yield from self._start_over(survivor, Action.FORCE_NEW_CLUSTER)
        elif self._has_dropped_peers and self._resumed_at:
            yield from self._wipe_remnants()
        yield from self._expect_service(model.peers)
        yield IDLE_SECONDS
        model.proven |= self._running

    def _is_remnant(self, host: int) -> bool:
        """Return True if a member may still belong to a cluster that was lost and replaced.

        It rightly waits as long as some of that cluster's voters are out of sight (decision 30).
        """
        is_voter = any(host in voters for voters in self.model.voter_sets)
        predates_loss = self._served[host] < self._resumed_at
        return predates_loss and not is_voter and self._system.sees_strangers(host)

    def _wipe_remnants(self) -> Iterator[float]:
        stuck = yield from self._find_stuck(self.model.peers, REFUSAL_SECONDS)
        for host in filter(self._is_remnant, stuck):
            yield from self._damage(host, Action.WIPE)
            self._start(host)

    def _expect_service(
        self,
        hosts: Collection[int],
        seconds: float = SERVICE_SECONDS_MAX,
        *,
        excuses_remnants: bool = False,
    ) -> Iterator[float]:
        self.counters["liveness_checks"] += 1
        stuck = yield from self._find_stuck(hosts, seconds)
        if waiting := [x for x in stuck if not (excuses_remnants and self._is_remnant(x))]:
            text = f"members {waiting} left a read or a write unanswered for {seconds:g} s"
            raise self.history.fail("liveness", text)

    def _find_stuck(
        self, hosts: Collection[int], seconds: float
    ) -> Generator[float, None, list[int]]:
        """Write on each host, and return those that do not finish their requests so far in time."""
        while self._link_faults:
            self._system.disturb(*self._link_faults.pop(), 0)
        first = self.history.requests
        for host in sorted(hosts):
            self._submit(host, Action.WRITE)
        last, waited = self.history.requests, 0.0
        while True:
            stuck = [
                host
                for host in sorted(self._running.intersection(hosts))
                if self._served[host] <= first or any(n <= last for n in self._pending[host])
            ]
            if not stuck or waited >= seconds:
                return stuck
            pause = 0.005 + waited / 4
            yield min(pause, seconds - waited)
            waited += pause
