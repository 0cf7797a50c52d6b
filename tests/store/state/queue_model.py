"""What a queue must do with valid commands, written without indexes, batches or timers."""

from dataclasses import dataclass
from typing import Any

from unisono.store import limits


@dataclass
class ModelJob:
    state: str
    priority: int
    attempts: int
    attempt: int = 0
    failures: int = 0
    interruptions: int = 0
    holder: tuple[int, int] | None = None
    is_running: bool = False
    has_deadline: bool = False

    def become(self, state: str) -> None:
        self.state, self.holder, self.has_deadline = state, None, False

    def fail(self) -> None:
        self.failures += 1
        self.become("dead" if self.failures == self.attempts else "delayed")

    def interrupt(self) -> None:
        self.interruptions += 1
        is_culprit = self.is_running and self.interruptions >= limits.JOB_INTERRUPTIONS_MAX
        is_prompt = self.interruptions <= limits.JOB_PROMPT_RETURNS_MAX
        self.become(
            "dead" if self.attempts == 1 or is_culprit else "ready" if is_prompt else "delayed"
        )


class QueueModel:
    """Each command has the arguments and the result of the real one, with IDs in place of rows."""

    def __init__(self) -> None:
        self.jobs: dict[int, ModelJob] = {}
        self.lease = self.last_id = 0

    def _find(self, ticket: int) -> list[ModelJob]:
        return [job for job in self.jobs.values() if job.holder == (self.lease, ticket)]

    def put(self, _value: bytes, delay: int, attempts: int, _backoff: int, priority: int) -> int:
        self.last_id += 1
        self.jobs[self.last_id] = ModelJob("delayed" if delay else "ready", priority, attempts)
        return self.last_id

    follow_up = put

    def take(self, tickets: list[int], deadline: int | None, is_running: bool = False) -> list[int]:
        ready = [number for number, job in self.jobs.items() if job.state == "ready"]
        ready.sort(key=lambda number: -self.jobs[number].priority)
        for number, ticket in zip(ready, tickets, strict=False):
            job = self.jobs[number]
            job.state, job.holder, job.attempt = "reserved", (self.lease, ticket), job.attempt + 1
            job.is_running, job.has_deadline = is_running, deadline is not None
        return ready[: len(tickets)]

    def reserve(self, ticket: int, deadline: int | None) -> int | None:
        return next(iter(self.take([ticket], deadline, is_running=True)), None)

    def finish(self, ticket: int, lease: int, number: int) -> bool:
        job = self.jobs.get(number)
        return job is not None and job.holder in (None, (lease, ticket)) and self.discard(number)

    def release(self, ticket: int, delay: int) -> None:
        for job in self._find(ticket):
            job.attempt -= 1
            job.become("delayed" if delay else "ready")

    def fail(self, ticket: int, _error: bytes, is_interrupted: bool) -> None:
        for job in self._find(ticket):
            (job.interrupt if is_interrupted else job.fail)()

    def postpone(self, ticket: int, _error: bytes) -> None:
        for job in self._find(ticket):
            job.attempts += job.attempts > 1
            job.fail()

    def retry(self, number: int) -> bool:
        if (job := self.jobs.get(number)) is None or job.state != "dead":
            return False
        self.jobs[number] = ModelJob("ready", job.priority, job.attempts)
        return True

    def discard(self, number: int) -> bool:
        return self.jobs.pop(number, None) is not None

    def purge(self, has_failed: bool, last: int | None) -> list[Any]:
        states = ("dead",) if has_failed else ("ready", "delayed")
        found = [number for number, job in self.jobs.items() if job.state in states]
        return [sum(self.discard(each) for each in found if last is None or each <= last), None]

    def set_limits(self, *_limits: int | None) -> None:
        """Do nothing, because the model does not see the commands that are refused."""

    def end_lease(self, count: int) -> None:
        held = [job for job in self.jobs.values() if job.holder and job.holder[0] == self.lease]
        for job in held[:count]:
            job.interrupt()

    def run_out_timers(self) -> None:
        for job in self.jobs.values():
            if job.has_deadline:
                job.fail()
            elif job.state == "delayed":
                job.become("ready")
