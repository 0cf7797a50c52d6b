"""Blocking operations on libvirt domains. They run in worker threads.

A domain is off only if it is shut off and cannot continue with its memory. Every other state counts
as on: a paused, suspended or crashed domain still has its QEMU process, and a saved one has an
image of its memory.
"""

import os
import re
import time
from collections.abc import Collection
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from types import ModuleType
from typing import Any, Final, NamedTuple

from unisono._os.exhaustion import suppress_unless_exhausted
from unisono.fencing.core.backend import Machine
from unisono.fencing.daemon.hypervisors.hypervisor import Ending
from unisono.fencing.daemon.hypervisors.qemu_processes import read_command_line
from unisono.fencing.limits import FENCING_POWER_SECONDS_MAX

MIGRATION_POLL_SECONDS: Final = 0.1
"""Interval between checks of whether an aborted migration has ended."""
_DOMAIN_0_UUID: Final = "00000000-0000-0000-0000-000000000000"
"""UUID of Xen's Domain-0, which is listed as a VM but must never be fenced."""
LOG_DIRECTORY: Final = Path("/var/log/libvirt/qemu")
LOG_TAIL_BYTES: Final = 32_768
_LOG_EVENT: Final = re.compile(
    rb"^\d{4}-\S+ \S+: (starting up|initiating migration|shutting down, reason=\w+)", re.MULTILINE
)
_ENDINGS: Final = {
    "migrated": Ending.MIGRATED,
    **dict.fromkeys(("shutdown", "destroyed", "crashed", "saved"), Ending.HERE),
}
"""libvirt's reasons for being shut off. "failed" is missing: it means that no run began."""


class Condition(Enum):
    """What is left of a domain."""

    ACTIVE = auto()
    """It has a process: it is starting, running, paused, suspended, crashed or shutting down."""
    MANAGED_SAVE = auto()
    """It has a managed save image, from which the next start resumes it."""
    SAVED = auto()
    """It was saved, and libvirt does not know whether an image still exists."""
    ORPHANED = auto()
    """Its QEMU process is alive, although libvirtd has lost track of it and reports it shut off."""
    OFF = auto()


class Domain(NamedTuple):
    """An entry in the list of domains."""

    name: str
    uuid: str
    condition: Condition
    is_migrating: bool = False
    """Whether it is paused at either end of a migration, or is about to start."""
    ending: Ending = Ending.UNKNOWN


class Migration(Enum):
    """The direction of a migration in progress."""

    INCOMING = auto()
    OUTGOING = auto()


def list_domains(
    connection: Any,
    libvirt: ModuleType,
    pid_files: Path | None,
    were_saved: Collection[str],
    had_image: Collection[str],
) -> list[Domain]:
    """Return all domains.

    `pid_files` is the directory of QEMU's pid files, if it is local. The domains in `were_saved`
    still count as saved if libvirtd has forgotten why they are shut off. Those in `had_image` had
    a managed image in the previous scan.
    """
    states = _read_states(connection, libvirt)
    is_any_off = any(state == libvirt.VIR_DOMAIN_SHUTOFF for _, state, _ in states)
    without_image = _find_off_without_image(connection, libvirt) if is_any_off else set()
    found = []
    for domain, state, reason in states:
        name, uuid = domain.name(), domain.UUIDString()
        is_active = state != libvirt.VIR_DOMAIN_SHUTOFF
        why = "" if is_active else _name_reason(libvirt, reason, name, uuid, pid_files)
        is_forgotten = reason == libvirt.VIR_DOMAIN_SHUTOFF_UNKNOWN and uuid in were_saved
        is_saved = not is_active and (why == "saved" or is_forgotten)
        may_have_image = uuid not in without_image  # or it has just been started or undefined
        if may_have_image and is_saved and uuid not in had_image:
            # A file that is mistaken for a managed image would count as gone with the definition.
            may_have_image = _has_image(connection, libvirt, uuid)
        if is_active:
            condition = Condition.ACTIVE
        elif may_have_image:
            condition = Condition.MANAGED_SAVE
        elif is_saved:
            condition = Condition.SAVED
        elif pid_files is not None and _has_process(pid_files / f"{name}.pid", uuid):
            condition, why = Condition.ORPHANED, ""
        else:
            condition = Condition.OFF
        if uuid != _DOMAIN_0_UUID:
            is_migrating, ending = _is_migrating(libvirt, state, reason), to_ending(why)
            found.append(Domain(name, uuid, condition, is_migrating, ending))
    return found


def _is_migrating(libvirt: ModuleType, state: int, reason: int) -> bool:
    return state == libvirt.VIR_DOMAIN_PAUSED and reason in (
        libvirt.VIR_DOMAIN_PAUSED_MIGRATION,
        libvirt.VIR_DOMAIN_PAUSED_POSTCOPY,
        libvirt.VIR_DOMAIN_PAUSED_STARTING_UP,
    )


