"""The problems that a member's status reveals. `status` and `view` show them too."""

from collections import Counter
from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from unisono._base.limits import MIB
from unisono.cli.doctor.report import Cause, Finding
from unisono.cli.health import format_duration
from unisono.replication.protocol.pair import BOTH_WROTE
from unisono.replication.status import StoreWait
from unisono.store.limits import EXPIRY_WARNING_SECONDS, PRODUCER_PERCENT_MAX
from unisono.store.server.admin.overview import STALL_SECONDS, Overview

BUDGET_SHARE_MAX: Final = 0.8
"""Lower than the share from which producers are refused, so that the warning comes first."""
HOST_SHARE_MAX: Final = 0.9
GIB: Final = 1024 * MIB
SLOW_SECONDS: Final = 0.5
SAMPLES_MIN: Final = 3
"""Fewer measurements say too little about the usual latency."""
_CHECK_DISK: Final = "Check the disk of its data directory with `df` and `iostat -x 1`"
_CHECK_VOTERS: Final = "Check the voters' disks, CPU load and network"
_DELETE: Final = "Find the largest objects with `unisono admin objects` and delete data"
_WAIT_REMEDIES: Final = {
    "majority": (
        "Start the missing voters. If their data is lost, see `unisono admin force-new-cluster -h`",
        Cause.NO_QUORUM,
    ),
    "disk": (_CHECK_DISK, Cause.STORAGE),
    "lock-delay": (
        "Wait or, if all former lock holders have stopped, run `unisono admin end-lock-delay`",
        Cause.WAITING,
    ),
}


class Resource(NamedTuple):
    """Something that a member can run out of, in bytes."""

    label: str
    subject: str
    used: int
    warning: float
    limit: int
    remedy: str
    cause: Cause

    @property
    def share(self) -> float:
        """The part that is in use."""
        return self.used / self.limit if self.limit else 1

    @property
    def usage(self) -> str:
        """The figures as text."""
        used, limit, free = map(_format_size, (self.used, self.limit, self.limit - self.used))
        if self.cause is Cause.STORAGE:  # most of a volume's contents may not be the member's
            return f"{self.share:.0%} of {limit}, {free} free"
        return f"{used} of {limit} ({self.share:.0%})"

    def describe(self) -> Finding:
        """Return the finding for a shortage."""
        state = "full" if self.used >= self.limit else "nearly full"
        return Finding(f"{self.subject} is {state}: {self.usage}", self.remedy, self.cause)


def _format_size(size: int) -> str:
    return f"{size / MIB:,.1f} MiB" if size < GIB else f"{size / GIB:,.1f} GiB"


def list_resources(store: Overview) -> Iterator[Resource]:
    """Yield the resources whose limits are known."""
    label, remedy = "quota", f"{_DELETE}, or raise the quota with `unisono admin quota --set MIB`"
    if (limit := store.budget_bytes) < store.quota_bytes:
        label, remedy = "budget", f"{_DELETE}, or enlarge the members' volumes or memory limits"
    if 100 * store.used_bytes >= PRODUCER_PERCENT_MAX * limit:
        remedy += ". Until then, queues refuse new jobs"
    sizes = store.used_bytes, BUDGET_SHARE_MAX * limit, limit
    yield Resource(label, f"The store's {label}", *sizes, remedy, Cause.QUOTA)
    if limit := store.disk_total_bytes:
        # A tenth of a large, shared volume can be far more than the store needs.
        warning = max(HOST_SHARE_MAX * limit, limit - max(store.quota_bytes, GIB))
        sizes = limit - store.disk_free_bytes, warning, limit
        remedy = "Enlarge it, or free space outside the data directory"
        yield Resource("volume", f"The volume of {store.name}", *sizes, remedy, Cause.STORAGE)
    if limit := store.memory_limit_bytes:
        sizes = store.memory_bytes, HOST_SHARE_MAX * limit, limit
        subject, remedy = f"The memory of {store.name}", f"{_DELETE}, or raise the memory limit"
        yield Resource("memory", subject, *sizes, remedy, Cause.RESOURCE_LIMIT)


def format_wait(wait: StoreWait) -> str:
    """Return what a member is waiting for, and for how much longer."""
    return wait.text + ("" if wait.seconds_left is None else f" ({wait.seconds_left:.0f} s left)")


def describe_wait(wait: StoreWait, member: str = "that member") -> Finding:
    """Return the finding for something that a member is waiting for."""
    default = f"If this lasts, check the log of {member}", Cause.WAITING
    return Finding(f"Waiting: {format_wait(wait)}", *_WAIT_REMEDIES.get(wait.kind, default))


