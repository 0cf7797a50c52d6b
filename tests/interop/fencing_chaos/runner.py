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
from tests.interop.fencing_chaos.installation import FENCED
from tests.interop.fencing_chaos.knowledge import Hosts, Knowledge
from tests.interop.fencing_chaos.layouts import Layout, Mode
from tests.interop.fencing_chaos.oracle import (
    NOT_SERVED,
    Observation,
    Violation,
    breaks_assumption,
    judge,
    must_succeed,
)
from tests.interop.fencing_chaos.site import Site
from tests.interop.fencing_chaos.steps import (
    GUESTS,
    Batch,
    GuestAction,
    HostAction,
    Request,
    Step,
    decode_step,
    encode_step,
)

PATIENT_SECONDS: Final = 30
"""The agent's timeout for a request that must succeed, which is also its default."""
LATE_EFFECT_SECONDS: Final = 30
"""How long a daemon may go on executing a request that its agent has given up."""
OVERLAP_SECONDS: Final = 1.0
"""Time within which the daemons may see the exits of two instances of a guest in either order."""
RECENT_STEPS: Final = 12
"""Number of steps that are shown with a violation."""
RESET_SECONDS_MAX: Final = 20
PROGRESS_REQUESTS: Final = 50
STARTS: Final = ("start", "create", "restore", "migrate")
HOOK_REFUSAL: Final = "may not run on this host"
LOG_NAME: Final = "steps.jsonl"


@dataclass(frozen=True)
class Settings:
    programs: Path
    """The directory of the unisono, unisonod and unisono-fenced under test."""
    directory: Path
    """Receives a subdirectory for each layout, with the log of steps and the daemons' logs."""
    seed: int = 1
    keep_going: bool = False