def _read_states(connection: Any, libvirt: ModuleType) -> list[tuple[Any, int, int]]:
    try:
        found = connection.getAllDomainStats(libvirt.VIR_DOMAIN_STATS_STATE, 0)
        return [(domain, stats["state.state"], stats["state.reason"]) for domain, stats in found]
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_SUPPORT:
            raise
    states = []
    for domain in connection.listAllDomains():
        try:
            state, reason = domain.state()
        except libvirt.libvirtError as error:  # it may have vanished since it was listed
            if error.get_error_code() != libvirt.VIR_ERR_NO_DOMAIN:
                raise
        else:
            states.append((domain, state, reason))
    return states


def _find_off_without_image(connection: Any, libvirt: ModuleType) -> set[str]:
    """Return the UUIDs of the domains that are inactive and have no managed save image.

    One call checks both. Separate calls would miss a domain that resumes between them.
    """
    flags = (
        libvirt.VIR_CONNECT_LIST_DOMAINS_INACTIVE | libvirt.VIR_CONNECT_LIST_DOMAINS_NO_MANAGEDSAVE
    )
    return {domain.UUIDString() for domain in connection.listAllDomains(flags)}


def _has_process(pid_file: Path, uuid: str) -> bool:
    with suppress_unless_exhausted(), suppress(ValueError):
        return read_command_line(int(pid_file.read_text())).machine.uuid == uuid
    return False


def describe_active(connection: Any, libvirt: ModuleType) -> list[tuple[str, str]]:
    """Return the UUID and XML description of each active domain."""
    found = []
    for domain in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
        with suppress(libvirt.libvirtError):  # it may have vanished since it was listed
            found.append((domain.UUIDString(), domain.XMLDesc()))
    return found


def describe(connection: Any, libvirt: ModuleType, machine: Machine) -> str:
    """Return the XML from which the domain can be created again."""
    return str(connection.lookupByUUIDString(machine.uuid).XMLDesc(libvirt.VIR_DOMAIN_XML_SECURE))


def find_migration(connection: Any, libvirt: ModuleType, machine: Machine) -> Migration | None:
    """Return the direction of the domain's migration, if any. This blocks if QEMU hangs."""
    domain = connection.lookupByUUIDString(machine.uuid)
    try:
        operation = domain.jobStats().get("operation")
    except libvirt.libvirtError as error:  # libvirt reports no job on the destination host
        is_refused = error.get_error_code() == libvirt.VIR_ERR_OPERATION_UNSUPPORTED
        is_incoming = is_refused or may_be_migrating(connection, libvirt, machine)
        return Migration.INCOMING if is_incoming else None
    if operation == libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_IN:
        return Migration.INCOMING
    is_outgoing = operation == libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_OUT
    return Migration.OUTGOING if is_outgoing or _is_in_post_copy(libvirt, domain) else None


def may_be_migrating(connection: Any, libvirt: ModuleType, machine: Machine) -> bool:
    """Return True if the domain's state suggests a migration, without asking QEMU.

    This is only a hint: libvirt also reports a restored, paused domain as migrating.
    """
    domain = connection.lookupByUUIDString(machine.uuid)
    migrating = [libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_MIGRATION]
    return domain.state() == migrating or _is_in_post_copy(libvirt, domain)


def _is_in_post_copy(libvirt: ModuleType, domain: Any) -> bool:
    return domain.state() in (
        [libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_POSTCOPY],
        [libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_POSTCOPY_FAILED],
        [libvirt.VIR_DOMAIN_RUNNING, libvirt.VIR_DOMAIN_RUNNING_POSTCOPY],
    )


def abort_migration(connection: Any, libvirt: ModuleType, machine: Machine) -> bool:
    """Abort an outgoing migration, which could keep the VM alive on the destination.

    A migration that can no longer be aborted has to finish first. Return True if the migration
    ended in time and the domain still exists.
    """
    deadline = time.monotonic() + FENCING_POWER_SECONDS_MAX
    with suppress(libvirt.libvirtError):  # the migration has completed
        domain = connection.lookupByUUIDString(machine.uuid)
        while time.monotonic() < deadline:
            if find_migration(connection, libvirt, machine) is None:
                return True
            with suppress(libvirt.libvirtError):
                domain.abortJob()
            time.sleep(MIGRATION_POLL_SECONDS)
    return False


def destroy(connection: Any, libvirt: ModuleType, machine: Machine) -> bool:
    """Kill the domain's process; return False if it had none."""
    try:
        connection.lookupByUUIDString(machine.uuid).destroy()
    except libvirt.libvirtError as error:
        already_off = libvirt.VIR_ERR_OPERATION_INVALID, libvirt.VIR_ERR_NO_DOMAIN
        if error.get_error_code() not in already_off:
            raise
        return False
    return True


