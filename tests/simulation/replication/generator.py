"""The generator of plans.

Uniformly random faults rarely lose data, because that takes a member that lags behind and a
particular order of restarts. The generator therefore remembers which members have been away longest
or were tampered with, removes the others, and brings the least informed ones back first. Each seed
uses a random subset of the faults (Groce et al., "Swarm Testing").
"""

from collections.abc import Sequence
from math import inf
from random import Random
from typing import Final, TypeVar

from tests.simulation.replication.plan import HOSTS, MEMBERS_MAX, Action, Plan, Step
from unisono.replication.protocol.settings import Tuning

_T = TypeVar("_T")

_OUTAGES: Final = (
    Action.STOP,
    Action.KILL,
    Action.POWER_OFF,
    Action.PARTITION,
    Action.PARTITION,
    Action.RESTART_DAEMON,
    Action.DELAY_PROCESS,
)
_DISK_OUTAGES: Final = (Action.DELAY_DISK, Action.FILL_DISK)
_DISK_FAULTS: Final = (Action.WIPE, Action.FLIP_BIT, Action.TEAR, Action.USE_STALE_COPY)
_LINK_FAULTS: Final = {Action.DELAY_LINKS: (0.01, 0.1, 2), Action.GARBLE_LINKS: (0.02, 0.1, 0.4)}
_REQUESTS: Final = (Action.WRITE, Action.STREAM, Action.READ, Action.LOCK, Action.LOCK)
_SHUTDOWNS: Final = (Action.STOP, Action.KILL, Action.POWER_OFF)


