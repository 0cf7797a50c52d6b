"""asyncio clients whose calls are cancelled and time out all the time, with two tasks on one group.

What should happen: a reader sees each message once and in order; what `send` has returned for comes
back. `skipped` and `lost` stay at 0, and so do exceptions.

    python -m tests.system.hard.aio_cancel                                             a minute, as root
"""

import asyncio
import time
from collections import Counter, defaultdict
from random import Random

import unisono
from tests.system.hard.lab import Lab, arguments, say

SECONDS = 12


class Impatient:
    """A member of the group that never waits long."""

    def __init__(self, group: unisono.Group, seconds: float, size: int) -> None:
        self.seen: Counter[str] = Counter()
        self._group = group
        self._end = time.monotonic() + seconds
        self._size = size
        self._random = Random(7)
        self._sent = 0
        self._doubtful: set[int] = set()
        """Messages whose `send` did not return."""
        self._last: defaultdict[unisono.Member, int] = defaultdict(lambda: -1)

    async def send(self) -> None:
        """Send numbers, with little patience."""
        while time.monotonic() < self._end:
            number, self._sent = self._sent, self._sent + 1
            try:
                async with asyncio.timeout(self._random.choice([0, 0.0001, 0.001, 0.01, 1])):
                    filler = b"x" * self._random.choice([1, self._size])
                    await self._group.send(b"%d " % number + filler)
            except TimeoutError:
                self._doubtful.add(number)
                self.seen["sends timed out"] += 1
            await asyncio.sleep(self._random.choice([0, 0.001]))

    async def read(self) -> None:
        """Read with as little, until three seconds after the end."""
        while time.monotonic() < self._end + 3:
            try:
                event = await self._next()
            except (TimeoutError, asyncio.CancelledError):
                continue
            if isinstance(event, unisono.Message):
                self._take(event.sender, int(event.data.split()[0]))

    async def _next(self) -> object:
        match self._random.randrange(3):
            case 0:
                return await self._group.next(self._random.choice([0, 0.0001, 0.002]))
            case 1:
                async with asyncio.timeout(self._random.choice([0, 0.0001, 0.002])):
                    return await self._group.next()
            case _:
                task = asyncio.ensure_future(self._group.next())
                await asyncio.sleep(self._random.choice([0, 0.0005]))
                if not task.done():
                    task.cancel()
                    self.seen["reads cancelled"] += 1
                return await task

    def _take(self, sender: unisono.Member, number: int) -> None:
        last = self._last[sender]
        self._last[sender] = number
        self.seen["got"] += 1
        self.seen["twice or out of order"] += number <= last
        if last >= 0:
            missing = range(last + 1, number)
            self.seen["skipped"] += len(missing)
            if sender == self._group.me:
                self.seen["lost"] += len(set(missing) - self._doubtful)


async def _talk(protocol: str, seconds: float, size: int) -> None:
    async with unisono.connect(protocol=protocol) as node, node.group("impatient") as group:
        member = Impatient(group, seconds, size)
        ends = await asyncio.gather(member.read(), member.send(), return_exceptions=True)
        say(protocol, dict(member.seen), "exceptions:", [end for end in ends if end])
        await asyncio.sleep(1)


def talk(protocol: str, seconds: float, size: int) -> None:
    """The program of each client."""
    asyncio.run(_talk(protocol, seconds, size))


def main() -> None:
    arguments(__doc__).parse_args()
    with Lab() as lab:
        lab.form()
        for size in (100, 400_000):
            say(f"messages of {size} bytes")
            protocols = ("stream", "stream", "qb")
            clients = [lab.client(n, talk, p, SECONDS, size) for n, p in enumerate(protocols, 1)]
            for client in clients:
                say("  ", client.result())
        say(lab.usage(1))


if __name__ == "__main__":
    main()
