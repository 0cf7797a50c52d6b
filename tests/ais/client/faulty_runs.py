"""A randomised workload that uses all AIS services while faults are injected.

A run is determined by its seed. Every request must be executed exactly once despite daemon and link
failures: each acknowledged result is present at the end, and nothing is duplicated. No lock is
granted while a conflicting holder is still in its block, and locks are granted again in the end.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from random import Random
from typing import Any, Final

from tests.ais.client.simulated import frozen_sockets
from unisono import ais
from unisono._base.errors import ClusterError, CsError
from unisono._base.ids import MS
from unisono.engine.config.settings import RingSettings
from unisono.testing import Cluster, Process

QUICK: Final = RingSettings(
    token_timeout_ns=300 * MS,
    token_retransmit_ns=71 * MS,
    hold_ns=57 * MS,
    consensus_ns=360 * MS,
)
FAULTS: Final = range(10)
PAUSE: Final = 5
HANG: Final = 9
STEPS: Final = 3
"""The number of faults per run."""
STEP_SECONDS: Final = (0.3, 1.5)
HANG_SECONDS: Final = (6, 11)
"""From less than a lease to more than one."""
STOP_SECONDS: Final = 0.9
"""How long a holder works on after it has lost its lock. This is within the grace period."""
PAUSE_SECONDS: Final = (0.01, 0.4)
REST_SECONDS_MAX: Final = 120
INTRUDER_UID: Final = 2_000
JOBS: Final = ais.QUEUE._replace(is_persistent=True)
CALM: Final = {"loss": 0.0, "duplicate": 0.0, "reorder": 0.0, "replay": 0.0, "burst": 0.0}


class Ledger:
    """The results that the clients have observed."""

    def __init__(self) -> None:
        self.confirmed: Counter[str] = Counter()
        self.sections: dict[bytes, bytes] = {}
        self.sent: set[bytes] = set()
        self.received: list[bytes] = []
        self.deliveries: list[tuple[int, int]] = []
        """The (subscriber, event ID) pair of each delivery."""
        self.unknown: Counter[str] = Counter()
        """The number of requests with an unknown outcome, by type."""
        self.killed = 0
        """The number of clients that were killed."""
        self.holders: dict[Process, bool] = {}
        """The processes that are using the contended lock, and whether each shares it."""
        self.overlaps: list[str] = []
        self.is_finished = False


class Client:
    """A client process."""

    def __init__(self, ledger: Ledger, random: Random, number: int) -> None:
        self.ledger = ledger
        self.random = random
        self.number = number
        self.count = 0

    async def run(self, instance: Process) -> None:
        """Use randomly chosen services until the run ends."""
        steps = (self.count_under_lock, self.create, self.send, self.receive, self.publish)
        while not self.ledger.is_finished:
            try:
                async with ais.connect(instance, timeout=10) as session:
                    while not self.ledger.is_finished:
                        await self.random.choice(steps)(session)
                        await asyncio.sleep(self.random.uniform(*PAUSE_SECONDS))
            except (ClusterError, ais.LeaseLost):
                await asyncio.sleep(0.1)

    def data(self) -> bytes:
        """Return a unique payload."""
        self.count += 1
        return b"%d.%d" % (self.number, self.count)

    async def track(self, operation: str, request: Awaitable[Any]) -> Any:
        """Await a request, counting errors that leave its outcome unknown."""
        try:
            return await request
        except asyncio.CancelledError:  # a lock was lost
            self.ledger.unknown[operation] += 1
            raise
        except ClusterError as reason:
            is_empty = operation == "receive" and reason.code is CsError.TIMEOUT
            if not isinstance(reason, ais.Refusal) and not is_empty:
                self.ledger.unknown[operation] += 1
            raise

    async def count_under_lock(self, session: ais.Session) -> None:
        async with session.lock("count", timeout=2), session.checkpoint("count") as table:
            value = int(await table.get("value", b"0"))
            await self.track("count", table.set("value", b"%d" % (value + 1)))
            self.ledger.confirmed["count"] += 1

    async def create(self, session: ais.Session) -> None:
        async with session.checkpoint("table") as table:
            data = self.data()
            self.ledger.sections[await self.track("create", table.create(data))] = data

    async def send(self, session: ais.Session) -> None:
        data = self.data()
        try:
            await self.track("send", session.send("jobs", data))
        except ais.Refusal:
            return  # the queue does not exist yet, or there is no quorum
        else:
            self.ledger.sent.add(data)

    async def receive(self, session: ais.Session) -> None:
        try:
            async with session.queue("jobs", create=JOBS) as jobs:
                for _ in range(3):
                    message = await self.track("receive", jobs.get(timeout=0.2))
                    assert message.sender.uid != INTRUDER_UID
                    self.ledger.received.append(message.data)
        except ClusterError as reason:
            if reason.code not in (CsError.BUSY, CsError.TIMEOUT):
                raise

    async def publish(self, session: ais.Session) -> None:
        async with session.channel("news") as news, news.subscribe() as events:
            number = self.number * 1_000 + self.count
            self.count += 1
            kept = await news.publish(self.data(), "x", keep=5)
            while (event := await events.next(timeout=3)).ident < kept:
                if not event.is_lost:
                    self.ledger.deliveries.append((number, event.ident))


async def contend(instance: Process, ledger: Ledger, random: Random) -> None:
    """Keep taking one lock in either mode, and record any conflicting holder."""
    while not ledger.is_finished:
        with suppress(ClusterError, ais.LeaseLost):
            async with ais.connect(instance, timeout=10) as session:
                while not ledger.is_finished:
                    await hold(instance, session, ledger, is_shared=random.random() < 0.4)
        await asyncio.sleep(0.1)


async def hold(instance: Process, session: ais.Session, ledger: Ledger, *, is_shared: bool) -> None:
    async with session.lock("master", shared=is_shared) as lock:
        ledger.overlaps += [
            f"{instance} got the lock while {other} was using it"
            for other, shares in ledger.holders.items()
            if other.is_alive and not (is_shared and shares)
        ]
        ledger.holders[instance] = is_shared
        ledger.confirmed["held"] += 1
        try:
            while not ledger.is_finished:  # a holder that hears nothing keeps the lock
                await asyncio.sleep(0.5)
                with suppress(ClusterError):
                    await session.node(instance.node)
                    break
        finally:
            if instance.is_alive and not lock.is_held:
                await asyncio.sleep(STOP_SECONDS)
            del ledger.holders[instance]


async def intrude(instance: Process, ledger: Ledger) -> None:
    """Keep trying to open the workload's objects as another user, which must always fail."""
    while not ledger.is_finished:
        try:
            async with ais.connect(instance, timeout=5) as session:
                for target in (
                    session.checkpoint("table", create=None),
                    session.channel("news", create=False),
                    session.queue("jobs", create=None),
                    session.lock("count"),
                ):
                    try:
                        await (target.acquire if isinstance(target, ais.Lock) else target.open)()
                    except ais.Refusal as reason:
                        ledger.confirmed[reason.code.name] += 1
                    else:
                        ledger.confirmed["trespassed"] += not isinstance(target, ais.Lock)
        except ClusterError:
            pass
        await asyncio.sleep(1)


