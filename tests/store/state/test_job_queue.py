"""The state machine of a queue, under random commands, batches and snapshots."""

from itertools import takewhile
from random import Random
from typing import Any
from unittest.mock import patch

import pytest

from tests.mutants.mutant import Mutant
from tests.store.state.queue_model import WAITING, QueueModel
from tests.support.cases import fuzzed
from unisono._base.errors import UsageError
from unisono.replication.levels import LEVELS
from unisono.store import limits
from unisono.store.state import (
    job_admission,
    job_attempts,
    job_life,
    job_queue,
    job_rows,
    sorted_list,
)
from unisono.store.state.commands import CommandContext
from unisono.store.state.job_indexes import OVERDUE_JOBS_MAX, JobCounts, JobIndexes, RunningJob
from unisono.store.state.job_origins import JobOrigins
from unisono.store.state.job_queue import QueueState
from unisono.store.state.job_rows import Row
from unisono.store.state.job_table import JobTable
from unisono.store.state.leases import LeaseTable
from unisono.store.state.operations import Tick
from unisono.store.state.queue_index import QueueIndex
from unisono.store.state.reservations import Reservations
from unisono.store.wire.calls import JOB_STATES, JobRecord
from unisono.store.wire.payloads import Failure

RECEIPT_LEASES = 3, 4, 5, 6
KEYS = "", b"\0"


class Replica:
    """A queue, the leases 1 and 2 for its consumers, and the `RECEIPT_LEASES`."""

    def __init__(self, level: int = LEVELS.high) -> None:
        self.time, self.level = 0, level
        self.queue = QueueState(table := LeaseTable([]), 0)
        assert [table.grant(8).id for _ in range(6)] == [1, 2, *RECEIPT_LEASES]
        table.job_origins.follow(b"cluster", level, 0)

    def run(self, lease: int, name: str, *calls: tuple[Any, ...], token_base: int = 0) -> list[Any]:
        context = CommandContext(1, token_base, lease=lease, time=self.time)
        run = name, len(calls[0]), [each for call in calls for each in call]
        results = self.queue.run_commands(context, [run], self.level, 2**40)
        return [repr(each.error) if type(each) is Failure else each for each in results]

    def get(self, job: int | None = None, key: str | bytes | None = None) -> JobRecord | None:
        found = self.queue.get(self.queue.timers.clock_ms, job, key)
        return found and JobRecord(*found)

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

    def run_out_timers(self) -> None:
        self.advance(0)
        self.advance(10**7)

    def copy(self) -> "Replica":
        loader = (other := Replica(self.level)).queue.load()
        for record in self.queue.snapshot():
            loader.add(record)
        return other


def sample_call(random: Random, name: str, model: QueueModel) -> tuple[Any, ...]:
    pick = random.choice
    ticket, job = random.randrange(5), pick([*model.jobs, 1000])
    held = [number for number, x in model.jobs.items() if x.holder]
    arguments: dict[str, list[Any]] = {
        "put": [b"job", pick((0, 0, 0, 50)), pick((1, 2, 2, 2)), 20, pick((0, 0, 1, 255))],
        "reserve": [ticket, pick((None, 100))],
        "take": [random.sample(range(6), random.randint(1, 3)), pick((None, 100))],
        "fail": [ticket, b"e" * random.randrange(600), random.random() < 0.5],
        "postpone": [ticket, b"full"],
        "set_limits": [pick((None, 20)), pick((None, 3000))],
        "discard": [pick([*held, job])],
        "release": [ticket, pick((0, 50)), b"", random.random() < 0.3],
        "purge": [random.random() < 0.7, pick((None, job, job))],
    }
    arguments["set_limits_and_retention"] = [*arguments["set_limits"], pick((500, 900))]
    arguments["retry"] = [pick([job, *(n for n, x in model.jobs.items() if x.state == "dead")])]
    doomed = [b"job", 0, 1, 20, 255]  # it soon fails, and leaves its key to another job
    arguments["put_with_key"] = [pick(KEYS), *pick((arguments["put"], doomed))]
    edit = pick((arguments["put_with_key"], [pick(KEYS), b"edit", pick((0, 50)), 2, 20, 255]))
    arguments["replace"] = arguments["put_and_replace"] = edit
    arguments["reschedule"] = [ticket, b"later", pick((None, 0, 50))]
    arguments["take_back"] = pick(([pick([*held, job]), None], [None, pick(KEYS)]))
    arguments["discard_and_reserve"] = [*arguments["discard"], *arguments["reserve"]]
    arguments["prefetch"] = [pick(([], held[:2], [job])), *arguments["take"]]
    begun = [number for number, x in model.jobs.items() if x.has_started]
    arguments["bury"] = [pick([*begun, 1000]), b"given up"]
    arguments["begin"] = arguments["reserve"]
    arguments["cancel"] = arguments["take_back"]
    call = arguments[name.replace("follow_up", "put")]
    if random.random() < 0.1:
        call[random.randrange(len(call))] = pick((-1, None, 3.0, True, "x", [], [[]], 2**70))
    return tuple(call)


