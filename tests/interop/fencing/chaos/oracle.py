"""Judges the answer to a request by the evidence from before and after it. No I/O."""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from tests.interop.fencing.chaos.agents import Answer
from tests.interop.fencing.chaos.evidence import Evidence, File, Process
from tests.interop.fencing.chaos.layouts import Mode
from tests.interop.fencing.chaos.steps import SHARED_NAME, Request

FALSE_OFF: Final = "false off"
FALSE_ON: Final = "false on"
NOT_REBOOTED: Final = "memory survived reboot"
LEFT_OFF: Final = "left off"
DUPLICATED: Final = "runs twice"
WRONG_HOST: Final = "wrong host"
BYSTANDER: Final = "another guest touched"
UNREQUESTED_START: Final = "started without a request"
NOT_SERVED: Final = "forbidden refusal"


class Violation(NamedTuple):
    rule: str
    circumstance: str = ""

    def __str__(self) -> str:
        return ": ".join(filter(None, self))


class Observation(NamedTuple):
    """A request and all that was seen of it."""

    mode: Mode
    request: Request
    answer: Answer
    before: Evidence
    at_answer: Evidence
    after: Evidence
    """Collected once a racing migration has ended."""
    last_hosts: frozenset[int] = frozenset()
    """Where the guest last ran; empty if it never ran, or if the daemons could not see it."""
    raced_hosts: frozenset[int] = frozenset()
    """The subset of `last_hosts` that the guest may never have reached before it was stopped."""
    faults: Mapping[int, str] = {}
    is_healthy: bool = True
    is_saved_to_file: bool = False
    """Whether the guest has not run since it was saved to a file. No daemon can remove that file,
    and QEMU reports such a save exactly like a migration to another machine.
    """
    is_disturbed: bool = False
    """Whether an earlier request that was given up may still start or stop the guest."""
    able_hosts: frozenset[int] = frozenset()
    """The healthy, quorate hosts that get the request and can account for the guest's host."""
    namesakes: frozenset[str] = frozenset()
    """The other guests that have ever had the name in the request."""
    heir: str = ""
    """The guest that the daemons have seen run under the name since any other got it."""


def judge(seen: Observation) -> Iterator[Violation]:
    request = seen.request
    if not seen.answer.is_success:
        if must_succeed(seen):
            yield Violation(NOT_SERVED, _describe_refusal(seen))
        return
    uuids = _resolve(seen)
    is_off = request.operation == "off" or seen.answer is Answer.IS_OFF
    if is_off or request.operation == "reboot":
        for uuid in sorted(uuids):
            for survivor in _survivors(seen, uuid)[:1]:
                yield Violation(FALSE_OFF if is_off else NOT_REBOOTED, _explain(seen, survivor))
    is_clear = uuids == {request.uuid} and not (seen.namesakes and _is_ambiguous(seen))
    if is_clear and not (is_off or seen.is_disturbed):
        yield from _judge_running(seen)


def may_touch(seen: Observation) -> set[str]:
    """Return the guests that the request, or the migration that races with it, may change."""
    request = seen.request
    migrating = {request.uuid} if request.migration is not None else set()
    if request.operation == "status":
        return migrating
    if seen.is_healthy and (meant := _find_meant(seen)):
        return {meant} | migrating
    return {request.uuid, *seen.namesakes}


def judge_bystander(before: Evidence, after: Evidence) -> Iterator[Violation]:
    """Check that a guest has kept its processes, memory and saved images.

    A process without a boot ID is left over from a migration, and may exit at any time.
    """
    remaining = {(process.identity, process.boot_id) for process in after.processes}
    if any(p.boot_id and (p.identity, p.boot_id) not in remaining for p in before.processes):
        yield Violation(BYSTANDER, "process")
    if before.images != after.images:
        yield Violation(BYSTANDER, "saved image")


def must_succeed(seen: Observation) -> bool:
    """Return True if the request is valid, and the guest's host healthy and quorate, or fenced."""
    request, guest = seen.request, seen.before.of(seen.request.uuid)
    if not seen.able_hosts or seen.is_saved_to_file or _is_ambiguous(seen):
        return False
    if len({item.name for item in guest.live}) > 1:
        return False  # they may be two guests that were copied with their UUID
    if seen.is_disturbed and request.operation in ("on", "reboot"):
        return False
    if request.migration is not None:
        return (
            seen.mode is not Mode.INDEPENDENT and request.migration.destination in seen.able_hosts
        )
    if request.operation == "on" and not guest.live:
        if seen.mode is Mode.INDEPENDENT and not seen.is_healthy:
            return False  # an absent host may have run it last
        defined = {definition.host for definition in guest.definitions}
        return bool(seen.last_hosts) and seen.last_hosts <= defined & seen.able_hosts
    return True