def find_faults(store: Overview) -> Iterator[Finding]:
    """Yield what makes calls fail or wait, or has cost the cluster a voter. Causes come first."""
    yield from check_split("the store", [store.warning])
    yield from _check_voters(store)
    if (seconds := store.disk_latency.pending_seconds) >= STALL_SECONDS:
        text = f"A disk write on {store.name} has been pending for {seconds:.0f} s"
        yield Finding(text, _CHECK_DISK, Cause.SLOW_DISK)
    yield from (describe_wait(each, store.name) for each in store.waits)
    if not (store.is_ready or any(each.text == store.reason for each in store.waits)):
        pending = f"a write has been pending for {store.commit_latency.pending_seconds:.0f} s"
        text = f"{store.name} cannot commit: {store.reason or pending}"
        yield Finding(text, "Run `unisono doctor` for each voter", Cause.WAITING)
    yield from (each.describe() for each in list_resources(store) if each.used >= each.limit)


def check_split(service: str, warnings: Collection[str]) -> Iterator[Finding]:
    """Yield a finding if a replica warns that both of two voters have taken over."""
    if BOTH_WROTE in warnings:
        yield Finding(
            f"In {service}, {BOTH_WROTE}",
            "Find and repair the source of that report. The other node's replica has stopped with "
            "writes that this one lacks: back its directory up before you clear it",
            Cause.UNSAFE_FENCING,
        )


def find_risks(store: Overview) -> Iterator[Finding]:
    """Yield what needs attention although calls succeed."""
    yield from (x.describe() for x in list_resources(store) if x.warning <= x.used < x.limit)
    if store.throttling:
        remedy = "Raise or remove the CPU limit of its container or unit"
        yield Finding(f"{store.name} is {store.throttling}", remedy, Cause.PAUSED)
    for what, latency, remedy, cause in (
        ("Disk writes", store.disk_latency, _CHECK_DISK, Cause.SLOW_DISK),
        ("Commits", store.commit_latency, _CHECK_VOTERS, Cause.LATENCY),
        ("Reads", store.read_latency, _CHECK_VOTERS, Cause.LATENCY),
    ):
        if latency.samples >= SAMPLES_MIN and latency.median_seconds >= SLOW_SECONDS:
            text = f"{what} on {store.name} take {latency.median_seconds:.1f} s"
            yield Finding(text, remedy, cause)
            break  # it explains the later ones
    machines = Counter(each.machine for each in store.members if each.role == "voter")
    for machine, count in machines.items():
        if machine and count > max(machines.total() // 2, 1):
            text = f"{count} of {machines.total()} voters run on {machine}"
            remedy = "Move members to other machines, or the store stops when that one fails"
            yield Finding(text, remedy, Cause.SHARED_MACHINE)
    for reason in store.mismatches:
        remedy = "Stop that process, or give it the cluster's release and the right data directory"
        yield Finding(f"A running member is left out: {reason}", remedy, Cause.MEMBER_REFUSED)
    # A connection may still use older credentials than the latest ones of its name.
    clients = {f"{x.name} on {x.host}": x.expires_in_seconds for x in store.connected_clients[::-1]}
    absent = store.credentials_expire_in_seconds.copy()
    for each in store.connected_clients:
        if each.expires_in_seconds is not None:
            absent.pop(each.name, None)
    for client, seconds in (absent | clients).items():
        if seconds is not None and seconds < EXPIRY_WARNING_SECONDS:
            span = format_duration(abs(seconds))
            state = f"expire in {span}" if seconds > 0 else f"expired {span} ago"
            yield Finding(
                f"The credentials of {client} {state}",
                "Replace its file with one from `unisono auth credentials`. If the client has been "
                "retired, run `unisono admin dismiss NAME`",
                Cause.CREDENTIALS,
            )


def list_notes(store: Overview) -> Iterator[str]:
    """Yield the limitations of a cluster that works as configured."""
    if store.warning not in {"", BOTH_WROTE}:
        yield store.warning
    if dead := store.jobs.dead:
        yield f"{dead:,} job(s) have failed for good; see `unisono data dead-letters list QUEUE`"
    if len(store.keys) > 1:
        yield "a key rotation is in progress; see `unisono auth keyring show`"
    if names := sorted({each.name for each in store.connected_clients if each.has_previous_key}):
        yield f"these clients still have credentials from the previous key: {', '.join(names)}"
    if count := store.clients.get("denied_requests"):
        yield f"it has denied {count} request(s) for lack of permission; its log names the clients"


def _check_voters(store: Overview) -> Iterator[Finding]:
    for each in store.missing_voters:
        if each.state == "absent":
            remedy = (
                "Start that member, or check its log and its network. If it is gone for good, use "
                "`unisono admin replace-member`"
            )
            yield Finding(f"The voter {each.name} is absent", remedy, Cause.VOTER_ABSENT)
        elif store.is_available:  # otherwise, it may be this member that lags
            extent = f" by {each.lag:,} log entries" if each.lag else ""
            remedy = "Unless it has just started, check its disk, its CPU load and its log"
            yield Finding(f"The voter {each.name} is lagging{extent}", remedy, Cause.VOTER_LAGGING)
    if 0 < len(store.voters) < store.size:
        text = f"The cluster has only {len(store.voters)} of {store.size} voters"
        yield Finding(text, "Start the remaining members", Cause.VOTER_ABSENT)