def check_result(model: QueueModel, name: str, call: tuple[Any, ...], result: Any) -> None:
    if type(result) is str:
        assert result.startswith(("UsageError", "Quota"))
        return
    rows = []
    if result and name in ("reserve", "discard_and_reserve", "take", "prefetch"):
        rows = result if name in ("take", "prefetch") else [result]
        result = [row[0] for row in result] if name in ("take", "prefetch") else result[0]
    assert result == getattr(model, name)(*call)
    for row in rows:
        names = [model.jobs[row[0]].key, find_idempotency_key(row[0])]
        assert row[5:] == (names if model.level >= 7 else [])


def find_idempotency_key(job: int) -> bytes:
    origins = JobOrigins()
    origins.follow(b"cluster", LEVELS.high, 0)
    (key,) = origins.derive_keys([job]) or ()
    return key


def check_queries(replica: Replica, model: QueueModel) -> None:
    queue, jobs = replica.queue, model.jobs
    records = [JobRecord(*each) for each in queue.list_page(0, 0, None)[0]]
    found = [(x.id, x.state, x.attempt, x.key, bool(x.holder)) for x in records]
    assert found == [(n, x.state, x.attempt, x.key, bool(x.holder)) for n, x in jobs.items()]
    for each in filter(lambda x: x.holder, records):
        assert each.is_last_attempt == (jobs[each.id].failures + 1 == jobs[each.id].attempts)
    for state in JOB_STATES:
        listed = {row[0] for row in queue.list_page(0, 0, state)[0]}
        assert listed == {each.id for each in records if each.state == state}
    waiting = [x for x, job in jobs.items() if job.state in WAITING]
    assert [x[0] for x in queue.waiting(0, 0)[0]] == sorted(waiting, key=lambda x: jobs[x].place)
    for key in KEYS:
        assert [x.id for x in [replica.get(key=key)] if x] == model.find(None, key)[:1]
    assert queue.summarize().failures == model.failures
    overdue = [(n, x.holder[0]) for n, x in jobs.items() if x.holder and x.is_overdue]
    assert [(x.id, x.lease) for x in queue.summarize().overdue] == overdue[:OVERDUE_JOBS_MAX]
    if model.level >= 7:
        assert [x.idempotency_key for x in records] == [*map(find_idempotency_key, jobs)]


