"""The kinds of limits, and what is checked for each.

Work is counted in function calls, of the client and the member together.
"""

import asyncio
import resource
import selectors
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import KW_ONLY, dataclass
from inspect import isawaitable
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

import pytest

import unisono
from tests.store.support.raw_client import RawClient
from tests.store.support.simulated_members import Members
from tests.support.allocations import allocating_less_than
from tests.support.tracing import counting_calls
from unisono._base.errors import UnisonoError
from unisono._base.limits import MIB
from unisono.store.server.gateway.server import Gateway
from unisono.store.state.catalog import Catalog
from unisono.testing import Cluster

MEMORY_BYTES_MAX = 2_048 * MIB
CPU_SECONDS_MAX = 400
OPEN_FILES = 16_384
REFUSAL_BYTES_MAX = 24 * MIB
REFUSAL_CALLS_MAX = 2_000_000
"""A walk may visit as many items as a request has bytes before it knows that they do not fit."""
GROWTH_MAX = 1.5
"""By how much an item may be dearer at the limit than at a quarter of it."""
REQUESTS_PER_REFUSAL_MAX = 3
"""A refused `take` also asks whether jobs are ready, and withdraws its tickets."""
NOISE_CALLS = 5_000


class Scene(NamedTuple):
    """A client of one simulated member."""

    cluster: Cluster
    gateway: Gateway
    client: unisono.Cluster
    items: unisono.Dict
    jobs: unisono.Queue
    directory: Path
    patch: pytest.MonkeyPatch
    kept: list[Any]
    """For what a row must keep alive."""
    costs: list[int]
    """The calls that it took to get all that, which also bound those for keeping and closing it."""


@contextmanager
def capped(bytes_max: int = MEMORY_BYTES_MAX) -> Iterator[None]:
    """Turn a runaway into a failure, before it takes the host with it."""

    def stop(*_: object) -> NoReturn:
        pytest.fail(f"more than {CPU_SECONDS_MAX} s of CPU time")

    size = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    before, handler = resource.getrlimit(resource.RLIMIT_AS), signal.signal(signal.SIGPROF, stop)
    resource.setrlimit(resource.RLIMIT_AS, (size + bytes_max, before[1]))
    signal.setitimer(signal.ITIMER_PROF, CPU_SECONDS_MAX)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, handler)
        resource.setrlimit(resource.RLIMIT_AS, before)


@asynccontextmanager
async def losing_nothing(client: unisono.Cluster, gateway: Gateway) -> AsyncIterator[None]:
    """Check that a block costs a client neither its connection, nor its session, nor a lock."""
    held, canary = await client.lock("canary").acquire(), await client.open("canary", unisono.Dict)
    await canary.set("session", 1, ephemeral=True)
    await canary.set("count", 0)  # so that the write below needs no memory
    (connection,) = gateway.connections
    yield
    await asyncio.sleep(20)  # longer than the lease
    assert held is not None
    await held.check()
    assert await canary.increment("count") == await canary.get("session") == 1
    assert connection in gateway.connections


def run(
    check: Callable[[Scene], Awaitable[None]],
    directory: Path,
    patch: Any,
    bytes_max: int = MEMORY_BYTES_MAX,
) -> None:
    members, check_invariants = Members(cluster := Cluster(1)), Catalog.check_invariants
    patch.setattr(Catalog, "check_invariants", lambda _: None)  # its work would be counted

    async def main() -> None:
        members.start()
        await members.wait_until_synced()
        gateway = members.gateways[1]
        gateway.stopwatch.start = gateway.stopwatch.cpu_time = lambda: 0.0  # counting is slow
        try:
            async with unisono.connect(members.url, timeout=None) as client:
                await client.admin.end_lock_delay()
                items = await client.open("items", unisono.Dict)
                jobs = await client.open("jobs", unisono.Queue)
                scene = Scene(cluster, gateway, client, items, jobs, directory, patch, [], [])
                async with losing_nothing(client, gateway):
                    idle = await count_calls(asyncio.sleep, 5)
                    await check(scene)
                for cost in scene.costs:
                    calls_max = GROWTH_MAX * (cost + idle) + NOISE_CALLS
                    assert await count_calls(asyncio.sleep, 5) <= calls_max
                    assert await count_calls(client.close) <= calls_max
        finally:
            RawClient.close_all()
        check_invariants(gateway.member.catalog)
        members.kill()

    with capped(bytes_max):
        cluster.run(main(), hours=1)


