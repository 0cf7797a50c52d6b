"""The rows of imports, as the state of a queue takes them from any client."""

from random import Random
from typing import Any

import pytest

from tests.store.state.test_job_queue import Replica
from tests.support.cases import fuzzed
from unisono.store.limits import OPERATION_BYTES_MAX
from unisono.store.wire.import_rows import JobImport, split_value
from unisono.store.wire.payloads import Failure


def sample_job(random: Random) -> JobImport:
    pick, attempt = random.choice, random.choice((0, 1, 2**31))
    job = JobImport(
        *(pick((None, None, "a", "b", b"\x01")), pick((b"\x01", b"\x02")), random.randrange(9)),
        *(random.random() < 0.3, pick((0, 0, 50)), pick((1, 2)), 20, pick((0, 255))),
        *(attempt, pick((0, attempt)), pick((0, 25)), b"e" * pick((0, 600))),
        *(pick((0, 7, 2**37)) for _ in range(3)),
    )
    hostile: dict[str, Any] = {pick(job._fields): pick((-1, 2**40, None, "x", [], 2.0))}
    return job._replace(**hostile) if random.random() < 0.05 else job


@pytest.mark.parametrize("seed", fuzzed(range(3)))
def test_imported_jobs_run_like_others_and_a_refusal_changes_nothing(seed: int) -> None:
    random, replica, outcomes = Random(seed), Replica(), set()
    for step in range(150):
        before, marks = [*replica.queue.snapshot()], replica.queue.import_marks
        jobs = [sample_job(random) for _ in range(random.randint(1, 4))]
        policy, is_stale = random.choice(("fail", "keep", "overwrite")), random.random() < 0.1
        call = [*map(list, zip(*jobs, strict=True))], policy, marks + b"?" * is_stale, b"%d" % step
        (result,) = replica.run(1, "restore", call)
        outcomes |= {*result} if type(result) is bytes else {Failure}
        if is_stale or type(result) is not bytes:
            assert (replica.queue.import_marks, [*replica.queue.snapshot()]) == (marks, before)
        replica.run(1, "take", ([2 * step, 2 * step + 1], None))
        replica.run(1, "fail", (2 * step, b"error", random.random() < 0.5))
        replica.end_lease(1, step % 3)
        replica.queue.check_invariants()
        if step % 20 == 0:
            replica.run_out_timers()
            replica, marks = replica.copy(), replica.queue.import_marks
            assert replica.queue.import_marks == marks
    assert len(outcomes) == 4


def test_staged_head_is_charged_survives_a_transfer_and_fits_only_its_own_value() -> None:
    value = Random(0).randbytes(OPERATION_BYTES_MAX)
    head, job = split_value(JobImport(None, value, 0, False, 0, 1, 0, 0, 0, 0, 0, b"", 0, 0, 0))
    replica, call = Replica(), ([[each] for each in job], "fail", b"", b"mark")
    replica.run(1, "stage", (head[::-1],))
    assert replica.queue.measure() == len(head)
    assert "another import" in replica.run(1, "restore", call)[0]
    assert replica.queue.measure() == 0
    replica.run(1, "stage", (head,))
    replica = replica.copy()
    assert replica.run(1, "restore", call) == [b"\0"]
    stored = replica.get(1)
    assert stored is not None and stored.value == value