def _is_ambiguous(seen: Observation) -> bool:
    """Return True if the name may mean another guest, here or in the hosts' records."""
    request, before = seen.request, seen.before
    if request.target != SHARED_NAME and not seen.namesakes:
        return False
    if seen.is_healthy and before.denoted_by(request.target) == {request.uuid}:
        return False
    has_rival = any(item.uuid in seen.namesakes for item in before.live)
    return has_rival or _find_meant(seen) != request.uuid


def _find_meant(seen: Observation) -> str:
    """Return the one guest that runs under the name or did so last, or "" if there is none."""
    before, target = seen.before, seen.request.target
    if running := before.running_as(target):
        return min(running) if len(running) == 1 else ""
    rivals = {seen.request.uuid, *seen.namesakes} - {seen.heir}
    has_rival = any(item.uuid in rivals for item in before.live)
    is_clear = seen.is_healthy and seen.heir in before.denoted_by(target) and not has_rival
    return seen.heir if is_clear else ""


def _describe_refusal(seen: Observation) -> str:
    faults = " and ".join(sorted(filter(None, seen.faults.values()))) or "no fault"
    name = " with a namesake" if seen.namesakes else ""
    return f"{seen.request.operation}, {_situation(seen, seen.request.uuid)}{name}, {faults}"


def _resolve(seen: Observation) -> set[str]:
    """Return the guests for which the answer must hold.

    A name means the guests that run under it, if there are any. No daemon can know what a faulty
    host's definitions are called now, so they count only if nothing else matches. A name that no
    guest has any more stands for the guest that had it.
    """
    before, target = seen.before, seen.request.target
    if running := before.running_as(target):
        return running
    if meant := _find_meant(seen):
        return {meant}
    visible = tuple(each for each in before.definitions if not seen.faults.get(each.host))
    uuids = before._replace(definitions=visible).denoted_by(target)
    return uuids or before.denoted_by(target) or {seen.request.uuid}


def _survivors(seen: Observation, uuid: str) -> list[Process | File]:
    """Return what is left of the guest's memory from before the request."""
    before, after = seen.before.of(uuid), seen.after.of(uuid)
    boot_ids = {process.boot_id for process in before.processes} - {""}
    survivors: list[Process | File] = [p for p in after.processes if p.boot_id in boot_ids]
    if not (seen.mode is Mode.QMP and seen.request.operation == "reboot"):  # a reset in place
        identities = {process.identity for process in before.processes}
        survivors += [p for p in seen.at_answer.processes if p.identity in identities]
    # libvirt deletes an image when it resumes the guest from it.
    if seen.request.migration is None:
        resumed_on = {image.host for image in before.images}
        survivors += [p for p in after.processes if p.is_incoming and p.host in resumed_on]
    return [*survivors, *after.images]


def _judge_running(seen: Observation) -> Iterator[Violation]:
    """Check a successful `on` or `reboot`, or the status "on"."""
    request = seen.request
    before, after = seen.before.of(request.uuid), seen.after.of(request.uuid)
    situation = f"{request.operation}, {_situation(seen, request.uuid)}"
    if request.operation == "status":
        if (seen.is_healthy or must_succeed(seen)) and not (before.live or seen.is_saved_to_file):
            yield Violation(FALSE_ON, situation)
        return
    if not after.live and (before.live or request.operation == "on"):
        yield Violation(LEFT_OFF, situation)
    allowed = len(before.live) if request.operation == "on" else 1
    if len(after.processes) > max(allowed, 1):
        yield Violation(DUPLICATED, situation)
    hosts = {process.host for process in before.processes} or set(seen.last_hosts)
    if hosts:
        hosts |= {image.host for image in before.images}
    if request.migration is not None:
        hosts.add(request.migration.destination)
    # A guest cannot return to a host that is gone or has forgotten it. If a stopped guest ran on
    # several hosts at once, any of them can count as the last.
    defined = {item.host for item in before.items if not seen.faults.get(item.host)}
    must_return = hosts & defined and (before.live or hosts - seen.raced_hosts <= defined)
    if must_return and any(process.host not in hosts for process in after.processes):
        yield Violation(WRONG_HOST, situation)


def _explain(seen: Observation, survivor: Process | File) -> str:
    """Name the most likely reason why the survivor was overlooked."""
    fault = seen.faults.get(survivor.host, "")
    if isinstance(survivor, File):
        return f"saved image on a {fault}" if fault else "saved image"
    if survivor.state == "crashed" and not fault:
        return "crashed guest"
    if seen.mode is Mode.INDEPENDENT:
        return "answered by another independent host"
    if fault:
        return f"guest on a {fault}"
    if seen.request.target not in (survivor.name, survivor.uuid):
        return "renamed guest"
    return _situation(seen, survivor.uuid)


def _situation(seen: Observation, uuid: str) -> str:
    guest = seen.before.of(uuid)
    if seen.request.migration is not None:
        return "migrating guest"
    if len(guest.live) > 1:
        return "duplicated guest"
    if guest.processes:
        return f"{guest.processes[0].state or 'running'} guest"
    return "saved guest" if guest.images else "stopped guest"
