"""A generator of faults, after each of which every member must tell the same, true history.

True time is the simulation's. The members' wall clocks differ, and a client may be writing.
"""

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from tests.store.integration.outages import boot, power_off
from tests.store.support.lab import Members, simulate
from unisono import Dict, UnisonoError
from unisono.store.server.admin.overview import AbsenceSummary, OutageSummary, Overview

TOLERANCE_SECONDS = 2.0
AGREEMENT_SECONDS = 0.1
"""How far the ages that two members give may differ."""
STALL_SECONDS_MAX = 8.0
"""How long commits may wait while the ring removes a silent node."""
WRITE_SECONDS = 0.25
SKEWS = (0, 0, -86_400, -40, 3, 3_600)
KINDS = ("kill", "reboot", "crash", "freeze", "partition")


@dataclass
class Fault:
    """What the test has done, and when the members were seen to have recovered."""

    kind: str
    nodes: Sequence[int]
    start: float
    is_outage: bool
    end: float = 0.0


async def read_overview(members: Members, node: int) -> Overview:
    store = await members.running[node].admin._read_overview()
    assert store is not None
    return store


def without_ages(store: Overview) -> object:
    parts = *store.outages, *store.absences, *store.primaries
    return [replace(each, seconds_ago=0) for each in parts]


def covers(period: OutageSummary | AbsenceSummary, now: float, fault: Fault) -> bool:
    """Return True if the fault began within the period's bounds, and both ended together."""
    assert period.margin_seconds is not None
    assert period.length_seconds is not None, f"{period} has not ended"
    latest = now - period.seconds_ago
    earliest = latest - period.margin_seconds
    has_start = earliest - TOLERANCE_SECONDS <= fault.start <= latest + TOLERANCE_SECONDS
    return has_start and abs(latest + period.length_seconds - fault.end) <= TOLERANCE_SECONDS


