"""Executes steps on a site, has every answer judged, and keeps the log and the counts."""

import json
import re
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, TextIO

from tests.interop.fencing_chaos.agents import Answer
from tests.interop.fencing_chaos.evidence import Evidence, processes_on
from tests.interop.fencing_chaos.generator import Generator
from tests.interop.fencing_chaos.host import CommandFailed, wait_until
from tests.interop.fencing_chaos.oracle import Observation, Violation, judge, must_succeed
from tests.interop.fencing_chaos.site import FENCED, Site
from tests.interop.fencing_chaos.steps import (
    GUESTS,
    HOSTS,
    Batch,
    GuestAction,
    HostAction,
    Mode,
    Request,
    Step,
    decode_step,
    encode_step,
)

PATIENT_SECONDS: Final = 60
"""The agent's timeout for a request that must succeed."""
LATE_EFFECT_SECONDS: Final = 30
"""How long a daemon may go on executing a request that its agent has given up."""
OVERLAP_SECONDS: Final = 1.0
"""Time within which the daemons may see the exits of two instances of a guest in either order."""
RECENT_STEPS: Final = 12
"""Number of steps that are shown with a violation."""
RESET_SECONDS_MAX: Final = 20
PROGRESS_REQUESTS: Final = 50
LOG_NAME: Final = "steps.jsonl"


@dataclass(frozen=True)
class Settings:
    programs: Path
    """The directory of the unisono, unisonod and unisono-fenced under test."""
    directory: Path
    """Receives a subdirectory for each mode, with the log of steps and the daemons' logs."""
    seed: int = 1
    keep_going: bool = False


@dataclass
class Summary:
    """The results of one mode."""

    requests: int = 0
    required: int = 0
    """Number of requests that had to succeed."""
    races: int = 0
    seconds: int = 0
    answers: Counter[str] = field(default_factory=Counter)
    agents: Counter[str] = field(default_factory=Counter)
    actions: Counter[str] = field(default_factory=Counter)
    violations: Counter[str] = field(default_factory=Counter)
    first_found: dict[str, int] = field(default_factory=dict)
    """The number of requests after which each kind of violation first occurred."""


@dataclass
class History:
    """What the current evidence does not show about a guest. None of it can excuse a false off."""

    last_hosts: frozenset[int] = frozenset()
    raced_hosts: frozenset[int] = frozenset()
    is_saved_to_file: bool = False
    disturbed_until: float = 0.0
    processes: frozenset[tuple[int, int, int]] = frozenset()
    exits: dict[int, float] = field(default_factory=dict)
    """For each host, when the guest stopped there while a second instance kept running."""
    steps: deque[Step | Request] = field(default_factory=lambda: deque(maxlen=RECENT_STEPS))

    def update(self, guest: Evidence, now: float, *, is_healthy: bool) -> None:
        """Note where the guest runs, or forget it if the daemons may not see it there."""
        hosts = frozenset(process.host for process in guest.processes)
        previous = {host for host, _, _ in self.processes}
        if hosts & previous:
            self.exits |= dict.fromkeys(previous - hosts, now)
        elif not hosts and self.last_hosts:
            self.last_hosts |= {n for n, at in self.exits.items() if now - at < OVERLAP_SECONDS}
        if hosts and hosts != self.last_hosts:
            self.last_hosts = hosts if is_healthy else frozenset()
            self.raced_hosts = frozenset()
        processes = frozenset(process.identity for process in guest.processes)
        if is_healthy and processes - self.processes:
            self.is_saved_to_file = False
        self.processes = processes