class Host(NamedTuple):
    """A process that may open many real sockets."""

    directory: Path
    patch: pytest.MonkeyPatch
    stack: ExitStack

    def limit_open_files(self, count: int) -> None:
        before = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(count, before[1]), before[1]))
        self.stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, before)


class _ImpatientSelector(selectors.DefaultSelector):
    """Skips the time in which no socket is ready. Local sockets deliver during the send call."""

    now = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if not (events := super().select(0 if timeout is not None else None)):
            self.now += timeout or 0
        return events


def run_on_host(check: Callable[[Any], Awaitable[None]], directory: Path, patch: Any) -> None:
    async def main() -> None:
        with ExitStack() as stack:
            (host := Host(directory, patch, stack)).limit_open_files(OPEN_FILES)
            await check(host)

    loop = asyncio.SelectorEventLoop(selector := _ImpatientSelector())
    # The runner closes in real time, or its timeout for the executor's threads would end at once.
    with capped(), asyncio.Runner(loop_factory=lambda: loop) as runner, patch.context() as clock:
        clock.setattr(loop, "time", lambda: selector.now)
        runner.run(main())


async def finish(function: Callable[..., Any], *arguments: Any) -> Any:
    return await result if isawaitable(result := function(*arguments)) else result


async def count_calls(function: Callable[..., Any], *arguments: Any) -> int:
    with counting_calls() as count:
        await finish(function, *arguments)
    return count()


@dataclass
class Row:
    """A row of the manual. Its column "Limit" must show `value` and the other `figures`."""

    value: int
    _: KW_ONLY
    figures: tuple[float, ...] = ()
    is_shown: bool = True
    """If not, `value` follows from other figures, or is a default that the row does not repeat."""
    unit: int = 1
    """What one item of a `Ceiling` takes of `value`, or the seconds in a unit of a `Timeout`."""
    has_sockets: bool = False
    """Whether `check` gets a `Host` instead of a `Scene`."""
    memory_bytes_max: int = MEMORY_BYTES_MAX
    mark: str = ""

    def run(self, directory: Path, patch: pytest.MonkeyPatch) -> None:
        if self.has_sockets:
            run_on_host(self.check, directory, patch)
        else:
            run(self.check, directory, patch, self.memory_bytes_max)

    async def check(self, scene: Scene) -> None:
        raise NotImplementedError