class Run:
    def __init__(self, members: Members, seed: int) -> None:
        self.members = members
        self.cluster = members.cluster
        self.random = Random(seed)
        self.nodes = [*members.cluster.nodes]
        self.now = asyncio.get_running_loop().time
        self.is_writing = self.random.random() < 0.5
        self.has_lone_writer = False
        """Whether a client writes on one of the members that a fault leaves in the majority."""
        self.waits: list[tuple[float, float]] = []
        """When each slow write of that client began and ended."""
        self.counts = Counter[str]()
        self.primaries: dict[int, tuple[float, str]] = {}
        """When each view was first seen to serve, and its primary."""

    async def play(self) -> None:
        tasks = [asyncio.create_task(self.watch_primaries())]
        if self.is_writing:
            tasks += [asyncio.create_task(self.write(node)) for node in self.nodes]
        else:
            self.has_lone_writer = self.random.random() < 0.5
        for _ in range(self.random.randint(2, 4)):
            self.cluster.set_clock(self.random.choice(self.nodes), self.random.choice(SKEWS))
            await asyncio.sleep(self.random.uniform(3, 15))
            await self.check(await self.inject())
            if not self.is_writing and len(self.nodes) > 1:
                await self.delay_a_tick()
                await self.read_agreed()
        for task in tasks:
            task.cancel()

    async def write(self, node: int) -> None:
        while True:
            with suppress(UnisonoError, TimeoutError):
                async with self.members.connect(timeout=5) as client:
                    items = await client.open("items", Dict)
                    while True:
                        await items.set(str(node), 1)
                        await asyncio.sleep(WRITE_SECONDS)
            await asyncio.sleep(WRITE_SECONDS)

    async def watch_primaries(self) -> None:
        while True:
            for client in self.members.running.values():
                member = client._route.member
                if member.is_synced and not member.catalog.downtime.is_measuring:
                    view = member.driver.core.view
                    seen = self.now(), f"node{view.primary[0]}"
                    self.primaries.setdefault(view.record.number, seen)
            await asyncio.sleep(0.1)

    # -- faults ------------------------------------------------------------------------------------

    async def inject(self) -> Fault:
        size = len(self.nodes)
        kind = self.random.choice(KINDS if size > 1 else KINDS[:3])
        count = self.random.choice([1, 1, size // 2 + 1, size])
        if kind == "freeze":  # some daemon has to run, or nobody notices
            count = min(count, size - 1)
        nodes = self.random.sample(self.nodes, count)
        fault = Fault(kind, nodes, self.now(), is_outage=2 * count >= size)
        witnesses = [each for each in self.nodes if each not in nodes]
        if self.has_lone_writer and not fault.is_outage:
            await self.write_through(fault, self.random.choice(witnesses))
        else:
            await self.begin(kind, nodes)
        await asyncio.sleep(self.random.uniform(15, 40))
        await self.check_ongoing(fault, witnesses)
        if fault.is_outage and witnesses and self.random.random() < 0.5:
            self.members.kill(*witnesses)
            await asyncio.sleep(1)
            self.members.start(*witnesses)
            await asyncio.sleep(5)
            await self.check_ongoing(fault, witnesses)
            self.counts["restarted witnesses"] += 1
        self.heal(kind, nodes)
        await self.wait_for_all()
        fault.end = self.now()
        self.counts[kind] += 1
        return fault

    async def write_through(self, fault: Fault, node: int) -> None:
        """Begin a fault between two writes on one member, and time the second."""
        items = await self.members.running[node].open("items", Dict)
        await items.set("lone", 1)
        await asyncio.sleep(self.random.choice([0, WRITE_SECONDS]))
        fault.start = self.now()
        await self.begin(fault.kind, fault.nodes)
        await items.set("lone", 2)
        if self.now() - fault.start > TOLERANCE_SECONDS:
            self.waits.append((fault.start, self.now()))

    async def delay_a_tick(self) -> None:
        """Stall the ring while a key expires, so that some members execute that tick late."""
        items = await self.members.running[self.nodes[0]].open("items", Dict)
        await items.set("brief", 1, ttl=1)
        await asyncio.sleep(0.9)
        node = self.random.choice(self.nodes)
        self.cluster.pause(node)
        await asyncio.sleep(self.random.uniform(0.3, 1.5))
        self.cluster.resume(node)
        await asyncio.sleep(3)

    async def begin(self, kind: str, nodes: Sequence[int]) -> None:
        if kind == "kill":
            self.members.kill(*nodes)
        elif kind == "reboot":
            await power_off(self.members, *nodes)
        elif kind == "partition":
            self.cluster.partition([each for each in self.nodes if each not in nodes])
        else:
            for node in nodes:
                (self.cluster.crash if kind == "crash" else self.cluster.pause)(node)

    def heal(self, kind: str, nodes: Sequence[int]) -> None:
        if kind == "kill":
            self.members.start(*nodes)
        elif kind == "reboot":
            boot(self.members, *nodes)
        elif kind == "partition":
            self.cluster.heal()
        else:
            for node in nodes:
                (self.cluster.start if kind == "crash" else self.cluster.resume)(node)

    async def wait_for_all(self) -> None:
        def is_back(node: int) -> bool:
            member = node in self.members.running and self.members.running[node]._route.member
            is_synced = member and member.is_synced and not member.catalog.downtime.is_measuring
            return is_synced and len(member.catalog.participants) == len(self.nodes)

        while not all(map(is_back, self.nodes)):
            await asyncio.sleep(0.05)

    # -- checks ------------------------------------------------------------------------------------

    async def check_ongoing(self, fault: Fault, witnesses: Sequence[int]) -> None:
        """While an outage lasts, each member that is left must have bounds for its start."""
        for node in witnesses if fault.is_outage else ():
            outage = (await read_overview(self.members, node)).outages[-1]
            assert outage.length_seconds is None and outage.margin_seconds is not None, outage
            latest = self.now() - outage.seconds_ago
            earliest = latest - outage.margin_seconds
            text = f"{outage} at {self.now()} for {fault}"
            assert earliest - TOLERANCE_SECONDS <= fault.start <= latest + TOLERANCE_SECONDS, text
            assert not self.is_writing or earliest >= fault.start - TOLERANCE_SECONDS, text
            self.counts["ongoing outages"] += 1

    async def check(self, fault: Fault) -> None:
        await asyncio.sleep(2)
        store, now = await self.read_agreed()
        self.check_outages(store, now, fault)
        self.check_waits(store, now)
        self.check_absences(store, now, fault)
        self.check_primaries(store, now)

    async def read_agreed(self) -> tuple[Overview, float]:
        """Return one member's answer and its time, after comparing it with those of the others."""
        answers = [(await read_overview(self.members, x), self.now()) for x in self.nodes]
        store, now = answers[0]
        for other, at in answers:
            assert other.is_history_agreed
            assert without_ages(other) == without_ages(store), "the members disagree"
            assert other.history_seconds is not None and store.history_seconds is not None
            lead = (at - other.history_seconds) - (now - store.history_seconds)
            assert abs(lead) <= AGREEMENT_SECONDS, "the members give different times"
        return store, now

    def check_outages(self, store: Overview, now: float, fault: Fault) -> None:
        outages = [x for x in store.outages if now - x.seconds_ago > fault.start - 2.5]
        long = [x for x in outages if not 0 <= (x.length_seconds or -1) <= STALL_SECONDS_MAX]
        if not fault.is_outage:
            assert not long, f"{long} for {fault}"
            assert fault.kind != "kill" or not outages, f"{outages} for {fault}"
            return
        assert outages, f"no outage for {fault}"
        outage, *later = outages
        assert not set(later) & set(long), f"{outages} for {fault}"
        # The store serves again as soon as a majority is back.
        end = now - outage.seconds_ago + (outage.length_seconds or 0)
        first = min(at for at, _ in self.primaries.values() if at > fault.start + 12)
        assert covers(outage, now, replace(fault, end=first)), f"{outage} to {end} for {fault}"
        margin = outage.margin_seconds or 0
        if self.is_writing:
            earliest = now - outage.seconds_ago - margin
            assert earliest >= fault.start - TOLERANCE_SECONDS, f"{outage} at {now} for {fault}"
        self.counts["bounded outages" if margin > TOLERANCE_SECONDS else "exact outages"] += 1

    def check_waits(self, store: Overview, now: float) -> None:
        for start, end in self.waits:
            wait = Fault("wait", (), start, is_outage=True, end=end)
            assert any(covers(each, now, wait) for each in store.outages), f"no outage for {wait}"
            self.counts["waits"] += 1
        self.waits.clear()

    def check_absences(self, store: Overview, now: float, fault: Fault) -> None:
        absences = [x for x in store.absences if now - x.seconds_ago > fault.start - 1]
        if not fault.is_outage:
            long = [x for x in absences if (x.length_seconds or 0) > TOLERANCE_SECONDS]
            assert [x.name for x in long] == [f"node{fault.nodes[0]}"], f"{absences} for {fault}"
            assert covers(long[0], now, fault), f"{long[0]} at {now} for {fault}"
            self.counts["absences"] += 1
        assert all(each.length_seconds is not None for each in absences), absences

    def check_primaries(self, store: Overview, now: float) -> None:
        told = [(now - each.seconds_ago, each.view, each.name) for each in store.primaries]
        for number, (seen_at, name) in self.primaries.items():
            at, view, primary = max((x for x in told if x[1] <= number), key=lambda x: x[1])
            assert primary == name, f"view {number} had the primary {name}: {told}"
            if view == number:
                assert abs(at - seen_at) <= TOLERANCE_SECONDS, f"{name} at {seen_at}: {told}"
        assert told[-1][2] == store.primary
        self.counts["primaries"] = len(told) - 1


def check_histories(seed: int) -> Counter[str]:
    counts = Counter[str]()

    async def work(members: Members) -> None:
        run = Run(members, seed)
        await run.wait_for_all()
        await run.play()
        counts.update(run.counts)

    with TemporaryDirectory() as directory:
        simulate(work, Random(seed).choice([1, 2, 3, 3, 3, 5]), Path(directory), seed)
    return counts
