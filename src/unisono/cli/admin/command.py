"""The verbs of `unisono admin`."""

import json
from argparse import Namespace
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar

from unisono._base.errors import StorageError, UnisonoError, UsageError
from unisono._base.limits import MIB
from unisono._os.command import EXIT_FAILED, printable, report_error
from unisono._os.linux.control_client import NotRunning
from unisono.cli.admin.arguments import EXIT_UNAVAILABLE, parser
from unisono.cli.admin.requests import download, reach_member, request
from unisono.cli.admin.terminal import confirm, progress_bar
from unisono.cli.admin.text import format_members, format_objects, format_status, format_value
from unisono.replication.admin import NO_OBJECTS
from unisono.replication.status import StoreStatus
from unisono.replication.storage.backup_file import save_backup
from unisono.replication.storage.records import storage_errors
from unisono.store.server.admin import offline
from unisono.store.server.admin.json_values import to_json
from unisono.store.server.admin.overview import MemoryQuota
from unisono.store.state.catalog import ObjectInfo, ObjectPage

__all__ = ["parser", "run"]

T = TypeVar("T")


class _Outcome(NamedTuple):
    json: Any
    lines: Sequence[str]
    exit_status: int = 0


def run(arguments: Sequence[str]) -> int:
    """Run a store command and return the exit status."""
    options = parser().parse_args(arguments)
    try:
        if options.offline and options.path is None and options.verb != "backup":
            raise UsageError("--offline needs the PATH of a data directory or a backup")
        with reach_member(options) if "url" in options else nullcontext():
            outcome = _VERBS[options.verb](options)
    except UnisonoError as error:
        return report_error("admin", printable(str(error)), as_json=options.json)
    if options.json:
        print(json.dumps(outcome.json, indent=2))
    else:
        print("\n".join(map(printable, outcome.lines)))
    return outcome.exit_status


def _ask(
    options: Namespace, method: str, arguments: tuple[object, ...], result: type[T]
) -> T | None:
    """Return the running member's response, or None if the files are to be read instead."""
    try:
        return None if options.offline else request(options, method, arguments, result)
    except NotRunning:
        return None


# -- inspection ------------------------------------------------------------------------------------


def _get_status(options: Namespace) -> tuple[StoreStatus, bool]:
    """Return the status, and whether it comes from a running member."""
    if status := _ask(options, "status", (), StoreStatus):
        return status, True
    with progress_bar("Reading") as progress:
        return offline.read_status(options.path, progress=progress), False


def _status(options: Namespace) -> _Outcome:
    status, is_live = _get_status(options)
    is_complete = len(status.voters) >= status.size and not status.missing_voters
    exit_status = EXIT_UNAVAILABLE if is_live and not (status.is_available and is_complete) else 0
    lines = format_status(status, is_live=is_live)
    return _Outcome({"is_live": is_live, **asdict(status)}, lines, exit_status)


def _members(options: Namespace) -> _Outcome:
    status, _ = _get_status(options)
    return _Outcome([*map(asdict, status.members)], format_members(status))


def _read_pages(options: Namespace) -> Sequence[ObjectInfo] | None:
    if (first := _ask(options, "objects", (b"",), ObjectPage)) is None:
        return None
    objects, start = first
    while start is not None:
        rows, start = request(options, "objects", (start,), ObjectPage)
        objects += rows
    return objects


def _objects(options: Namespace) -> _Outcome:
    objects = _read_pages(options)
    if objects is None:
        with progress_bar("Reading") as progress:
            report = offline.inspect_store(options.path, progress=progress)
        if report.problems:
            raise StorageError(f"{options.path}: {report.problems[0]}")
        if report.service != "store":
            raise UsageError(NO_OBJECTS[report.service])
        objects = report.objects
    return _Outcome([each._asdict() for each in objects], format_objects(objects))