class FaultyRun:
    """The run for one seed."""

    def __init__(self, seed: int, kind: type[Cluster], faults: Sequence[int] = FAULTS) -> None:
        self.faults = faults
        self.random = Random(f"AIS faults {seed}")
        self.cluster = kind(3, seed=seed, _settings=QUICK, ais=True)
        self.ledger = Ledger()
        self.processes: list[Process] = []

    def start_client(self, node: int) -> None:
        """Spawn another client on `node`."""
        client = Client(self.ledger, self.random, len(self.processes) + 1)
        self.processes.append(self.cluster.spawn(node, client.run))
        for _ in range(1 + (node == 1)):
            self.processes.append(self.cluster.spawn(node, contend, self.ledger, self.random))

    # -- Faults ------------------------------------------------------------------------------------

    async def inject_fault(self) -> None:
        """Inject a random fault and repair it after a random time."""
        cluster, random = self.cluster, self.random
        node = random.choice(cluster.nodes)
        others = [item for item in cluster.nodes if item != node]
        seconds = random.uniform(*STEP_SECONDS)

        async def restart(stop: Callable[[int], None], start: Callable[[int], None]) -> None:
            stop(node)
            await asyncio.sleep(seconds)
            start(node)

        fault = random.choice(self.faults)
        if fault == 0:
            cluster.partition([node], others)
        elif fault == 1:
            cluster.cut(node, others[0])
        elif fault == 2:
            cluster.partition()
        elif fault == 3:
            worse = random.choice(tuple(CALM))
            cluster.network_faults(**{worse: random.choice((0.02, 0.1, 0.3))})
        elif fault == 4:
            await restart(cluster.crash, cluster.start)
        elif fault == PAUSE:
            await restart(cluster.pause, cluster.resume)
        elif fault == 6:
            await restart(cluster.crash_ais, cluster.start_ais)
        elif fault == 7:
            await restart(cluster.stop_ais, cluster.start_ais)
        elif fault == HANG:
            await self.hang_daemons(next((each.node for each in self.ledger.holders), node))
        else:
            self.ledger.killed += 1
            await restart(cluster.power_off, cluster.start)
            self.start_client(node)
        cluster.set_clock(random.choice(cluster.nodes), random.uniform(-3600, 3600))
        await asyncio.sleep(seconds)
        cluster.heal()
        cluster.network_faults(**CALM)

    async def hang_daemons(self, node: int) -> None:
        """Suspend a node's AIS daemon, and usually its ring daemon, while its clients run on."""
        with frozen_sockets(self.cluster, node):
            if self.random.random() < 0.7:
                self.cluster.pause(node)
            await asyncio.sleep(self.random.uniform(*HANG_SECONDS))
            self.cluster.resume(node)

    async def run(self) -> None:
        """Start the clients, inject the faults, let the cluster settle and check the results."""
        for node in self.cluster.nodes:
            self.start_client(node)
        self.processes.append(self.cluster.spawn(2, intrude, self.ledger, uid=INTRUDER_UID))
        await asyncio.sleep(0.5)
        for _ in range(STEPS):
            await self.inject_fault()
        for node in self.cluster.nodes:
            self.cluster.start_ais(node)
        await asyncio.sleep(2)
        self.ledger.is_finished = True
        async with asyncio.timeout(REST_SECONDS_MAX):
            for process in self.processes:
                await process.wait()
            await self.verify()

    async def verify(self) -> None:
        """Check that every acknowledged result is present and that nothing is duplicated."""
        ledger = self.ledger
        assert not ledger.overlaps, ledger.overlaps
        async with ais.connect(self.cluster.process(1), timeout=60) as session:
            await session.lock("master").acquire()
            async with session.checkpoint("count") as table:
                value, confirmed = int(await table.get("value", b"0")), ledger.confirmed["count"]
                assert confirmed <= value <= confirmed + ledger.unknown["count"] + ledger.killed
            async with session.checkpoint("table") as table:
                found = {key: data async for key, data in table.items()}
            assert ledger.sections.items() <= found.items()
            extra = len(found) - len(ledger.sections)
            assert extra <= ledger.unknown["create"] + ledger.killed
            assert len(set(found.values())) == len(found)
            left = []
            async with session.queue("jobs", create=JOBS) as jobs:
                while (await jobs.status()).areas[3].messages:
                    left.append((await jobs.get()).data)
            received = Counter([*ledger.received, *left])
            assert set(received.values()) <= {1}
            missing = ledger.sent - received.keys()
            assert len(missing) <= ledger.unknown["receive"] + ledger.killed
            assert len(received.keys() - ledger.sent) <= ledger.unknown["send"] + ledger.killed
        assert set(Counter(ledger.deliveries).values()) <= {1}
        assert not ledger.confirmed["trespassed"]


def run_with_faults(
    seed: int, kind: type[Cluster] = Cluster, faults: Sequence[int] = FAULTS
) -> Ledger:
    """Run and check one seed, and return its ledger."""
    faulty_run = FaultyRun(seed, kind, faults)
    faulty_run.cluster.run(faulty_run.run())
    return faulty_run.ledger