def generate_plan(seed: int, members: int = 0) -> Plan:
    """Return the plan for a seed. With `members=0`, the seed also chooses the cluster's size."""
    random = Random(f"{seed}/replication")
    drawn = random.choice((1, 2, 2, 3, 3, 3, 3, 3, 3, 4, 4, 5, 5, 6))
    members = members or drawn
    is_mergeable = random.random() < 0.12
    has_spare = members >= 4 and not is_mergeable and random.random() < 0.25
    mixed = random.sample(HOSTS, 4)
    plan = Plan(
        seed,
        members,
        spares=int(has_spare),
        is_durable=random.random() < 0.65,
        is_mergeable=is_mergeable,
        direct_hosts=frozenset(random.choice([HOSTS, HOSTS, HOSTS, HOSTS, (), mixed])),
        tuning=_draw_tuning(random),
        steps=(),
    )
    steps = [*_Generator(plan, random).generate()]
    for _ in range(0 if is_mergeable else random.choice((0, 0, 0, 3))):
        step = Step(Action.DISCARD_STATE, (random.randint(1, members),))
        steps.insert(random.randint(0, len(steps)), step)
    for action in random.sample([*_LINK_FAULTS], random.randint(0, 2)):
        for _ in range(len(steps) // 25):
            hosts = random.choice((HOSTS, (random.randint(1, members),)))
            step = Step(action, hosts, random.choice(_LINK_FAULTS[action]))
            steps.insert(random.randint(0, len(steps)), step)
    return plan._replace(steps=tuple(steps), report_loss=random.choice((0, 0, 0, 0.05)))


def _draw_tuning(random: Random) -> Tuning:
    if random.random() < 0.15:
        return Tuning()
    retained = random.choice((0, 600, 3_000))
    return Tuning(
        window_bytes=random.choice((1, 600, 2_000, 100_000)),
        chunk_bytes=random.choice((150, 600, 4_000)),
        transfer_window=random.choice((1, 2, 4)),
        round_bytes=random.choice((600, 2_000, 10_000)),
        join_entries_max=random.choice((0, 2, 8, 64)),
        execute_bytes=random.choice((1, 1_000, 100_000)),
        retained_bytes=retained,
        retained_bytes_max=retained + random.choice((0, 2_000, 20_000)),
        checkpoint_bytes=random.choice((500, 3_000, 20_000)),
        backlog_bytes_max=random.choice((8_000, 1_000_000)),
    )


class _Generator:
    def __init__(self, plan: Plan, random: Random) -> None:
        self._random = random
        self._plan = plan
        self._peers = [*HOSTS[: plan.members]]
        self._away: dict[int, set[Action]] = {}
        """The members that are out of service and why, with the least informed one first."""
        self._steps: list[Step] = []
        self._haste = random.choice((0.1, 0.4, 0.8))
        """The probability that a pause is too short for the cluster to settle."""
        self._lost: set[int] = set()
        """The members that have lost data since the cluster last recovered."""
        self._is_reckless = random.random() < 0.3
        """Whether a majority may lose its data, after which little is promised."""
        self._outages = self._subset(_OUTAGES + _DISK_OUTAGES * plan.is_durable)
        self._requests = self._subset(_REQUESTS)
        self._clock_faults = random.choice((0, 0, 0.3))
        """The probability that a member returns with another time on its clock."""
        tampering = [Action.KILL]
        operations = [Action.EXPECT_SERVICE]
        if plan.is_durable:
            tampering += _DISK_FAULTS
        if not plan.is_mergeable:
            operations += [Action.RECONFIGURE]
        if plan.is_durable and not plan.is_mergeable:
            tampering += [Action.USE_FOREIGN_DISK, Action.OPEN_ALONE]
            tampering += [Action.CHANGE_PEERS] * 3
            operations += [Action.REVERT_DISK, Action.RESTORE, Action.FORCE_NEW_CLUSTER]
        self._tampering = self._subset(tampering)
        self._operations = self._subset(operations)

    def generate(self) -> tuple[Step, ...]:
        random = self._random
        if self._plan.spares and random.random() < 0.7:
            self._interrupt_bootstrap()
        elif random.random() < 0.8:
            self._recover()
        else:
            self._away = {host: {Action.STOP} for host in self._peers}
            self._return_in_order()
        strategies = (self._rotate, self._alternate, self._churn, self._operate)
        for strategy in random.choices(strategies, (5, 3, 3, 2), k=random.randint(3, 7)):
            strategy()
            if random.random() < 0.45:
                self._recover()
        if len(self._peers) >= 3 and random.random() < 0.25:
            self._take_turns()
        return tuple(self._steps)

    # -- strategies --------------------------------------------------------------------------------

    def _interrupt_bootstrap(self) -> None:
        """Let one complete set of members after another begin a cluster, and cut each short."""
        random = self._random
        self._away = {host: {Action.STOP} for host in self._peers}
        outage = Action.POWER_OFF if self._plan.is_durable else Action.PARTITION
        for _ in range(random.randint(2, 4)):
            founders = self._sample(self._peers, len(self._peers) - self._plan.spares)
            for host in founders:
                self._bring_back(host)
            self._steps[-1] = self._steps[-1]._replace(pause=round(random.uniform(0, 0.02), 4))
            for host in founders:
                self._add(outage, [host], host, pause=0)
                self._away[host] = {outage}
        self._alternate()

    def _rotate(self) -> None:
        """Let a minority fall behind, then hand the cluster over to it."""
        random = self._random
        lagging = random.randint(1, max(len(self._peers) // 2, 1))
        for host in self._sample(self._present, lagging - len(self._away)):
            self._take_away(host)
        self._work(pause=random.choice((0.05, 2.5)))
        present = self._present
        for host in self._sample(present, random.choice((len(present), len(present) - 1, 1))):
            self._take_away(host)
        for _ in range(random.choice((0, 1, 1, 2))):
            self._tamper()
        self._return_in_order()

    def _alternate(self) -> None:
        """Run one bare majority after another, so that their logs diverge."""
        random = self._random
        for _ in range(random.randint(2, 4)):
            for host in self._present:
                self._take_away(host)
            if random.random() < 0.4:
                self._tamper()
            size = len(self._peers) // 2 + 1
            order = self._sample(self._peers, size) if random.random() < 0.5 else [*self._away]
            for host in order[:size]:
                self._bring_back(host)
            if self._plan.is_durable and random.random() < 0.4:  # the view reaches only some disks
                self._steps[-1] = self._steps[-1]._replace(pause=random.uniform(0, 0.01))
                slow = random.choice(order[:size])
                self._add(Action.DELAY_DISK, [slow], inf, pause=0)
                self._work()
                self._add(Action.POWER_OFF, [slow], pause=0)
                self._away[slow] = {Action.DELAY_DISK}
            else:
                self._work()

    def _take_turns(self) -> None:
        """Let two members fail in turn, and expect service each time from the one that was away."""
        self._recover()
        failing, returning = self._sample(self._peers, 2)
        has_bad_disk = self._plan.is_durable and self._random.random() < 0.5
        hanging = failing if has_bad_disk else None  # a disk that has hung once tends to hang again
        self._take_away(returning)
        for _ in range(self._random.randint(3, 5)):
            self._add(Action.WRITE, self._sample(self._present, 1), 12, pause=2.5)
            if failing == hanging:
                self._add(Action.DELAY_DISK, [failing], inf)
                self._away[failing] = {Action.DELAY_DISK}
            else:
                self._take_away(failing)
            self._bring_back(returning)
            self._add(Action.EXPECT_SERVICE)
            failing, returning = returning, failing

    def _return_in_order(self) -> None:
        """Bring members back one at a time, usually the least informed first."""
        random = self._random
        order = [*self._away]
        if random.random() < 0.3:
            random.shuffle(order)
        for host in order[: len(order) - (random.random() < 0.4)]:
            self._bring_back(host)
            if random.random() < 0.25:  # interrupt the recovery that this has started
                self._steps[-1] = self._steps[-1]._replace(pause=random.uniform(0, 0.015))
                for victim in self._sample(self._present, random.randint(1, 2)):
                    self._take_away(victim)
            self._work()
        if random.random() < 0.5:
            self._add(Action.EXPECT_SERVICE)

    def _churn(self) -> None:
        """Remove and return random members under load."""
        random = self._random
        for _ in range(random.randint(3, 8)):
            self._work()
            host = random.choice(self._peers)
            if self._away and random.random() < 0.55:
                self._bring_back(random.choice([*self._away]))
            elif random.random() < 0.15:
                self._tamper()
            else:
                self._take_away(host)

    def _operate(self) -> None:
        action, host = self._random.choice(self._operations), self._random.choice(self._peers)
        if action is Action.RECONFIGURE:
            self._add(Action.STREAM, [host], 10, pause=0)
            self._change_peers(action)
        else:
            self._add(action, [host])
        self._work()

    def _recover(self) -> None:
        self._away.clear()
        self._lost.clear()
        self._add(Action.RECOVER)
        self._work()
        if self._plan.is_durable:
            self._add(Action.COPY_DISK, self._sample(self._peers, 3))
            self._add(Action.BACK_UP, self._sample(self._peers, 1))

    # -- building blocks ---------------------------------------------------------------------------

    def _work(self, pause: float | None = None) -> None:
        random = self._random
        for host in self._sample(self._present, random.randint(1, 2)) + self._sample(
            [*self._away], 1
        ):
            action = random.choice(self._requests)
            count = random.choice((1, 2, 4, 12)) if action in (Action.WRITE, Action.STREAM) else 0
            self._add(action, [host], count, pause=0)
        self._add(Action.WRITE, self._sample(self._present, 1), 1, pause)

    def _take_away(self, host: int) -> None:
        random = self._random
        action = random.choice(self._outages)
        is_amnesia = not self._plan.is_durable and action in _SHUTDOWNS
        if is_amnesia and not self._allow_loss(host):
            action = Action.PARTITION
        values = {
            Action.PARTITION: (1, host, host),
            Action.RESTART_DAEMON: (0.001, 0.05, 2),
            Action.DELAY_PROCESS: (inf, inf, 0.02, 0.3),
            Action.DELAY_DISK: (inf, 1.5, 0.02, 0.3),
        }
        pause = 0 if random.random() < 0.4 else None
        self._add(action, [host], random.choice(values.get(action, (0,))), pause)
        self._away.setdefault(host, set()).add(action)

    def _bring_back(self, host: int) -> None:
        causes = self._away.pop(host)
        if Action.PARTITION in causes:
            self._add(Action.PARTITION, [host], pause=0)
        if causes & {Action.DELAY_PROCESS, *_DISK_OUTAGES}:
            self._add(Action.REPAIR, [host], pause=0)
        if self._random.random() < self._clock_faults:
            self._add(Action.SET_CLOCK, [host], self._random.randint(-86_400, 86_400), pause=0)
        self._add(Action.START, [host])

    def _tamper(self) -> None:
        """Do something to a member while it is down, and make it the first to return."""
        random = self._random
        action, host = random.choice(self._tampering), random.choice(self._peers)
        if self._away and random.random() < 0.5:
            host = [*self._away][-1]  # it probably knows the most
        if action is Action.CHANGE_PEERS:
            self._change_peers(action)
            return
        is_loss = action in (*_DISK_FAULTS, Action.USE_FOREIGN_DISK) or not self._plan.is_durable
        if is_loss and not self._allow_loss(host):
            return
        self._add(random.choice(_SHUTDOWNS), [host], pause=0)
        self._add(action, [host])
        self._away = {host: self._away.pop(host, set()), **self._away}

    def _allow_loss(self, host: int) -> bool:
        if not self._is_reckless and 2 * len(self._lost | {host}) > len(self._peers):
            return False
        self._lost.add(host)
        return True

    def _change_peers(self, action: Action) -> None:
        peers = self._peers
        added, removed = self._random.choice(
            ((1, 1), (1, 1), (1, 1), (2, 2), (1, 0), (2, 0), (0, 1), (0, 2))
        )
        removed = min(removed, (len(peers) - 1) // 2 if action is Action.CHANGE_PEERS else 2)
        old = self._sample(peers, min(removed, len(peers) - 1 - 2 * self._plan.spares))
        unused = [host for host in HOSTS if host not in peers]
        new = self._sample(unused, min(added, MEMBERS_MAX - len(peers) + len(old)))
        self._add(action, old + new)
        self._peers = [host for host in peers + new if host not in old]
        stopped = [*new, *self._away, *peers] if action is Action.CHANGE_PEERS else [*self._away]
        self._away = {host: self._away.get(host, set()) for host in stopped if host not in old}

    def _add(
        self,
        action: Action,
        hosts: Sequence[int] = (),
        value: float = 0,
        pause: float | None = None,
    ) -> None:
        random = self._random
        if pause is None and random.random() < self._haste:
            pause = random.uniform(0, random.choice((0.003, 0.015)))
        elif pause is None:
            pause = random.choice((0.05, 0.05, 0.3, 1.3, 4))
        self._steps.append(Step(action, tuple(hosts), value, round(pause, 4)))

    @property
    def _present(self) -> list[int]:
        return [host for host in self._peers if host not in self._away]

    def _sample(self, items: Sequence[_T], count: int) -> list[_T]:
        return self._random.sample(items, max(min(count, len(items)), 0))

    def _subset(self, actions: Sequence[Action]) -> list[Action]:
        return self._sample(actions, self._random.choice((1, 2, 3, 5, len(actions))))