def _show(options: Namespace) -> _Outcome:
    if ticket := _ask(options, "show", (options.object,), bytes):
        text = b"".join(download(options, ticket)).decode()
    else:
        with progress_bar("Reading") as progress:
            text = to_json(offline.read_object(options.path, options.object, progress=progress))
    value = json.loads(text)
    return _Outcome(value, [] if options.json else format_value(value))


def _delete_object(options: Namespace) -> _Outcome:
    name = options.object
    confirm(f"This deletes the object {name!r} and all its data.", is_confirmed=options.yes)
    if options.path is None:  # a write takes effect once, even if it has to be sent again
        existed = options.client.delete(name)
    else:
        existed = request(options, "delete_object", (name,), bool)
    if not existed:
        raise UsageError(f"there is no object named {name!r}")
    return _Outcome({"deleted": name}, [f"Deleted {name!r}."])


def _quota(options: Namespace) -> _Outcome:
    method, arguments = ("set_quota", (options.set * MIB,)) if options.set else ("quota", ())
    quota = request(options, method, arguments, MemoryQuota)
    line = f"The objects use {quota.used_bytes / MIB:,.1f} of {quota.bytes_max / MIB:,.1f} MiB."
    if (budget := request(options, "status", (), StoreStatus).budget_bytes) < quota.bytes_max:
        line += f" The members' volumes or memory limit them to {budget / MIB:,.1f} MiB."
    return _Outcome({**quota._asdict(), "budget_bytes": budget}, [line])


def _verify(options: Namespace) -> _Outcome:
    with progress_bar("Verifying") as progress:
        report = offline.inspect_store(options.path, progress=progress)
    summary = {
        "is_intact": not report.problems,
        "problems": report.problems,
        "objects": len(report.objects) if report.service == "store" else None,
        "last_index": report.status.last_index,
    }
    if report.problems:
        lines = [f"{options.path}: {each}" for each in report.problems]
        lines.append("Restart the member to repair it from its peers, or else restore a backup.")
        return _Outcome(summary, lines, EXIT_FAILED)
    others = {"ais": "AIS state", "application": "an application's state"}
    contents = others.get(report.service, f"objects: {len(report.objects)}")
    details = f"{contents}, last index: {report.status.last_index}"
    return _Outcome(summary, [f"{options.path} is intact ({details})"])


# -- backups and recovery --------------------------------------------------------------------------


def _backup(options: Namespace) -> _Outcome:
    is_live = not options.offline
    if options.path and _ask(options, "flush", (), int) is None:
        is_live = False
    with progress_bar("Backing up") as progress:
        if not options.path:
            parts = download(options, request(options, "begin_backup", (options.offline,), bytes))
            with storage_errors("write", options.file):
                save_backup(options.file, parts, progress or (lambda *_: None))
        else:  # reading its files spares the member the work
            offline.backup_store(options.path, options.file, progress=progress)
    size = options.file.stat().st_size
    lines = [f"Wrote {options.file} ({size:,} bytes)."]
    if not is_live:
        lines.append("It was made offline, so it lacks any writes that this member has missed.")
    return _Outcome({"file": str(options.file), "bytes": size, "is_live": is_live}, lines)


def _restore(options: Namespace) -> _Outcome:
    if options.file.is_dir():
        raise UsageError(f"{options.file} is a directory, not a backup: the backup comes first")
    if options.data_dir.is_dir() and any(options.data_dir.glob("*.db")):
        raise UsageError(f"{options.data_dir} is not empty: restore into a new directory")
    with progress_bar("Reading") as progress:
        status = offline.read_status(options.file, progress=progress)
    confirm(
        f"This starts a new cluster from {options.file}. All writes after {_position(status)} are "
        "lost. Unless this is a drill, all members of the old cluster must have been stopped.",
        is_confirmed=options.yes,
    )
    with progress_bar("Restoring") as progress:
        offline.restore_backup(
            options.file, options.data_dir, owner=options.owner, progress=progress
        )
    outcome, hints = _describe_new_cluster(options.data_dir, status), []
    if (voters := len(status.voters)) > 1:
        hints.append(
            f"With fewer than {voters} voters it counts as a drill, which running clients do not "
            "follow, unless you also run `force-new-cluster` on it."
        )
    if not (options.owner or options.data_dir.stat().st_uid):
        hints.append("It belongs to root. For another user, pass --owner, or run `chown -R` on it.")
    return outcome._replace(lines=[*outcome.lines, *hints])