def run(
    mode: Mode,
    requests: int,
    settings: Settings,
    report: Callable[[str], None],
    steps: Iterable[Step] | None = None,
) -> Summary:
    """Execute `steps`, or random ones, until `requests` requests have been judged.

    `report` receives the progress and the first violation of each kind.
    """
    directory = settings.directory / mode
    directory.mkdir(parents=True)
    started = time.monotonic()
    with ExitStack() as stack:
        site = Site(mode, settings.programs, directory, stack)
        site.boot()
        runner = Runner(site, stack.enter_context((directory / LOG_NAME).open("w")), report)
        summary = runner.summary
        for step in Generator(site, settings.seed).steps() if steps is None else steps:
            runner.execute(step)
            if summary.requests >= requests or (summary.violations and not settings.keep_going):
                break
        runner.check_logs()
    summary.seconds = round(time.monotonic() - started)
    return summary


def read_log(directory: Path) -> Iterator[Step]:
    """Yield the steps that an earlier run logged in a mode's directory."""
    for line in (directory / LOG_NAME).read_text().splitlines():
        if step := json.loads(line).get("step"):
            yield decode_step(step)


class Runner:
    def __init__(self, site: Site, log: TextIO, report: Callable[[str], None]) -> None:
        self.summary = Summary()
        self._site = site
        self._log_file = log
        self._report = report
        self._histories = {uuid: History() for uuid in GUESTS}

    def execute(self, step: Step) -> None:
        self._log(step=encode_step(step))
        if isinstance(step, Batch):
            with ThreadPoolExecutor(len(step.requests)) as threads:
                for seen in list(threads.map(self._observe, step.requests)):
                    self._record(seen)
        else:
            self._act(step)
        self._update_histories()

    def check_logs(self) -> None:
        for host in self._site.hosts.values():
            for daemon in host.daemons:
                if re.search("Traceback| crit ", host.log(daemon).read_text(errors="replace")):
                    self._violate(Violation("unhandled exception", daemon), str(host.log(daemon)))

    def _act(self, action: HostAction | GuestAction) -> None:
        kind = action.verb if isinstance(action, GuestAction) else f"host {action.verb}"
        try:
            self._site.execute(action)
        except CommandFailed as error:
            kind += " (refused)"
            self._log(refused=str(error))
            if action.verb == "settle":
                self._violate(Violation("no recovery"), str(error))
        else:
            if isinstance(action, GuestAction) and action.verb == "save":
                self._histories[action.uuid].is_saved_to_file = self._site.mode is not Mode.QMP
        self.summary.actions[kind] += 1
        for uuid in [action.uuid] if isinstance(action, GuestAction) else GUESTS:
            self._histories[uuid].steps.append(action)

    def _update_histories(self) -> None:
        site, evidence = self._site, self._site.evidence()
        is_blackout = not any(host.is_responsive(FENCED) for host in site.hosts.values())
        for uuid, history in self._histories.items():
            history.update(evidence.of(uuid), time.monotonic(), is_healthy=site.is_healthy)
            if is_blackout:
                history.last_hosts = frozenset()

    # -- Requests ----------------------------------------------------------------------------------

    def _observe(self, request: Request) -> Observation:
        """Send a request, racing it with its migration, and collect the evidence."""
        site, history = self._site, self._histories[request.uuid]
        before = site.evidence()
        seen = Observation(
            site.mode, request, Answer.SILENT, before, Evidence(), Evidence(),
            last_hosts=history.last_hosts,
            raced_hosts=history.raced_hosts,
            faults={n: site.fault_of(n) for n in HOSTS},
            is_healthy=site.is_healthy,
            is_saved_to_file=history.is_saved_to_file,
            is_disturbed=time.monotonic() < history.disturbed_until,
        )  # fmt: skip
        seconds = PATIENT_SECONDS if must_succeed(seen) else request.timeout_seconds
        with ThreadPoolExecutor(1) as thread:
            if request.migration is not None:
                migration = thread.submit(self._migrate, request)
                self._await_race(request, migration.done)
                if site.mode in (Mode.CLUSTER, Mode.HOOK):
                    # The destination's QEMU must go too, even if it has no memory yet. In the other
                    # modes no daemon may be able to see it, and it counts only if it takes over.
                    before = _with_new_processes(before, site.evidence())
            answer = site.agents.send(request, seconds)
            at_answer = site.evidence()
        if request.migration is not None:
            migration.result()
            if history.last_hosts:  # it may have run on the destination for an instant
                history.raced_hosts |= {request.migration.destination} - history.last_hosts
                history.last_hosts |= history.raced_hosts
        if site.mode is Mode.QMP and request.operation == "reboot" and answer is Answer.DONE:
            self._await_new_boot_id(before.of(request.uuid), request.uuid)
        after = site.evidence()
        return seen._replace(answer=answer, before=before, at_answer=at_answer, after=after)

    def _migrate(self, request: Request) -> None:
        assert request.migration is not None
        time.sleep(max(-request.delay_seconds, 0))
        with suppress(CommandFailed):  # the request may abort it
            self._site.execute(request.migration)

    def _await_race(self, request: Request, has_ended: Callable[[], bool]) -> None:
        assert request.migration is not None
        destination = self._site.hosts[request.migration.destination]
        if request.delay_seconds >= 0:
            wait_until(
                lambda: (
                    has_ended() or any(p.uuid == request.uuid for p in processes_on(destination))
                )
            )
            time.sleep(request.delay_seconds)

    def _await_new_boot_id(self, before: Evidence, uuid: str) -> None:
        """Give the firmware time to run after a reset."""
        old = {process.boot_id for process in before.processes}
        wait_until(
            lambda: all(p.boot_id not in old for p in self._site.evidence().of(uuid).processes),
            RESET_SECONDS_MAX,
        )

    def _record(self, seen: Observation) -> None:
        request, summary = seen.request, self.summary
        summary.requests += 1
        summary.required += must_succeed(seen)
        summary.races += request.migration is not None
        summary.agents[request.agent] += 1
        health = "healthy" if seen.is_healthy else "faulty"
        summary.answers[f"{health} {request.operation}: {seen.answer}"] += 1
        self._log(request=summary.requests, sent=request[:3], answer=seen.answer)
        steps = self._histories[request.uuid].steps
        for violation in judge(seen):
            self._violate(violation, _describe(seen, steps))
        steps.append(request)
        if seen.answer is Answer.ABANDONED and request.operation != "status":
            for uuid in seen.before.denoted_by(request.target) | {request.uuid}:
                self._histories[uuid].disturbed_until = time.monotonic() + LATE_EFFECT_SECONDS
        if summary.requests % PROGRESS_REQUESTS == 0:
            self._report(f"{summary.requests} requests, {summary.violations.total()} violations")

    def _violate(self, violation: Violation, details: str) -> None:
        kind, summary = str(violation), self.summary
        summary.violations[kind] += 1
        self._log(violation=kind, details=details)
        if kind not in summary.first_found:
            summary.first_found[kind] = summary.requests
            self._report(f"VIOLATION at request {summary.requests}: {kind}\n{details}")

    def _log(self, **fields: Any) -> None:
        print(json.dumps({"time": time.strftime("%T"), **fields}), file=self._log_file, flush=True)


def _with_new_processes(first: Evidence, second: Evidence) -> Evidence:
    known = {process.identity for process in first.processes}
    new = (process for process in second.processes if process.identity not in known)
    return first._replace(processes=(*first.processes, *new))


def _describe(seen: Observation, steps: Iterable[Step | Request]) -> str:
    uuid = seen.request.uuid
    faults = {n: fault for n, fault in seen.faults.items() if fault}
    earlier = "".join(f"  earlier: {step}\n" for step in steps)
    return (
        f"{earlier}  {seen.request} -> {seen.answer}\n"
        f"  faults: {faults}, last ran on: {sorted(seen.last_hosts)}\n"
        f"  before: {seen.before.of(uuid)}\n  after: {seen.after.of(uuid)}"
    ).replace(f"uuid='{uuid}', ", "")
