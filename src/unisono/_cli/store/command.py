"""The verbs of `unisono store`."""

import json
from argparse import Namespace
from collections.abc import Callable, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar

from unisono._base.errors import StorageError, UnisonoError, UsageError
from unisono._base.limits import MIB
from unisono._cli.store.arguments import EXIT_UNAVAILABLE, parser
from unisono._cli.store.terminal import confirm, progress_bar
from unisono._cli.store.text import format_members, format_objects, format_status, format_value
from unisono._runtime.cli_arguments import EXIT_FAILED, report_error
from unisono._runtime.printable import printable
from unisono.replicated._log.status import StoreStatus
from unisono.replicated._server.admin import offline
from unisono.replicated._server.admin.json_values import to_json
from unisono.replicated._server.admin.quota import MemoryQuota
from unisono.replicated._server.admin.socket_client import NotRunning, send_request
from unisono.replicated._server.admin.socket_protocol import (
    ChangeVoters,
    Flush,
    GetStatus,
    ListObjects,
    Quota,
    RaiseLevel,
    Request,
    ShowObject,
)
from unisono.replicated._state.catalog import ObjectInfo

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
        outcome = _VERBS[options.verb](options)
    except UnisonoError as error:
        return report_error("store", printable(str(error)), as_json=options.json)
    if options.json:
        print(json.dumps(outcome.json, indent=2))
    else:
        print("\n".join(map(printable, outcome.lines)))
    return outcome.exit_status


def _ask(options: Namespace, path: Path, request: Request, result_type: type[T]) -> T | None:
    """Return the running member's response, or None if the files are to be read instead."""
    try:
        return None if options.offline else send_request(path, request, result_type)
    except NotRunning:
        return None


# -- inspection ------------------------------------------------------------------------------------


def _get_status(options: Namespace) -> tuple[StoreStatus, bool]:
    """Return the status, and whether it comes from a running member."""
    if status := _ask(options, options.path, GetStatus(options.timeout), StoreStatus):
        return status, True
    with progress_bar("Reading") as progress:
        return offline.read_status(options.path, progress=progress), False


def _status(options: Namespace) -> _Outcome:
    status, is_live = _get_status(options)
    exit_status = EXIT_UNAVAILABLE if is_live and not status.is_available else 0
    lines = format_status(status, is_live=is_live)
    return _Outcome({"is_live": is_live, **asdict(status)}, lines, exit_status)


def _members(options: Namespace) -> _Outcome:
    status, _ = _get_status(options)
    return _Outcome([*map(asdict, status.members)], format_members(status))


def _objects(options: Namespace) -> _Outcome:
    objects = _ask(options, options.path, ListObjects(options.timeout), tuple[ObjectInfo, ...])
    if objects is None:
        with progress_bar("Reading") as progress:
            report = offline.inspect_store(options.path, progress=progress)
        if report.problems:
            raise StorageError(f"{options.path}: {report.problems[0]}")
        if report.is_ais:
            raise UsageError(offline.NO_OBJECTS)
        objects = report.objects
    return _Outcome([each._asdict() for each in objects], format_objects(objects))


def _show(options: Namespace) -> _Outcome:
    text = _ask(options, options.path, ShowObject(options.timeout, options.object), str)
    if text is None:
        with progress_bar("Reading") as progress:
            text = to_json(offline.read_object(options.path, options.object, progress=progress))
    value = json.loads(text)
    return _Outcome(value, [] if options.json else format_value(value))


def _quota(options: Namespace) -> _Outcome:
    request = Quota(options.timeout, options.set and options.set * MIB)
    quota = _ask(options, options.data_dir, request, MemoryQuota)
    if quota is None:
        raise UsageError(f"no member is running in {options.data_dir}: start it first")
    line = f"The objects use {quota.used_bytes / MIB:,.1f} of {quota.bytes_max / MIB:,.1f} MiB."
    return _Outcome(quota._asdict(), [line])


def _verify(options: Namespace) -> _Outcome:
    with progress_bar("Verifying") as progress:
        report = offline.inspect_store(options.path, progress=progress)
    summary = {
        "is_intact": not report.problems,
        "problems": report.problems,
        "objects": None if report.is_ais else len(report.objects),
        "last_index": report.status.last_index,
    }
    if report.problems:
        lines = [f"{options.path}: {each}" for each in report.problems]
        lines.append("Restart the member to repair it from its peers, or else restore a backup.")
        return _Outcome(summary, lines, EXIT_FAILED)
    contents = "AIS state" if report.is_ais else f"objects: {len(report.objects)}"
    details = f"{contents}, last index: {report.status.last_index}"
    return _Outcome(summary, [f"{options.path} is intact ({details})"])


# -- backups and recovery --------------------------------------------------------------------------


def _backup(options: Namespace) -> _Outcome:
    is_live = bool(_ask(options, options.data_dir, Flush(options.timeout), bool))
    with progress_bar("Backing up") as progress:
        offline.backup_store(options.data_dir, options.file, progress=progress)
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
        "lost. All members of the old cluster must have been stopped.",
        is_confirmed=options.yes,
    )
    with progress_bar("Restoring") as progress:
        offline.restore_backup(options.file, options.data_dir, progress=progress)
    return _describe_new_cluster(options.data_dir, status)


def _force_new_cluster(options: Namespace) -> _Outcome:
    data_dir = options.data_dir
    if _ask(options, data_dir, GetStatus(options.timeout), StoreStatus):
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


def _change_voters(options: Namespace, add: tuple[str, ...], remove: tuple[str, ...]) -> _Outcome:
    request = ChangeVoters(options.timeout, add, remove)
    status = _ask(options, options.data_dir, request, StoreStatus)
    if status is None:
        raise UsageError(
            f"no member is running in {options.data_dir}: only a running majority can change the "
            "voters"
        )
    return _Outcome([*map(asdict, status.members)], format_members(status))


# -- upgrades --------------------------------------------------------------------------------------


def _raise_level(options: Namespace) -> _Outcome:
    not_running = UsageError(f"no member is running in {options.data_dir}: start it first")
    before = _ask(options, options.data_dir, GetStatus(options.timeout), StoreStatus)
    if before is None:
        raise not_running
    if any(each.levels and each.levels[1] > before.level for each in before.members):
        confirm(
            f"The cluster cannot return to format level {before.level}. Members and clients of "
            "releases that lack the new level will be refused.",
            is_confirmed=options.yes,
        )
    status = _ask(options, options.data_dir, RaiseLevel(options.timeout), StoreStatus)
    if status is None:
        raise not_running
    line = f"The cluster uses format level {status.level}, the highest that this member supports."
    return _Outcome({"previous_level": before.level, "level": status.level}, [line])


_VERBS: Final[dict[str, Callable[[Namespace], _Outcome]]] = {
    "status": _status,
    "members": _members,
    "objects": _objects,
    "show": _show,
    "quota": _quota,
    "verify": _verify,
    "backup": _backup,
    "restore": _restore,
    "add-member": lambda options: _change_voters(options, (options.name,), ()),
    "remove-member": lambda options: _change_voters(options, (), (options.name,)),
    "replace-member": lambda options: _change_voters(options, (options.new,), (options.old,)),
    "raise-level": _raise_level,
    "force-new-cluster": _force_new_cluster,
}