@dataclass
class Summary:
    """The results of one layout."""

    requests: int = 0
    required: int = 0
    """Number of requests that had to succeed."""
    during_faults: int = 0
    required_during_faults: int = 0
    repeated: int = 0
    """Number of required requests that were sent again while the hosts recovered."""
    unreported: int = 0
    """Number of requests for a guest that had been started against the assumption."""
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
    layout: Layout,
    requests: int,
    settings: Settings,
    report: Callable[[str], None],
    steps: Iterable[Step] | None = None,
) -> Summary:
    """Execute `steps`, or random ones, until `requests` requests have been judged.

    `report` receives the progress and the first violation of each kind.
    """
    directory = settings.directory / layout.name
    directory.mkdir(parents=True)
    started = time.monotonic()
    with ExitStack() as stack:
        site = Site(layout, settings.programs, directory, stack)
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
    """Yield the steps that an earlier run logged in a layout's directory."""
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
        self._knowledge = {uuid: Knowledge(site.layout) for uuid in GUESTS}

    def execute(self, step: Step) -> None:
        self._log(step=encode_step(step))
        if isinstance(step, Batch):
            with ThreadPoolExecutor(len(step.requests)) as threads:
                for seen in list(threads.map(self._observe, step.requests)):
                    self._record(seen)
        else:
            self._act(step)
        self._update_histories()
        for host in self._site.hosts.values():
            for daemon in host.reap():  # it would otherwise pass for an injected fault
                self._violate(Violation("unexpected exit", daemon), str(host.log(daemon)))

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
            self._judge_refusal(action, str(error))
        else:
            if isinstance(action, GuestAction) and action.verb == "save":
                self._histories[action.uuid].is_saved_to_file = self._site.mode is not Mode.QMP
        self.summary.actions[kind] += 1
        for uuid in [action.uuid] if isinstance(action, GuestAction) else GUESTS:
            if action.verb != "detect":
                self._histories[uuid].steps.append(action)

    def _judge_refusal(self, action: HostAction | GuestAction, error: str) -> None:
        if action.verb in ("settle", "detect", "fence"):
            self._violate(Violation("no recovery"), error)
        elif action.verb in ("confirm", "retire"):
            self._violate(Violation(NOT_SERVED, action.verb), error)
        elif isinstance(action, GuestAction) and action.verb in STARTS:
            if HOOK_REFUSAL in error and self._must_admit(action):
                self._violate(Violation(NOT_SERVED, f"{action.verb} by the hook"), error)
            self._note_attempt(action)

    def _must_admit(self, action: GuestAction) -> bool:
        """Return True if the hook has no reason to refuse a start or a migration."""
        site, conditions = self._site, self._site.conditions()
        group = conditions.contacts(action.destination or action.host)
        others = site.layout.hosts - group - conditions.fenced_for(group)
        return (
            action.host in group
            and not site.is_recovering
            and len(others) <= len(group)
            and all(item.host == action.host for item in site.evidence().of(action.uuid).live)
            and not self._histories[action.uuid].is_saved_to_file
            and self._knowledge[action.uuid].can_account(group, conditions)
        )

    def _note_attempt(self, action: GuestAction) -> None:
        site, n = self._site, action.destination or action.host
        if site.mode is not Mode.HOOK or action.destination or site.hosts[n].is_running(FENCED):
            self._knowledge[action.uuid].note_attempt(n, time.monotonic())

    def _update_histories(self) -> None:
        site, evidence, conditions = self._site, self._site.evidence(), self._site.conditions()
        is_blackout = not any(host.is_responsive(FENCED) for host in site.hosts.values())
        for uuid, history in self._histories.items():
            history.update(evidence.of(uuid), time.monotonic(), is_healthy=site.is_healthy)
            self._knowledge[uuid].update(evidence.of(uuid), conditions, time.monotonic())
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
            faults={n: site.fault_of(n) for n in site.hosts},
            is_healthy=site.is_healthy,
            is_saved_to_file=history.is_saved_to_file,
            is_disturbed=time.monotonic() < history.disturbed_until,
            able_hosts=self._able_hosts(request, before.of(request.uuid)),
            unreported=self._unreported(request),
        )  # fmt: skip
        with ThreadPoolExecutor(1) as thread:
            if request.migration is not None:
                migration = thread.submit(self._migrate, request)
                self._await_race(request, migration.done)
                if self._must_see_arrival(request.migration):
                    before = _with_new_processes(before, site.evidence())
            answer = self._send(seen)
            at_answer = site.evidence()
        if request.migration is not None:
            migration.result()
            self._note_attempt(request.migration)
            if history.last_hosts:  # it may have run on the destination for an instant
                history.raced_hosts |= {request.migration.destination} - history.last_hosts
                history.last_hosts |= history.raced_hosts
        if site.mode is Mode.QMP and request.operation == "reboot" and answer is Answer.DONE:
            self._await_new_boot_id(before.of(request.uuid), request.uuid)
        after = site.evidence()
        return seen._replace(answer=answer, before=before, at_answer=at_answer, after=after)

    def _able_hosts(self, request: Request, guest: Evidence) -> Hosts:
        knowledge, conditions = self._knowledge[request.uuid], self._site.conditions()
        asked = conditions.listening & ({request.host} if request.host else conditions.listening)
        for group in conditions.groups:
            if self._site.layout.is_cluster:
                is_able = knowledge.can_account(group, conditions)
            else:
                is_able = knowledge.can_vouch(group, conditions) or any(
                    p.host in group and request.target in (p.name, p.uuid) for p in guest.processes
                )
            if is_able and group & asked and knowledge.can_resolve(group, request.target):
                return group
        return frozenset()

    def _unreported(self, request: Request) -> frozenset[tuple[str, int]]:
        if not self._site.layout.is_trusting:
            return frozenset()
        conditions, migration = self._site.conditions(), request.migration
        found = {(uuid, n) for uuid in GUESTS for n in self._knowledge[uuid].unreported(conditions)}
        if migration is not None and (request.uuid, migration.host) in found:
            found.add((request.uuid, migration.destination))
        return frozenset(found)

    def _must_see_arrival(self, migration: GuestAction) -> bool:
        """Return True if the destination's QEMU must go even before it has the guest's memory.

        Otherwise no daemon may be able to see it, and it counts only if it takes over.
        """
        site = self._site
        is_reporting = migration.host in site.conditions().contacts(migration.destination)
        return site.mode in (Mode.CLUSTER, Mode.HOOK) and (
            is_reporting or not site.layout.is_trusting
        )

    def _send(self, seen: Observation) -> Answer:
        """Send a request. Repeat one that must succeed if it is refused while the hosts recover."""
        site, request = self._site, seen.request
        if not must_succeed(seen):
            return site.agents.send(request, request.timeout_seconds)
        answer = site.agents.send(request, PATIENT_SECONDS)
        self.summary.repeated += not answer.is_success and site.is_recovering
        while not answer.is_success and site.is_recovering:
            self._log(repeated=request[:5], answer=answer)
            time.sleep(1)
            answer = site.agents.send(request, PATIENT_SECONDS)
        return answer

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
        if any(seen.faults.values()):
            summary.during_faults += 1
            summary.required_during_faults += must_succeed(seen)
        summary.unreported += breaks_assumption(seen)
        summary.races += request.migration is not None
        summary.agents[request.agent] += 1
        health = "healthy" if seen.is_healthy else "faulty"
        summary.answers[f"{health} {request.operation}: {seen.answer}"] += 1
        self._log(
            request=summary.requests,
            sent=request[:3],
            answer=seen.answer,
            required=must_succeed(seen),
        )
        steps = self._histories[request.uuid].steps
        for violation in judge(seen):
            self._violate(violation, _describe(seen, steps))
        steps.append(request)
        if must_succeed(seen) and seen.answer.is_success and request.migration is None:
            self._knowledge[request.uuid].note_answer(self._site.conditions())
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
        f"  faults: {faults}, last ran on: {sorted(seen.last_hosts)}, "
        f"able to answer: {sorted(seen.able_hosts)}\n"
        f"  before: {seen.before.of(uuid)}\n  after: {seen.after.of(uuid)}"
    ).replace(f"uuid='{uuid}', ", "")
