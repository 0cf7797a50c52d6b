"""Operations on the files of a data directory or a backup. They need no node and no majority."""

import os
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from itertools import groupby, takewhile
from operator import methodcaller
from pathlib import Path
from typing import Any, Literal, Protocol, TypeAlias, cast, runtime_checkable

from unisono._base.conditions import Code, Condition
from unisono._base.errors import StorageError, UsageError, WireError
from unisono._base.limits import REPLICA_GROUP_PREFIX
from unisono._os.callbacks import guard_observer
from unisono.replication.admin import AIS_LOG_NAME, NO_OBJECTS
from unisono.replication.levels import LEVELS
from unisono.replication.protocol.executor import Executor, StateMachine
from unisono.replication.protocol.planning import check_level
from unisono.replication.status import StoreMember, StoreStatus, report
from unisono.replication.storage import maintenance
from unisono.replication.storage.backup_file import NamedLog
from unisono.store.server.admin.paging import paging
from unisono.store.state.catalog import Catalog, ObjectInfo
from unisono.store.state.dictionary import DictState
from unisono.store.state.downtime import Moment
from unisono.store.state.object_table import CatalogObject
from unisono.store.state.operations import KeepTimers, encode_operation
from unisono.store.state.tables import UNSET
from unisono.store.state.timers import Timer, Timers
from unisono.store.wire.calls import DumpPage, Wire, from_wire
from unisono.store.wire.export_files import ExportFile, File, NothingToExport

StrPath: TypeAlias = str | os.PathLike[str]
Progress: TypeAlias = Callable[[int, int], None]
Service: TypeAlias = Literal["store", "ais", "application"]


@dataclass(frozen=True, slots=True)
class StoreReport:
    """What a data directory or a backup contains.

    Example:
        >>> carts = await cluster.open("carts", unisono.Dict)
        >>> revision = await carts.set("42", ["apple"])
        >>> await cluster.admin.backup("shop.backup")
        >>> report = unisono.admin.inspect_store("shop.backup")
        >>> report.problems, report.status.voters, [each.name for each in report.objects]
        ((), ('node1',), ['carts'])
    """

    status: StoreStatus
    """The cluster as the files describe it. The state of each member is "unknown"."""
    objects: tuple[ObjectInfo, ...]
    """The objects, sorted by name. There are none if the log is damaged."""
    problems: tuple[str, ...]
    """The damage that was found, if any."""
    service: Service = "store"
    """Whether the data belongs to the store, to `unisono-aisd`, or to an application that uses
    `replicate`. Only the store's objects are listed."""


def inspect_store(path: StrPath, *, progress: Progress | None = None) -> StoreReport:
    """Verify a data directory or a backup, and describe it. No file is modified.

    This checks every checksum and replays the log in memory. The member may be running.

    Args:
        path: The data directory or backup file.
        progress: Called with the work done and the total, which is 0 while it is unknown. The
            count starts again for each phase of the work. Its exceptions are only logged.

    Returns:
        A report, which lists any damage to a data directory under `problems`.

    Raises:
        StorageError: If `path` is unreadable, is neither a data directory nor a backup, or is a
            backup that is incomplete or damaged.
    """
    progress = guard_observer("progress", progress, 2)
    return inspect_log(maintenance.read_log(Path(path), progress), progress)


def inspect_log(log: NamedLog, progress: Progress | None) -> StoreReport:
    """Do the work of `inspect_store` on a log that has been read."""
    problems = [*filter(None, [maintenance.find_problem(log)])]
    objects: list[ObjectInfo] = []
    service = _identify(log)
    if service == "store" and not log.contents.damage:
        try:
            objects = _replay(log, progress).describe()
        except StorageError as error:
            problems.append(str(error))
    return StoreReport(describe_log(log), tuple(objects), tuple(problems), service)


def read_object(path: StrPath, name: str, *, progress: Progress | None = None) -> Any:
    """Return the contents of an object in a data directory or a backup. No file is modified.

    This is a stale read: it includes only the writes that the files mark as committed.

    Args:
        path: The data directory or backup file.
        name: The name of the object.
        progress: As in `inspect_store`.

    Returns:
        A dict for a `Dict`, a list for a `Set`, and an int for a `Counter`. For a `Queue`, a list
        of dicts with the keys `id`, `state`, `attempt`, `error` and `value`.

    Raises:
        StorageError: If the files are unreadable or damaged.
        UsageError: If there is no such object.
    """
    with _open_catalog(path, _guard_outside_paging(progress)) as catalog:
        return catalog.export(name)


