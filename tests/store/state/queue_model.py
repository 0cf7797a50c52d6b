"""What a queue must do with valid commands, written without indexes, batches or timers."""

from dataclasses import dataclass
from itertools import takewhile
from typing import Any

from unisono.store import limits

WAITING = "ready", "delayed", "blocked"


@dataclass
class ModelJob:
    state: str
    priority: int
    attempts: int
    place: int
    attempt: int = 0
    failures: int = 0
    interruptions: int = 0
    crashes: int = 0
    holder: tuple[int, int] | None = None
    is_running: bool = False
    has_deadline: bool = False
    key: str | bytes | None = None
    has_delay: bool = False
    """Whether a blocked job also waits for a timer."""
    has_started: bool = False
    is_overdue: bool = False
    is_settled: bool = False

    def become(self, state: str) -> None:
        self.is_overdue = False
        self.state, self.holder, self.has_deadline = state, None, False


class QueueModel:
    """Each command has the arguments and the result of the real one, with IDs in place of rows."""

    def __init__(self, level: int) -> None:
        self.level = level
        self.has_retention = False
        self.jobs: dict[int, ModelJob] = {}
        self.receipts: dict[int, int] = {}
        self.lease = self.last_id = self.failures = 0

    def _find(self, ticket: int) -> list[ModelJob]:
        return [job for job in self.jobs.values() if job.holder == (self.lease, ticket)]

    def _list_successors(self, job: ModelJob) -> list[ModelJob]:
        others = (x for x in self.jobs.values() if x.key == job.key and x.state == "blocked")
        return [*others] if job.state == "reserved" else []

    def _requeue(self, job: ModelJob, state: str) -> None:
        if self._list_successors(job):
            self._delete(next(number for number, x in self.jobs.items() if x is job))
        job.become(state)

    def _send_back(self, job: ModelJob, state: str) -> None:
        job.place = self.last_id = self.last_id + 1
        self._requeue(job, state)

    def _fail(self, job: ModelJob, state: str = "delayed") -> None:
        job.failures += 1
        self.failures += 1
        self._send_back(job, "dead" if job.failures == job.attempts else state)

    def _interrupt(self, job: ModelJob) -> None:
        job.interruptions += 1
        job.crashes += job.is_running
        if job.attempts == 1 or job.crashes >= limits.JOB_INTERRUPTIONS_MAX:
            self._send_back(job, "dead")
        elif job.interruptions > limits.JOB_PROMPT_RETURNS_MAX:
            self._send_back(job, "delayed")
        else:
            self._requeue(job, "ready")

    def put(self, _value: bytes, delay: int, attempts: int, _backoff: int, priority: int) -> int:
        self.last_id += 1
        state = "delayed" if delay else "ready"
        self.jobs[self.last_id] = ModelJob(state, priority, attempts, self.last_id)
        return self.last_id

    follow_up = put

    def _find_holder(self, key: str | bytes | None) -> int | None:
        live = (number for number, x in self.jobs.items() if x.key == key and x.state != "dead")
        return None if key is None else next(live, None)

    def put_with_key(self, key: str | bytes, *arguments: Any) -> list[Any]:
        if holder := self._find_holder(key):
            return [holder, False]
        self.jobs[number := self.put(*arguments)].key = key
        return [number, True]

    follow_up_with_key = put_with_key

    def replace(self, key: str | bytes, *arguments: Any) -> list[Any]:
        self._supersede(key, self.last_id)
        line = [n for n, x in self.jobs.items() if x.key == key and x.state != "dead"]
        new = self.jobs[number := self.put(*arguments)]
        for old in line:
            if self.jobs[old].state == "reserved":
                new.state, new.has_delay = "blocked", new.state == "delayed"
            else:
                new.place = self.jobs.pop(old).place
        new.key = key
        return [number, True]

    follow_up_and_replace = replace

    def _supersede(self, key: str | bytes | None, last: int) -> None:
        for number, job in [*self.jobs.items()] if self.level >= 7 and key is not None else ():
            if (job.key, job.state) == (key, "dead") and number <= last:
                self._delete(number)

    def find(self, number: int | None, key: str | bytes | None) -> list[int]:
        if key is None:
            return [each for each in self.jobs if each == number]
        found = [each for each, job in self.jobs.items() if job.key == key]
        return [each for each in found if self.jobs[each].state != "dead"] or found[-1:]

    def cancel(self, number: int | None, key: str | bytes | None) -> bool:
        return bool([*map(self._delete, self.find(number, key))])

    def take_back(self, number: int | None, key: str | bytes | None) -> bool:
        held = [job for each in self.find(number, key) if (job := self.jobs[each]).holder]
        return bool([*map(self._interrupt, held)])

    def _list_ready(self) -> list[int]:
        ready = [number for number, job in self.jobs.items() if job.state == "ready"]
        return sorted(ready, key=lambda x: (-self.jobs[x].priority, self.jobs[x].place))

    def take(self, tickets: list[int], deadline: int | None, is_running: bool = False) -> list[int]:
        ready = self._list_ready()
        for number, ticket in zip(ready, tickets, strict=False):
            job = self.jobs[number]
            job.state, job.holder, job.attempt = "reserved", (self.lease, ticket), job.attempt + 1
            job.is_running, job.has_deadline = is_running, deadline is not None
            job.has_started = True
        return ready[: len(tickets)]

    def reserve(self, ticket: int, deadline: int | None) -> int | None:
        return next(iter(self.take([ticket], deadline, is_running=True)), None)

    def discard_and_reserve(self, number: int, ticket: int, deadline: int | None) -> int | None:
        self.discard(number)
        return self.reserve(ticket, deadline)

    def prefetch(self, finished: list[int], tickets: list[int], deadline: int | None) -> list[int]:
        for number in finished:
            self.discard(number)
        count = len([*takewhile(self._may_share_batch, self._list_ready()[: len(tickets)])])
        if count > 1:
            return self.take(tickets[:count], None)
        return self.take(tickets[:1], deadline, is_running=True)

    def _may_share_batch(self, number: int) -> bool:
        job = self.jobs[number]
        return job.attempts > 1 and not job.interruptions and job.key is None

    def begin(self, ticket: int, deadline: int | None) -> None:
        for job in self._find(ticket):
            if not job.is_running:
                job.is_running, job.has_deadline = True, deadline is not None

    def release(self, ticket: int, delay: int, _error: bytes, keeps_place: object) -> None:
        for job in self._find(ticket):
            job.attempt -= 1
            (self._requeue if keeps_place else self._send_back)(
                job, "delayed" if delay else "ready"
            )

    def fail(self, ticket: int, _error: bytes, is_interrupted: bool) -> None:
        for job in self._find(ticket):
            (self._interrupt if is_interrupted else self._fail)(job)

    def reschedule(self, ticket: int, _error: bytes, pause: int | None) -> None:
        for job in self._find(ticket):
            self._fail(job, "dead" if pause is None else "delayed" if pause else "ready")

    def postpone(self, ticket: int, _error: bytes) -> None:
        for job in self._find(ticket):
            job.attempts += job.attempts > 1
            self._fail(job)

    def bury(self, number: int, _error: bytes) -> bool:
        if (job := self.jobs.get(number)) is None or job.is_settled:
            return False
        job.is_settled = True
        if job.state != "dead":
            self.failures += job.has_started
            self._send_back(job, "dead")
        return True

    def retry(self, number: int) -> bool:
        if (
            (job := self.jobs.get(number)) is None
            or job.state != "dead"
            or self._find_holder(job.key)
        ):
            return False
        self.jobs[number] = ModelJob("ready", job.priority, job.attempts, job.place, key=job.key)
        self.jobs[number].has_started = True
        return True

    def discard(self, number: int) -> bool:
        if (job := self.jobs.get(number)) and job.attempt and job.state != "dead":
            self._supersede(job.key, number)
        return self._delete(number)

    def discard_with_receipt(self, number: int, lease: int) -> bool:
        if self.discard(number):
            self.receipts[lease] = number
        return self.receipts.get(lease) == number

    def _delete(self, number: int) -> bool:
        if (job := self.jobs.pop(number, None)) is None:
            return False
        for each in self._list_successors(job):
            each.state = "delayed" if each.has_delay else "ready"
        return True

    def purge(self, has_failed: bool, last: int | None) -> list[Any]:
        states = ("dead",) if has_failed else WAITING
        found = {
            x: x if has_failed else job.place for x, job in self.jobs.items() if job.state in states
        }
        return [sum(self._delete(x) for x in found if last is None or found[x] <= last), None]

    def set_limits(self, *_limits: int | None) -> None:
        """Keep no limits, because the model does not see the commands that are refused."""
        self.has_retention = False

    def set_limits_and_retention(self, *_limits: int | None) -> None:
        self.has_retention = True

    def end_lease(self, count: int) -> None:
        held = [job for job in self.jobs.values() if job.holder and job.holder[0] == self.lease]
        overdue = [job for job in held if job.is_overdue]
        for job in held[:count]:
            (self._fail if job.is_overdue and len(overdue) == 1 else self._interrupt)(job)

    def run_out_timers(self) -> None:
        if self.has_retention:
            self.purge(True, None)
        for job in self.jobs.values():
            job.has_delay = False
            if job.state == "delayed":
                job.become("ready")
        for job in [each for each in self.jobs.values() if each.has_deadline]:
            if job.is_running and self.level >= 7:
                job.has_deadline = False
                job.is_overdue = True
            else:
                self._fail(job)