def check_seed(seed: int, monkeypatch: pytest.MonkeyPatch, level: int = LEVELS.high) -> None:
    """One replica runs batches. The other runs single commands, and restarts from snapshots."""
    monkeypatch.setattr(sorted_list, "BLOCK_ITEMS_MAX", 4 ** (seed % 3) + 1)
    monkeypatch.setattr(limits, "JOB_PROMPT_RETURNS_MAX", 1)
    monkeypatch.setattr(limits, "JOB_INTERRUPTIONS_MAX", 3)
    random = Random(seed)
    one = Replica(level)
    two = Replica(level)
    model = QueueModel(level)
    names = [*QueueState.list_commands(level), "put", "put", "reserve", "fail", "release"]
    names += "put_with_key", "put_with_key"
    names = [x for x in names if x not in ("restore", "stage")]  # the tests of imports have them
    names = [x for x in names if "receipt" not in x]  # it takes the place of some deletions
    if seed % 2:  # a successor needs a job with a key at the front
        names = [each for each in names if not each.startswith(("put", "follow_up"))]
        names += ["replace", "replace", "take", "take"] * 3 + ["cancel"]

    def run(name: str, calls: list[tuple[Any, ...]]) -> None:
        for call, result in zip(calls, one.run(model.lease, name, *calls), strict=True):
            assert [result] == two.run(model.lease, name, call)
            check_result(model, name, call, result)

    def end_receipts() -> None:
        while model.receipts:
            lease, _ = model.receipts.popitem()
            one.end_lease(lease)
            two.end_lease(lease)

    for step in range(400):
        one.time = two.time = random.randrange(100)
        model.lease, name = random.randint(1, 2), random.choice(names)
        calls = [sample_call(random, name, model) for _ in range(random.randint(1, 3))]
        if name == "discard" and level >= 7 and step % 2:
            end_receipts()
            name = "discard_with_receipt"
            calls = [(job, lease) for (job,), lease in zip(calls, RECEIPT_LEASES, strict=False)]
        run(name, calls)
        for lease, job in [*model.receipts.items()]:
            run("discard_with_receipt", [(job, lease), (job, RECEIPT_LEASES[-1])])
        model.end_lease(count := int(step % (30 if seed % 2 else 3) == 0))
        for replica in one, two:
            replica.end_lease(model.lease, count)
        for each in (one, two, model) if step % 11 == 0 else ():
            each.run_out_timers()
        one.queue.check_invariants()
        found = {x["id"]: (x["state"], x["attempt"]) for x in one.queue.export()}
        assert found == {number: (job.state, job.attempt) for number, job in model.jobs.items()}
        assert one.queue.summarize() == two.queue.summarize()
        check_queries(two, model)
        two = two if step % 20 else two.copy()
        assert [*one.queue.snapshot()] == [*two.queue.snapshot()]
    for job in model.jobs:
        one.run(1, "discard", (job,))
    end_receipts()
    assert one.queue.measure() == 0


