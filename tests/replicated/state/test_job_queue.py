"""The state machine of a queue, under random commands, batches and snapshots."""

from random import Random
from typing import Any

import pytest

from unisono.replicated._levels import LEVELS
from unisono.replicated._state import sorted_list
from unisono.replicated._state.commands import CommandContext
from unisono.replicated._state.job_queue import QueueState
from unisono.replicated._state.leases import LeaseTable
from unisono.replicated._state.operations import Tick
from unisono.replicated._wire.payloads import Failure


class Replica:
    """A queue, and the leases 1 and 2."""

    def __init__(self) -> None:
        self.time = 0
        self.queue = QueueState(table := LeaseTable([]), 0)
        assert [table.grant(8).id for _ in range(2)] == [1, 2]

    def run(self, lease: int, name: str, *calls: tuple[Any, ...], token_base: int = 0) -> list[Any]:
        context = CommandContext(1, token_base, lease=lease, time=self.time)
        run = name, len(calls[0]), [each for call in calls for each in call]
        results = self.queue.run_commands(context, [run], LEVELS.high, 2**40)
        return [repr(each.error) if type(each) is Failure else each for each in results]

    def end_lease(self, lease: int, count: int = 1000) -> None:
        self.queue.end_lease(lease, count, 1, 0)

    def advance(self, ms: int, token_base: int = 0) -> None:
        tick = Tick(
            b"",
            self.queue.timers.tick_id,
            self.queue.timers.clock_ms + ms,
            self.queue.timers.serial,
            0,
        )
        self.queue.tick(tick, b"", 1, token_base)

    def copy(self) -> "Replica":
        loader = (other := Replica()).queue.load()
        for record in self.queue.snapshot():
            loader.add(record)
        return other


def sample_call(random: Random, name: str) -> tuple[Any, ...]:
    ticket = random.randrange(5)
    arguments: dict[str, list[Any]] = {
        "put": [b"job", random.choice((0, 0, 0, 50)), random.choice((1, 3, 3)), 20],
        "reserve": [ticket, random.choice((None, 100))],
        "fail": [ticket, b"e" * random.randrange(600), random.random() < 0.5],
        "postpone": [ticket, b"full"],
        "set_limits": [random.choice((None, 20)), random.choice((None, 3000))],
        "finish": [ticket],
        "release": [ticket],
    }
    call = arguments.get(name, [random.randrange(40)])
    if random.random() < 0.1:
        call[random.randrange(len(call))] = random.choice((-1, None, 3.0, True, "x", [], 2**70))
    return tuple(call)


@pytest.mark.parametrize("seed", range(3))
def test_replicas_agree_and_lose_no_job(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """One replica runs batches. The other runs single commands, and restarts from snapshots."""
    monkeypatch.setattr(sorted_list, "BLOCK_ITEMS_MAX", 4**seed + 1)
    random, one, two = Random(seed), Replica(), Replica()
    names, unfinished = [*QueueState.list_commands(LEVELS.high), "reserve"], 0
    for step in range(400):
        lease, name = random.randint(1, 2), random.choice(names)
        calls = [sample_call(random, name) for _ in range(random.randint(1, 3))]
        results = one.run(lease, name, *calls)
        assert results == [two.run(lease, name, call)[0] for call in calls]
        assert all(
            each.startswith(("UsageError", "Quota")) for each in results if type(each) is str
        )
        if name in ("put", "finish", "discard"):
            unfinished += sum((type(each) is int) - (each is True) for each in results)
        for replica in one, two:
            replica.advance(10)
            replica.end_lease(lease, int(step % 3 == 0))
        one.queue.check_invariants()
        two = two if step % 20 else two.copy()
        assert [*one.queue.snapshot()] == [*two.queue.snapshot()]
    for lease in 1, 2:
        one.end_lease(lease)
        one.advance(0)
    one.advance(10**7)
    one.run(1, "retry", *((job,) for job in one.queue._items))
    for _ in range(unfinished):
        one.run(1, "reserve", (0, 100))
        assert one.run(1, "finish", (0,)) == [True]
    assert one.queue.measure() == 0


def test_job_that_kills_its_process_does_not_exhaust_its_neighbour() -> None:
    replica = Replica()
    replica.run(1, "put", (b"killer", 0, 5, 0), (b"innocent", 0, 5, 0))
    for _ in range(5):
        replica.run(1, "reserve", (1, None), (2, None))
        replica.end_lease(1)
    innocent, other = replica.run(1, "reserve", (1, None), (2, None))
    assert (innocent[1], other, replica.queue.summarize().dead) == (b"innocent", None, 1)


def test_restore_neither_reuses_ids_nor_restarts_delays() -> None:
    replica = Replica()
    replica.run(1, "put", (b"delayed", 100, 5, 0))
    replica.advance(0)
    replica.advance(200, token_base=1000)
    assert replica.run(1, "put", (b"new", 0, 5, 0), token_base=1000) == [1001]
    assert replica.run(1, "reserve", (1, None))[0][1] == b"delayed"


def test_summary_counts_each_state_and_survives_a_transfer() -> None:
    replica = Replica()
    replica.time = 100
    replica.run(1, "put", (b"late", 60_000, 1, 0), *[(b"job", 0, 1, 0)] * 9)
    replica.run(1, "reserve", *((ticket, None) for ticket in range(5)))
    replica.run(1, "fail", *((ticket, b"", False) for ticket in range(3)))
    assert replica.copy().queue.summarize() == (4, 1, 2, 3, 100)
    replica.advance(0)
    replica.advance(70_000)
    assert replica.queue.summarize() == (5, 0, 2, 3, 160), "a delay is not part of the age"