def _end_lock_delay(options: Namespace) -> _Outcome:
    confirm(
        "A lock may get two holders, unless all processes that held locks before have stopped.",
        is_confirmed=options.yes,
    )
    was_delayed = request(options, "end_lock_delay", (), bool)
    line = "The lock delay has ended." if was_delayed else "There is no lock delay."
    return _Outcome({"was_delayed": was_delayed}, [line])


def _force_new_cluster(options: Namespace) -> _Outcome:
    data_dir = options.path = options.data_dir
    if _ask(options, "status", (), StoreStatus):
        raise UsageError(f"the member in {data_dir} is running: stop all members first")
    with progress_bar("Reading") as progress:
        status = offline.read_status(data_dir, progress=progress)
    salvage = ", and so is everything after the first damaged entry" if options.salvage else ""
    confirm(
        f"This starts a new cluster from {data_dir}, whose log ends at {_position(status)}. Any "
        f"writes that only other members have are lost{salvage}. Those members must have been "
        "stopped, and must not start again with their old data.",
        is_confirmed=options.yes,
    )
    with progress_bar("Rewriting") as progress:
        offline.force_new_cluster(data_dir, salvage=options.salvage, progress=progress)
    return _describe_new_cluster(data_dir, status)


def _position(status: StoreStatus) -> str:
    return f"index {status.last_index} (view {status.view})"


def _describe_new_cluster(data_dir: Path, source: StoreStatus) -> _Outcome:
    lines = [
        f"{data_dir} is the origin of a new cluster.",
        "Start its member, and all other members with empty data directories.",
    ]
    return _Outcome({"data_dir": str(data_dir), "predecessor": source.cluster}, lines)


# -- changing the voters ---------------------------------------------------------------------------


def _change_voters(options: Namespace, *names: str) -> _Outcome:
    status = request(options, options.verb.replace("-", "_"), names, StoreStatus)
    return _Outcome([*map(asdict, status.members)], format_members(status))


def _move_primary(options: Namespace) -> _Outcome:
    status = request(options, "move_primary", (options.name,), StoreStatus)
    return _Outcome({"primary": status.primary}, [f"The primary is {status.primary}."])


# -- upgrades --------------------------------------------------------------------------------------


def _raise_level(options: Namespace) -> _Outcome:
    before = request(options, "status", (), StoreStatus)
    if any(each.levels and each.levels[1] > before.level for each in before.members):
        confirm(
            f"The cluster cannot return to format level {before.level}. Members and clients of "
            "releases that lack the new level will be refused.",
            is_confirmed=options.yes,
        )
    status = request(options, "raise_level", (), StoreStatus)
    line = f"The cluster uses format level {status.level}, the highest that this member supports."
    return _Outcome({"previous_level": before.level, "level": status.level}, [line])


_VERBS: Final[dict[str, Callable[[Namespace], _Outcome]]] = {
    "status": _status,
    "members": _members,
    "objects": _objects,
    "show": _show,
    "delete-object": _delete_object,
    "quota": _quota,
    "verify": _verify,
    "backup": _backup,
    "restore": _restore,
    "end-lock-delay": _end_lock_delay,
    "add-member": lambda options: _change_voters(options, options.name),
    "remove-member": lambda options: _change_voters(options, options.name),
    "replace-member": lambda options: _change_voters(options, options.old, options.new),
    "move-primary": _move_primary,
    "raise-level": _raise_level,
    "force-new-cluster": _force_new_cluster,
}