@pytest.mark.parametrize("level", [6, 7])
@pytest.mark.parametrize("seed", fuzzed(range(4)))
def test_replicas_agree_with_the_model(
    seed: int, level: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    check_seed(seed, monkeypatch, level)


BUGS = {
    "lowest priority first": (JobIndexes, "add_tickets", "max(lanes)", "min(lanes)"),
    "transfer loses priorities": (QueueState, "_index_rows", "priority, jobs", "0, jobs"),
    "release counts": (job_life, "release", "row.attempt - 1", "row.attempt"),
    "interruptions count": (Row, "is_last_attempt", " - self.interruptions", ""),
    "prefetched job is buried": (QueueState, "take", "is_running=False", "is_running=True"),
    "batch buries a job": (Reservations, "count_batchable", "row.attempts == 1", "False"),
    "culprit hides in batches": (Reservations, "count_batchable", "row.interruptions", "False"),
    "batch holds a key": (Reservations, "count_batchable", "bool(self._keys)", "False"),
    "waiting job has a deadline": (QueueState, "prefetch", "count], None", "count], deadline_ms"),
    "transfer loses places": (QueueState, "_index_rows", " or any(place)", ""),
    "released job stays ahead": (job_life, "release", "=keeps_place", "=True"),
    "failed job stays ahead": (
        job_life,
        "reschedule",
        "is_failure=True",
        "is_failure=True, keeps_place=True",
    ),
    "taken over job survives": (
        QueueState,
        "discard",
        "job not in self._rows",
        "job not in self._rows or self.read_row(job).lease not in (0, self._context.lease)",
    ),
    "purge takes reserved jobs": (QueueState, "purge", "else WAITING", "else (*WAITING, RESERVED)"),
    "dead letter holds its key": (QueueState, "_move_key", "(FAILED, None)", "(None,)"),
    "retry ignores the key": (QueueState, "retry", "if job in self._keys", "if False"),
    "retried job holds no key": (QueueState, "_move_key", "elif old_state == FAILED", "elif False"),
    "purge takes later jobs": (QueueState, "purge", "last.__ge__", "bool"),
    "purged job holds its key": (QueueState, "_delete_keys", "delete_many(unshared)", "get(b'')"),
    "successor runs beside its job": (job_admission, "enqueue_with_key", "state=BLOCKED", ""),
    "running job is replaced": (
        job_admission,
        "enqueue_with_key",
        "row = row._replace(state=BLOCKED)",
        "row = row._replace(state=BLOCKED); waiting = holder",
    ),
    "replacement keeps the ID": (
        job_admission,
        "enqueue_with_key",
        "row = _displace(table, waiting, row)",
        "table._items[waiting] = value; return [waiting, True]",
    ),
    "members choose their own jitter": (
        Row,
        "find_pause_ms",
        "hash_job(self.attempt, job)",
        "hash(__import__('os').urandom(8))",
    ),
    "replaced job starves": (job_admission, "_displace", "old.place or waiting", "0"),
    "older value runs again": (job_attempts, "end", "table.find_successor(job)", "False"),
    "successor waits forever": (QueueState, "_free_key", "== BLOCKED", "is None"),
    "successor skips its delay": (QueueState, "_free_key", "self.timers.find(successor)", "False"),
    "delay unblocks a successor": (job_attempts, "on_due", "row.state == BLOCKED", "False"),
    "cancelled key keeps a job": (QueueState, "cancel", "reversed(jobs)", "jobs[:1]"),
    "taking back uses an attempt": (QueueState, "take_back", ".interrupt", ".fail"),
    "chosen pauses never end": (job_life, "reschedule", "row.is_last_attempt", "False"),
    "transfer loses dead keys": (QueueState, "index_loaded", '"_keys"', "None"),
    "transfer loses start times": (JobIndexes, "add", "row.started_at", "0"),
    "dead letter outlives its replacement": (QueueState, "replace", "dead=dead", "dead=()"),
    "dead letter outlives a success": (QueueState, "discard", "row.attempt and", "False and"),
    "dead letter stays": (job_attempts, "end", "table.retention_ms", "None"),
    "any claim wins": (QueueState, "discard_with_receipt", "return was_there", "return True"),
    "hanging job moves on": (job_attempts, "_on_deadline", "row.is_running", "False"),
    "hanging job is never charged": (job_attempts, "on_lease_ended", "overdue == [job]", "False"),
}


@pytest.mark.mutant
@pytest.mark.parametrize("bug", BUGS)
def test_model_finds_bug(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(job_queue, "_discard_all", None, raising=False)  # a decorator names it
    with Mutant(bug, bug, *BUGS[bug]).applied(), pytest.raises(AssertionError):
        list(map(check_seed, range(20), [monkeypatch] * 20))


def test_receipt_takes_less_room_than_the_smallest_job_and_ends_with_its_lease() -> None:
    replica = Replica()
    (job,) = replica.run(1, "put", (b"", 0, 1, 0))
    size = replica.queue.measure()
    assert replica.run(1, "discard_with_receipt", (job, 99))[0].startswith("LeaseLost")
    assert replica.run(1, "discard_with_receipt", (job, 3)) == [True]
    assert replica.run(1, "discard_with_receipt", (job + 1, 3))[0].startswith("UsageError")
    assert 0 < replica.queue.measure() < size and replica.queue.list_leases() == [3]
    replica.end_lease(3)
    assert replica.queue.measure() == 0 and not replica.queue.has_lease(3)


def test_dying_consumers_bury_only_a_job_that_they_were_running() -> None:
    replica, pauses = Replica(), []
    replica.run(1, "put", (b"killer", 0, 2, 0, 1), (b"prefetched", 0, 2, 0, 0))
    for _ in range(limits.JOB_INTERRUPTIONS_MAX):
        replica.run(1, "reserve", (1, None))
        replica.run(1, "take", ([2], None))
        replica.end_lease(1)
        pauses.append([timer.ttl_ms for job in (1, 2) if (timer := replica.queue.timers.find(job))])
        replica.run_out_timers()
    assert [job["state"] for job in replica.queue.export()] == ["dead", "ready"]
    assert pauses[:3] == [[], [], []]
    assert all(one != other for one, other in pauses[3:-1]), "they would always die together"
    assert pauses[-2][0] >= 1_800_000
    assert all(500 <= each[-1] < 1_000 for each in pauses[3:]), "a held job must not wait for long"


def test_deaths_while_a_job_was_held_do_not_count_once_it_runs() -> None:
    replica = Replica()
    replica.run(1, "put", (b"job", 0, 2, 0))
    for _ in range(limits.JOB_INTERRUPTIONS_MAX):
        replica.run(1, "take", ([1], None))
        replica.end_lease(1)
        replica.run_out_timers()
    replica.run(1, "reserve", (1, None))
    replica.end_lease(1)
    assert [job["state"] for job in replica.queue.export()] == ["delayed"]
    assert (timer := replica.queue.timers.find(1)) and timer.ttl_ms < 1_000


def test_prefetched_jobs_get_past_those_that_kill_their_consumer() -> None:
    """The consumer takes longer to restart than any pause, so each time it gets all the jobs."""
    replica = Replica()
    replica.run(1, "put", *[(value, 0, 2, 0) for value in [b"killer", b"good", b"good"] * 2])
    for _ in range(20):
        (rows,) = replica.run(1, "take", ([*range(6)], None))
        for job, *_ in takewhile(lambda row: row[1] == b"good", rows):
            replica.run(1, "discard", (job,))
        replica.end_lease(1)
        replica.run_out_timers()
    assert [job["id"] for job in replica.queue.export()] == [1, 4]


def test_handed_back_job_keeps_its_new_place_until_it_moves_again() -> None:
    replica = Replica()
    replica.run(1, "put", *[(b"job", 0, 2, 0)] * 2)
    replica.run(1, "reserve", (0, None))
    replica.run(1, "release", (0, 0, b"", False))
    (later,) = replica.run(1, "put", (b"job", 0, 2, 0))
    replica.run(1, "take", ([0, 1, 2], None))
    replica.end_lease(1)
    assert [*replica.copy().queue.indexes.list_jobs(job_rows.READY)] == [2, 1, later]


def test_batch_of_acknowledgements_frees_the_keys() -> None:
    replica = Replica()
    calls = [(key, b"job", 0, 1, 0, 0) for key in "ab"]
    replica.run(1, "put_with_key", *calls)
    replica.run(1, "take", ([0, 1], None))
    assert replica.run(1, "discard", (1,), (2,)) == [True, True]
    assert replica.queue.measure() == 0
    assert replica.run(1, "put_with_key", *calls) == [[3, True], [4, True]]


def test_deleting_a_dead_letter_leaves_its_key_to_the_later_job() -> None:
    replica, call = Replica(), ("key", b"job", 0, 1, 0, 0)
    replica.run(1, "put_with_key", call)
    replica.run(1, "reserve", (0, None))
    replica.run(1, "fail", (0, b"", False))
    assert replica.run(1, "put_with_key", call) == [[3, True]]
    assert replica.run(1, "retry", (1,)) == [False]
    assert replica.run(1, "discard", (1,)) == [True]
    assert replica.copy().run(1, "put_with_key", call) == [[3, False]]
    assert [job["key"] for job in replica.queue.export()] == ["key"]


def test_keys_count_against_the_limits_but_duplicates_do_not() -> None:
    replica, job = Replica(), (b"job", 0, 1, 0, 0)
    replica.run(1, "set_limits", (None, 1000))
    first, second = ("a" * 500, *job), ("b" * 500, *job)
    added, refused, duplicate = replica.run(1, "put_with_key", first, second, first)
    assert (added, duplicate) == ([1, True], [1, False])
    assert refused.startswith("QuotaExceeded('the queue is full")
    assert replica.queue.measure() > 1000
    assert replica.run(1, "follow_up_with_key", second) == [[2, True]]
    (error,) = replica.run(1, "follow_up_with_key", ("c" * (limits.KEY_BYTES_MAX + 1), *job))
    assert error.startswith("UsageError('key too long")


@pytest.mark.parametrize(("level", "step"), [(6, 256), (7, 1_024)])
def test_batch_of_purges_takes_one_step(level: int, step: int) -> None:
    replica = Replica(level)
    replica.run(1, "put", *[(b"job", 0, 1, 0)] * 1_100)
    assert replica.run(1, "purge", (False, None), (False, None)) == [[step, 1_100], [0, 1_100]]


def fill_with_every_state(seed: int) -> Replica:
    """Return a queue of several pages, with keys, timers, moved jobs and dead letters."""
    random = Random(seed)
    replica = Replica()
    for ticket in range(60):
        options = random.choice((0, 0, 50)), random.randint(1, 2), 20, random.randrange(3)
        replica.run(1, "put", *[(b"job", *options)] * random.randrange(1, 12))
        replica.run(1, "put_with_key", (f"key {ticket}", b"job", 0, random.randint(1, 2), 20, 9))
        replica.run(1, "reserve", (ticket, 100))
        if ticket % 3 == 0:
            replica.run(1, "replace", (f"key {ticket}", b"successor", *options))
        elif ticket % 3 == 1:
            replica.run(1, "fail", (ticket, b"error", False))
        else:
            replica.run(1, "release", (ticket, 0, b"", False))
        if ticket == 30:
            replica.advance(0)  # this starts the timers so far
    assert all(replica.queue.indexes.counts)
    return replica


@pytest.mark.parametrize("has_failed", [False, True])
@pytest.mark.parametrize("seed", fuzzed(range(2)))
def test_jobs_are_purged_together_as_they_are_one_by_one(
    seed: int, has_failed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def describe(replica: Replica) -> tuple[object, ...]:
        replica.queue.check_invariants()
        return [*replica.queue.export()], replica.queue.summarize(), replica.queue.measure()

    def delete_and_fail(queue: QueueState, jobs: list[int]) -> None:
        JobTable.delete_many(queue, jobs)
        raise UsageError("undo it")

    monkeypatch.setattr(sorted_list, "BLOCK_ITEMS_MAX", 5)
    together = fill_with_every_state(seed)
    one_by_one = fill_with_every_state(seed)
    with patch.object(QueueState, "delete_many", delete_and_fail):
        assert together.run(1, "purge", (has_failed, None)) == ["UsageError('undo it')"]
    assert describe(together) == describe(one_by_one)

    ((count, _),) = together.run(1, "purge", (has_failed, None))
    with patch.object(QueueState, "can_delete_many", False):
        steps = [one_by_one.run(1, "purge", (has_failed, None))[0][0] for _ in range(3)]
    assert count == sum(steps) > 0
    assert describe(together) == describe(one_by_one)


def test_each_connection_reserves_a_bounded_number_of_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "RESERVATIONS_PER_LEASE_MAX", 2)
    replica = Replica()
    replica.run(1, "put", *[(b"job", 0, 1, 0)] * 3)
    *reserved, refused = replica.run(1, "reserve", *((ticket, None) for ticket in range(3)))
    assert [row[0] for row in reserved] == [1, 2]
    assert refused.startswith("QuotaExceeded('too many jobs reserved")
    assert replica.run(1, "discard_and_reserve", (9, 2, None)) == [None]
    assert replica.run(2, "reserve", (0, None))[0][0] == 3
    replica.run(1, "put", (b"job", 0, 1, 0))
    assert replica.run(1, "discard_and_reserve", (1, 2, None))[0][0] == 4


def test_job_that_kills_its_batch_is_buried_alone() -> None:
    replica, deaths = Replica(), 0
    replica.run(1, "put", *[(value, 0, 2, 0) for value in (b"good", b"killer", b"good", b"good")])
    while rows := replica.run(1, "prefetch", ([], [*range(8)], None))[0]:
        if any(row[1] == b"killer" for row in rows):
            deaths += 1
            replica.end_lease(1)
            replica.run_out_timers()
        else:
            replica.run(1, "discard", *[(row[0],) for row in rows])
    assert [(job["id"], job["state"]) for job in replica.queue.export()] == [(2, "dead")]
    assert deaths == 1 + limits.JOB_INTERRUPTIONS_MAX


def test_batch_ends_at_a_large_value_and_spares_tickets(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "RESERVATIONS_PER_LEASE_MAX", 12)
    replica, values = Replica(), [b"job"] * 2 + [bytes(limits.JOB_INLINE_BYTES_MAX + 1)]
    replica.run(1, "put", *[(value, 0, 2, 0) for value in values + [b"job"] * 20])
    calls = [([], [*range(10 * n, 10 * n + 10)], None) for n in range(10)]
    *batches, refused = replica.run(1, "prefetch", *calls)
    assert [*map(len, batches)] == [2, 1, 3, 1, 1, 1, 1, 1, 1]
    assert refused.startswith("QuotaExceeded('too many jobs reserved")
    assert replica.run(1, "prefetch", ([99], [99], None)) == [[]]


@pytest.mark.parametrize("has_successor", [False, True])
def test_consumers_that_share_a_batch_get_what_they_would_get_alone(has_successor: bool) -> None:
    one, calls = Replica(), [(1, 2, 100), (2, 3, 100)]
    one.run(1, "replace", *[(key, b"job", 0, 2, 0, 0) for key in "abc"])
    one.run(1, "take", ([0, 1], 100))
    if has_successor:
        one.run(1, "replace", ("b", b"urgent", 0, 2, 0, 9))
    two, results = one.copy(), one.run(1, "discard_and_reserve", *calls)
    assert [row and row[0] for row in results] == [3, 4 if has_successor else None]
    assert results == [two.run(1, "discard_and_reserve", call)[0] for call in calls]
    assert [*one.queue.snapshot()] == [*two.queue.snapshot()]


def test_index_totals_all_queues_and_lists_first_those_that_need_attention() -> None:
    index = QueueIndex()
    index.update(b"app/idle", None, JobCounts(delayed=1))
    index.update(b"app/new", None, JobCounts(ready=2, due_at=200))
    index.update(b"app/old", None, old := JobCounts(ready=1, due_at=100))
    index.update(b"app/stuck", None, JobCounts(reserved=4, dead=5))
    index.update(b"other", None, JobCounts(ready=1, dead=1, due_at=150))
    assert index.totals == JobCounts(4, 1, 4, 6, 100)
    assert index.select((b"app/",), 2) == [b"app/stuck", b"app/old"]
    assert index.select((b"app/",), 5) == [b"app/stuck", b"app/old", b"app/new", b"app/idle"]
    index.update(b"app/old", old, None)
    assert (index.count, index.totals) == (4, JobCounts(3, 1, 4, 6, 150))


def test_index_finds_the_job_that_has_run_for_longest_in_any_queue() -> None:
    index, stuck, young = QueueIndex(), RunningJob(100, 9, 1), RunningJob(200, 7, 2)
    index.update(b"a", None, JobCounts(reserved=1, failures=2, oldest=young))
    index.update(b"b", None, old := JobCounts(reserved=1, failures=3, oldest=stuck))
    assert (index.totals.failures, index.totals.oldest) == (5, stuck)
    assert index.select((b"",), 1) == [b"b"]
    index.update(b"b", old, JobCounts(failures=3))
    assert (index.totals.failures, index.totals.oldest) == (5, young)


@pytest.mark.parametrize("level", [5, 6])
def test_back_off_has_jitter_from_level_6(level: int) -> None:
    replica = Replica(level)
    replica.run(1, "put", *[(b"job", 0, 2, 60_000)] * 50)
    replica.run(1, "take", ([*range(50)], None))
    replica.run(1, "fail", *((ticket, b"", False) for ticket in range(50)))
    pauses = {row.timer_ms for job in range(1, 51) if (row := replica.get(job))}
    if level < 6:
        assert (pauses, replica.queue.summarize().trim()) == ({60_000}, (0, 50, 0, 0, None))
    else:
        assert len(pauses) > 45
        assert pauses < {*range(45_000, 60_001)}


def test_times_of_a_job_outlast_its_attempts_and_a_transfer() -> None:
    replica = Replica(5)
    replica.time = 50
    replica.run(1, "put", (b"old", 7_000, 1, 0))
    replica.time, replica.level = 100, 6
    replica.run(1, "put", (b"job", 0, 1, 0), (b"waiting", 0, 1, 0), (b"late", 9_000, 1, 0))
    replica.time = 200
    replica.run(1, "reserve", (0, None))
    replica.time = 250
    replica.run(1, "fail", (0, b"oops", False))
    replica.time = 300
    replica.run(1, "retry", (2,))
    jobs = filter(None, map(replica.copy().get, range(1, 5)))
    assert [(x.created_at, x.due_at, x.started_at, x.failed_at, x.error) for x in jobs] == [
        (0, 57, 0, 0, ""),
        (100, 300, 200, 250, "oops"),
        (100, 100, 0, 0, ""),
        (100, 109, 0, 0, ""),
    ]


def test_late_acknowledgement_spares_the_replacement() -> None:
    replica, options = Replica(), (0, 5, 0, 0)
    replica.run(1, "replace", ("key", b"old", *options))
    replica.run(1, "reserve", (0, None))
    replica.end_lease(1)
    replica.run(2, "replace", ("key", b"new", *options))
    assert replica.run(1, "discard", (1,)) == [False]
    assert replica.run(2, "reserve", (0, None))[0][1] == b"new"


def test_full_queue_accepts_a_replacement_but_no_successor() -> None:
    replica, call = Replica(), ("key", b"job", 0, 5, 0, 0)
    replica.run(1, "set_limits", (1, 100))
    assert replica.run(1, "replace", call, call) == [[1, True], [2, True]]
    assert "the queue is full" in replica.run(1, "replace", ("key", bytes(100), *call[2:]))[0]
    replica.run(1, "reserve", (0, None))
    assert "the queue is full" in replica.run(1, "replace", call)[0]
    assert replica.run(1, "follow_up_and_replace", call) == [[3, True]]


def test_age_reveals_a_starving_priority() -> None:
    replica = Replica()
    for replica.time, priority in (100, 0), (200, 9):
        replica.run(1, "put", (b"job", 0, 1, 0, priority))
    assert replica.queue.summarize().due_at == 100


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
    assert replica.copy().queue.summarize() == (4, 1, 2, 3, 100, 3, (100, 5, 1), ())
    replica.advance(0)
    replica.advance(70_000)
    assert replica.queue.summarize()[:5] == (5, 0, 2, 3, 160), "a delay is not part of the age"