def export_objects(
    path: StrPath, file: File, name: str, *, prefix: bool = False, progress: Progress | None = None
) -> int:
    """Write objects of a backup or a data directory as JSON Lines, like `Admin.export_objects`.

    The data passes through a temporary file, so its amount hardly affects the memory that is used.

    Args:
        path: The backup file or data directory.
        file: The path of the export, or a binary file.
        name: The name of the object.
        prefix: Whether to export all objects whose names start with `name`.
        progress: As in `inspect_store`.

    Returns:
        The number of records.

    Raises:
        StorageError: If the files at `path` are unreadable or damaged, or temporary space runs out.
        UsageError: If there is no such object, or `file` exists and is not an export.
        OSError: If `file` cannot be written.
    """
    progress, wanted = _guard_outside_paging(progress), name.encode()
    selects = methodcaller("startswith", wanted) if prefix else wanted.__eq__
    with closing(ExportFile(file)) as target, _open_catalog(path, progress) as catalog:
        objects, summary = catalog.objects, None
        for each in takewhile(selects, objects.names.starting_at(wanted)):
            summary = catalog.summarize(each)
            clock_ms, as_of = _find_time(catalog, objects[each])
            for page in _dump(objects[each], clock_ms):
                for chunks in target.list_chunks(summary.name, summary.type_name, page):
                    source = catalog.read_builtin(DictState.kind, chunks.name.encode())
                    assert isinstance(source, DictState)
                    target.write_chunks(chunks, [*map(source.get, chunks.keys)])
                for part, is_dated in _split_by_timers(catalog, objects[each], page):
                    target.write(summary.name, summary.type_name, part, as_of if is_dated else None)
                progress(target.count, 0)
        if summary is None:
            raise NothingToExport(name, is_prefix=prefix)
        target.finish()
    return target.count


@runtime_checkable
class _Dumpable(Protocol):
    def dump(self, clock_ms: float, start: object, /) -> Wire[DumpPage]:
        """Return the first page, or the one that the previous page has named."""