@dataclass
class Size(Row):
    """A limit on one call, which `use` makes with the result of `build(size)`."""

    build: Callable[[int], Any]
    use: Callable[[Any, Any], Any]
    error: str
    far: int = 0
    """A size that would exceed the caps if it were processed. The default is 100 times `value`."""
    overhead: int = 0
    """The most that the rest of the call takes of the limit."""
    others: tuple[Callable[[Scene], Callable[[], Any]], ...] = ()
    """Each prepares another way to exceed the limit by far."""

    async def check(self, scene: Scene) -> None:
        size = self.value - self.overhead
        await finish(self.use, scene, self.build(1))  # imports, and creates objects
        quarter = await count_calls(self.use, scene, self.build(size // 4))
        whole = await count_calls(self.use, scene, self.build(size))
        assert whole <= 4 * GROWTH_MAX * quarter + NOISE_CALLS
        await self._refuse(self.use, scene, self.build(self.value + 1))
        await self._refuse_early(self.use, scene, self.build(self.far or 100 * self.value))
        for prepare in self.others:
            await self._refuse_early(prepare(scene))

    async def _refuse(self, *call: Any) -> None:
        with pytest.raises((UnisonoError, OSError), match=self.error):
            await finish(*call)

    async def _refuse_early(self, *call: Any) -> None:
        with allocating_less_than(REFUSAL_BYTES_MAX):
            assert await count_calls(self._refuse, *call) < REFUSAL_CALLS_MAX


@dataclass
class Capacity(Row):
    """A limit on what calls accumulate. `add(scene, number)` adds one item."""

    add: Callable[[Scene, int], Any]
    error: str
    fits: range | None = None
    """How many items fit, unless that is exactly `value`."""
    prepare: Callable[[Scene], Any] = id
    at_once: int = 250

    async def check(self, scene: Scene) -> None:
        fits, added, tried = self.fits or range(self.value, self.value + 1), 0, 0

        async def add(count: int) -> None:
            nonlocal added, tried
            for start in range(tried, tried := tried + count, self.at_once):
                numbers = range(start, min(start + self.at_once, tried))
                calls = [finish(self.add, scene, number) for number in numbers]
                for result in await asyncio.gather(*calls, return_exceptions=True):
                    if isinstance(result, UnisonoError) and self.error in repr(result):
                        continue
                    assert not isinstance(result, BaseException), result
                    added += 1

        await finish(self.prepare, scene)
        quarter = fits.start // 4
        first = await count_calls(add, quarter)
        await add(fits.start - 2 * quarter)
        last = await count_calls(add, quarter)
        assert added == fits.start
        assert last <= GROWTH_MAX * first + NOISE_CALLS
        await add(len(fits))
        assert (full := added) in fits
        assert await count_calls(add, quarter) <= REQUESTS_PER_REFUSAL_MAX * first + NOISE_CALLS
        assert added == full
        scene.costs.append(4 * first)


@dataclass
class Ceiling(Row):
    """A limit that refuses nothing. `observe(scene, size)` returns how much of `size` is left."""

    observe: Callable[[Any, int], Any]
    far: int = 0

    async def check(self, scene: Scene) -> None:
        async def expect(size: int) -> None:
            left = await finish(self.observe, scene, size)
            assert left == min(size, most), f"{left} of {size}"

        most = self.value // self.unit
        await expect(1)
        quarter = await count_calls(expect, most // 4)
        assert await count_calls(expect, most) <= 4 * GROWTH_MAX * quarter + NOISE_CALLS
        await expect(most + 1)
        await expect(self.far or 10 * most)


@dataclass
class Timeout(Row):
    """A limit on seconds. `start(scene, size)` returns a function that counts the peers left."""

    start: Callable[[Any, int], Any]
    slack: float = 0.01
    """The interval at which the time is checked."""

    async def check(self, scene: Scene) -> None:
        count_left, seconds = await self.start(scene, 20), self.value * self.unit
        await asyncio.sleep(seconds - 0.1)
        assert count_left() == 20
        await asyncio.sleep(0.1 + 2 * self.slack)
        assert count_left() == 0


@dataclass
class Share(Row):
    """A percentage of the time. `measure(scene, percent)` asks for one, and returns what it got."""

    measure: Callable[[Scene, int], Any]

    async def check(self, scene: Scene) -> None:
        for percent in self.value // 2, self.value, 10 * self.value:
            share = await self.measure(scene, percent)
            assert share == pytest.approx(min(percent, self.value), rel=0.15)


@dataclass
class Script(Row):
    """A limit of its own kind, which `exceed(scene)` reaches and exceeds."""

    exceed: Callable[[Any], Any]

    async def check(self, scene: Scene) -> None:
        await finish(self.exceed, scene)


@dataclass
class Standalone(Row):
    """The same, for a function that starts its own event loop or needs none."""

    exceed: Callable[[pytest.MonkeyPatch], Any]

    def run(self, directory: Path, patch: pytest.MonkeyPatch) -> None:
        with capped():
            self.exceed(patch)