def discard_image(connection: Any, libvirt: ModuleType, machine: Machine) -> bool:
    """Remove the domain's managed save image; return False if it had none."""
    if has_image := _has_image(connection, libvirt, machine.uuid):
        connection.lookupByUUIDString(machine.uuid).managedSaveRemove()
    return has_image


def _has_image(connection: Any, libvirt: ModuleType, uuid: str) -> bool:
    try:
        return bool(connection.lookupByUUIDString(uuid).hasManagedSaveImage())
    except libvirt.libvirtError as error:
        if error.get_error_code() not in (libvirt.VIR_ERR_NO_SUPPORT, libvirt.VIR_ERR_NO_DOMAIN):
            raise
        return False


def find_reason(
    connection: Any, libvirt: ModuleType, machine: Machine, pid_files: Path | None
) -> str:
    """Return why the domain is shut off, or ""; raise OSError if libvirtd has lost its process."""
    try:
        state, reason = connection.lookupByUUIDString(machine.uuid).state()
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_DOMAIN:
            raise
        state, reason = libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_SHUTOFF_UNKNOWN
    if state != libvirt.VIR_DOMAIN_SHUTOFF:
        return ""
    if pid_files is not None and _has_process(pid_files / f"{machine.name}.pid", machine.uuid):
        raise OSError(f"the QEMU process of {machine.name} is alive")
    return _name_reason(libvirt, reason, machine.name, machine.uuid, pid_files)


def to_ending(reason: str) -> Ending:
    """Return what a reason for being shut off says about the domain's last run."""
    return _ENDINGS.get(reason, Ending.UNKNOWN)


def _name_reason(
    libvirt: ModuleType, reason: int, name: str, uuid: str, pid_files: Path | None
) -> str:
    for known in _ENDINGS:
        if reason == getattr(libvirt, f"VIR_DOMAIN_SHUTOFF_{known.upper()}"):
            return known
    is_local = pid_files is not None
    return read_logged_reason(LOG_DIRECTORY / f"{name}.log", uuid) if is_local else ""


def has_failed(libvirt: ModuleType, domain: Any) -> bool:
    """Return True if an inactive domain's latest start failed, even under an earlier libvirtd."""
    if (reason := domain.state()[1]) != libvirt.VIR_DOMAIN_SHUTOFF_UNKNOWN:
        return bool(reason == libvirt.VIR_DOMAIN_SHUTOFF_FAILED)
    return _read_tail(LOG_DIRECTORY / f"{domain.name()}.log").endswith(b"reason=failed\n")


def _read_tail(path: Path) -> bytes:
    with suppress_unless_exhausted(), path.open("rb") as log:
        log.seek(max(0, log.seek(0, os.SEEK_END) - LOG_TAIL_BYTES))
        return log.read(LOG_TAIL_BYTES)
    return b""


def read_logged_reason(path: Path, uuid: str) -> str:
    """Return why a domain has no process according to libvirt's log of it, or "".

    libvirtd forgets the reason when it restarts, and a transient domain takes its reason with it.
    """
    tail = _read_last_run(path)
    if b"-uuid " in tail and uuid.encode() not in tail:  # another domain had the name
        return ""
    events = (event.decode().rpartition("=")[2] for event in _LOG_EVENT.findall(tail))
    # With these two, a restarted libvirtd only says that it found the process gone or killed it.
    last = ["", *(event for event in events if event not in ("unknown", "daemon"))][-1]
    return "crashed" if last == "starting up" else last if last in _ENDINGS else ""


def find_logged_migrations(count_max: int) -> list[str]:
    """Return the UUIDs of the domains whose latest logs end in a migration, oldest first.

    Nothing else is left of a transient or undefined domain that migrated while nobody listened.
    """
    paths: list[Path] = []
    with suppress_unless_exhausted():
        paths = sorted(LOG_DIRECTORY.glob("*.log"), key=os.path.getmtime)[-count_max:]
    return [
        uuid
        for path in paths
        for uuid in map(os.fsdecode, re.findall(rb"-uuid ([-0-9a-f]{36})", _read_last_run(path)))
        if read_logged_reason(path, uuid) == "migrated"
    ]


def _read_last_run(path: Path) -> bytes:
    tail = _read_tail(path)
    return tail[tail.rfind(b"\n", 0, max(0, tail.rfind(b": starting up"))) + 1 :]


def create(connection: Any, libvirt: ModuleType, machine: Machine, saved_xml: str | None) -> None:
    """Start the domain, from `saved_xml` if possible."""
    if saved_xml is not None:
        with suppress(libvirt.libvirtError):  # fall back to the persistent definition
            connection.createXML(saved_xml)
            return
    connection.lookupByUUIDString(machine.uuid).create()