def _find_time(catalog: Catalog, target: CatalogObject) -> tuple[int, float | None]:
    """Return the last known time on an object's clock, and that instant since the epoch."""
    if (timers := target.state.timers) is None:
        return 0, None
    moment = Moment(timers.clock_ms, timers.ticked_at_ns // 10**6)
    if target.schedule:
        moment = catalog.downtime.find_last_moment()
        moment = moment._replace(clock_ms=moment.clock_ms + target.schedule.offset_ms)
    return moment.clock_ms, moment.wall_ms / 1000 or None


def _split_by_timers(
    catalog: Catalog, target: CatalogObject, page: DumpPage
) -> Iterator[tuple[DumpPage, bool]]:
    """Yield runs of rows, and whether their timers are known to be as old as `_find_time` says.

    Below level 7, one that was set after the last tick can be much younger, and would end early.
    """
    timers: Timers[Any] | None = target.state.timers
    if timers is None or timers.first_unstarted == UNSET or catalog.downtime.is_active:
        yield page, True
        return
    for is_started, run in groupby(page.rows, lambda row: _is_started(timers.find(row[0]))):
        yield page._replace(rows=[*run], limits={}), is_started
    yield page._replace(rows=[]), True


def _is_started(timer: Timer | None) -> bool:
    return timer is None or timer.due_ms != UNSET


def _dump(target: CatalogObject, clock_ms: int) -> Iterator[DumpPage]:
    """Yield the pages of an object, with its timers as they are at a time on its clock."""
    state = target.state
    assert isinstance(state, _Dumpable)
    page = from_wire(DumpPage, state.dump(clock_ms, None))
    yield page
    while page.following is not None:
        page = from_wire(DumpPage, state.dump(clock_ms, page.following))
        yield page


def _guard_outside_paging(progress: Progress | None) -> Progress:
    """Keep a callback that calls an embedded member from passing the pager on to its state."""
    context, report = copy_context(), guard_observer("progress", progress, 2)
    return lambda done, total: context.run(report, done, total)


@contextmanager
def _open_catalog(path: StrPath, progress: Progress) -> Iterator[Catalog]:
    """Verify and replay a log, and provide its state, most of which is in a temporary file."""
    with paging() as pager:
        yield _replay(maintenance.read_log(Path(path), progress, pager.new_spool), progress)


def backup_store(data_dir: StrPath, path: StrPath, *, progress: Progress | None = None) -> None:
    """Back up a data directory as it is, whether or not its member is running.

    The backup lacks any writes that this member has missed. Prefer `Admin.backup` while the
    cluster has a majority.

    Args:
        data_dir: The data directory.
        path: The backup file. It appears only when it is complete, and replaces an earlier backup.
        progress: As in `inspect_store`.

    Raises:
        StorageError: If the data is damaged, or `path` cannot be written or is not a backup.
    """
    progress = guard_observer("progress", progress, 2)
    maintenance.backup(Path(data_dir), Path(path), progress)


def restore_backup(
    path: StrPath,
    data_dir: StrPath,
    *,
    owner: str | None = None,
    new_key: bool = False,
    forget_revocations: bool = False,
    keep_ttls: bool = False,
    progress: Progress | None = None,
) -> None:
    """Create a data directory from a backup, as the origin of a new cluster.

    Stop all members of the old cluster first. The other members of the new one must start with
    empty data directories, or with the same backup restored. Later writes are lost, and so are
    later revocations: a backup of the store needs either `new_key` or `forget_revocations`.

    Args:
        path: The backup file.
        data_dir: The directory to create. If it exists, it must be empty.
        owner: The name or ID of the user that the member runs as. By default, root leaves the files
            to the owner of `data_dir` or, if that is new, to the owner of its parent.
        new_key: Confirms that the members get a newly generated key, or none. The restored member
            refuses the keys from before the backup, but cannot recognise one from after it.
        forget_revocations: Whether to accept credentials that were revoked after the backup.
        keep_ttls: Whether TTLs and delays continue with the times that were left in the backup.
            By default, the time since then counts, and keys whose TTL has passed are gone.
        progress: As in `inspect_store`.

    Raises:
        StorageError: If the backup is damaged or has a format that this release does not support,
            or `data_dir` is not empty or not writable.
        UsageError: If `owner` is unknown, or the directory cannot be given to that user, or not
            exactly one of `new_key` and `forget_revocations` is set.
    """
    progress = guard_observer("progress", progress, 2)
    list_keys = partial(list_old_keys, new_key=new_key, forget_revocations=forget_revocations)
    maintenance.restore(
        Path(path),
        Path(data_dir),
        progress,
        owner=owner,
        list_old_keys=list_keys,
        amend=stop_timers if keep_ttls else lambda log: log,
    )


def stop_timers(log: NamedLog) -> NamedLog:
    """Return a backup whose timers continue with the times that they had left."""
    if _identify(log) != "store":
        return log
    catalog = Catalog()
    executor = _replay_into(catalog, log, None)
    if not catalog.downtime.is_active:  # no wall clock counts at its format level
        return log
    return maintenance.append_operation(log, executor, encode_operation(KeepTimers()))


def list_old_keys(log: NamedLog, *, new_key: bool, forget_revocations: bool) -> list[str]:
    """Return the keys that a member must refuse after it has been restored from `log`.

    Only the operator can tell a new key from one that was installed after the backup.
    """
    if _identify(log) != "store":
        return []
    keys = _replay(log, None).revocations.keys
    if new_key == forget_revocations:
        raise UsageError(
            "a backup lacks later revocations, so pass either --new-key, if the members get a "
            "newly generated key or none, or --forget-revocations, to keep the key and let those "
            "clients back in"
        )
    return keys if new_key else []


def force_new_cluster(
    data_dir: StrPath, *, salvage: bool = False, progress: Progress | None = None
) -> None:
    """Make a stopped member the origin of a new cluster, after the majority is lost for good.

    Writes and revocations that this member missed are lost, and its pending writes are kept.
    Stop all other members first, and start them again only with empty data directories.

    Args:
        data_dir: The member's data directory.
        salvage: Whether to continue from the intact part of damaged data, losing the rest.
        progress: As in `inspect_store`.

    Raises:
        StorageError: If the member is running, its data has a format that this release does not
            support, or its data is damaged and `salvage` is False.
    """
    progress = guard_observer("progress", progress, 2)
    maintenance.force_new_cluster(Path(data_dir), progress, salvage=salvage)


def _identify(log: NamedLog) -> Service:
    if log.name == AIS_LOG_NAME:
        return "ais"
    is_name_lost = log.contents.damage and log.contents.metadata is None
    return "store" if is_name_lost or log.name.startswith(REPLICA_GROUP_PREFIX) else "application"


def _replay(log: NamedLog, progress: Progress | None) -> Catalog:
    catalog = Catalog()
    _replay_into(catalog, log, progress)
    return catalog


def _replay_into(catalog: Catalog, log: NamedLog, progress: Progress | None) -> Executor:
    name, contents = log
    if (service := _identify(log)) != "store":
        raise UsageError(NO_OBJECTS[service])
    if metadata := contents.metadata:
        label = f"log {name.decode(errors='replace')!r}"
        check_level(metadata.level, LEVELS, label, metadata.release)
    try:
        # A replay never merges, and has no use for the effects that a catalog returns.
        return maintenance.replay(contents, cast("StateMachine", catalog), progress)
    except WireError as error:
        raise StorageError(
            f"cannot replay log {name.decode(errors='replace')!r}: {error}"
        ) from error


def describe_log(log: NamedLog) -> StoreStatus:
    """Return the status of a log that has been read, without replaying it."""
    metadata = log.contents.metadata
    _, configuration = maintenance.find_last_view(log.contents)
    reason = Condition(Code.OFFLINE)
    if problem := maintenance.find_problem(log):
        reason = Condition(Code.FILES_DAMAGED, problem=problem)
    return StoreStatus(
        cluster=metadata.cluster.hex() if metadata else "",
        member=metadata.member.hex() if metadata else "",
        view=metadata.normal_view if metadata else 0,
        commit_index=metadata.commit if metadata else 0,
        last_index=metadata.head.index if metadata else 0,
        size=configuration.size if configuration else 0,
        is_available=False,
        reason=str(reason),
        reasons=(report(reason),),
        members=tuple(
            StoreMember(each.id.hex(), each.name, "voter", "unknown", configuration.is_durable)
            for each in sorted(configuration.voters, key=lambda each: each.name)
        )
        if configuration
        else (),
        removed=configuration.removed if configuration else (),
        level=metadata.level if metadata else 0,
    )
