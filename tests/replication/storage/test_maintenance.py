"""Tests of inspection, backups, restores and forced clusters on the level of files."""

import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

from tests.replication.storage.model import (
    CONFIGURATION,
    MEMBER,
    NAME,
    Model,
    create,
    create_crashed,
    fill,
    flip,
    load,
    opened,
    read_files,
    replace_in,
)
from unisono._base.errors import StorageError, UsageError
from unisono.replication.protocol.log import decode_view_record
from unisono.replication.protocol.storage import Contents, Transaction
from unisono.replication.storage import maintenance
from unisono.replication.storage.maintenance import (
    backup,
    find_problem,
    force_new_cluster,
    read_log,
    restore,
)


def assert_is_forced(contents: Contents, model: Model, entries: int | None = None) -> None:
    *kept, last = contents.entries
    assert (contents.snapshot, contents.chunks) == (model.snapshot, model.chunks)
    assert kept == model.entries[:entries]
    record, metadata = decode_view_record(last.data), contents.metadata
    configuration = record.configuration
    assert record.is_forced
    assert (configuration.cluster, configuration.voters) == (b"", ())
    assert configuration.predecessor == CONFIGURATION.cluster
    assert configuration.token_base == CONFIGURATION.token_base
    assert metadata is not None
    assert (metadata.cluster, metadata.commit) == (b"", last.index)
    assert metadata.member != MEMBER
    assert not (contents.damage or contents.is_rolled_back or contents.is_copy)


@pytest.mark.parametrize(
    ("prepare", "missing"), [(create, "-"), (create_crashed, "-"), (create_crashed, "main.db-shm")]
)
def test_reading_modifies_nothing(
    tmp_path: Path, prepare: Callable[[Path], Model], missing: str
) -> None:
    model = prepare(tmp_path)
    (tmp_path / missing).unlink(missing_ok=True)
    before = read_files(tmp_path), tmp_path.stat().st_mtime_ns
    progress: list[tuple[int, int]] = []
    assert read_log(tmp_path, lambda *args: progress.append(args)) == (NAME, model.contents)
    assert (read_files(tmp_path), tmp_path.stat().st_mtime_ns) == before
    assert progress == sorted(progress)
    assert progress[-1][0] == progress[-1][1] > 0


def test_reading_something_else_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(StorageError, match="not a data directory"):
        read_log(tmp_path)
    with pytest.raises(StorageError, match="No such file"):
        read_log(tmp_path / "missing")
    create(tmp_path)
    with pytest.raises(StorageError, match="is a database, not a backup"):
        restore(tmp_path / "main.db", tmp_path / "new")
    assert not (tmp_path / "new").exists()


def test_restores_have_equal_logs_and_distinct_members(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(maintenance, "CHANGES_PER_TRANSACTION", 2)
    model = create_crashed(tmp_path / "source")
    backup(tmp_path / "source", tmp_path / "backup")
    assert (tmp_path / "backup").stat().st_mode & 0o777 == 0o600
    assert find_problem(read_log(tmp_path / "backup")) == ""
    for name in "ab":
        restore(tmp_path / "backup", tmp_path / name)
    first, second = load(tmp_path / "a"), load(tmp_path / "b")
    assert_is_forced(first, model)
    assert first.entries == second.entries
    assert first.metadata != second.metadata


def test_damaged_backup_is_refused(tmp_path: Path) -> None:
    create(tmp_path / "source")
    file = tmp_path / "backup"
    backup(tmp_path / "source", file)
    data = file.read_bytes()
    offsets = [*range(30), *range(30, len(data), 499), *range(len(data) - 14, len(data))]
    variants = [data + b"\0", *(data[:n] for n in offsets), *(flip(data, n) for n in offsets)]
    for number, variant in enumerate(variants):
        (tmp_path / str(number)).write_bytes(variant)
        with pytest.raises(StorageError, match=r"not a backup|damaged|version mismatch"):
            restore(tmp_path / str(number), tmp_path / "new")
    assert not (tmp_path / "new").exists()


def test_nothing_is_overwritten(tmp_path: Path) -> None:
    source, file = tmp_path / "source", tmp_path / "backup"
    model = create(source)
    backup(source, file)
    with pytest.raises(StorageError, match="outside the data directory"):
        backup(source, source / "main.db")
    (other := tmp_path / "notes").write_text("not a backup")
    with pytest.raises(StorageError, match="exists and is not a backup"):
        backup(source, other)
    with pytest.raises(StorageError, match="not empty"):
        restore(file, source)
    assert load(source) == model.contents


def test_interrupted_backup_keeps_the_previous_one(tmp_path: Path) -> None:
    def interrupt(_done: int, total: int) -> None:
        if not total:
            raise KeyboardInterrupt

    create(tmp_path / "source")
    backup(tmp_path / "source", tmp_path / "backup")
    before = read_files(tmp_path)
    with pytest.raises(KeyboardInterrupt):
        backup(tmp_path / "source", tmp_path / "backup", interrupt)
    assert read_files(tmp_path) == before


def test_interrupted_restore_cannot_be_opened(tmp_path: Path) -> None:
    def interrupt(_done: int, _total: int) -> None:
        if (tmp_path / "new").exists():
            raise KeyboardInterrupt

    create(tmp_path / "source")
    backup(tmp_path / "source", tmp_path / "backup")
    with pytest.raises(KeyboardInterrupt):
        restore(tmp_path / "backup", tmp_path / "new", interrupt)
    with pytest.raises(StorageError, match="has not finished"):
        load(tmp_path / "new")
    assert not (tmp_path / "new" / "main.db").exists()
    restore(tmp_path / "backup", tmp_path / "new")
    load(tmp_path / "new")


@pytest.mark.parametrize("is_new", [True, False], ids=["new", "empty volume"])
def test_restore_never_leaves_a_directory_in_which_a_member_would_start_empty(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_new: bool
) -> None:
    """This looks at what a kill would leave, while reading and before each change."""
    create(tmp_path / "source")
    backup(tmp_path / "source", tmp_path / "backup")
    data, states = tmp_path / "new", []
    if not is_new:
        data.mkdir(0o700)

    def look(*_arguments: object) -> None:
        names = {each.name for each in data.iterdir()} if data.exists() else None
        states.append(names is None or not names.isdisjoint({"restore-incomplete", "main.db"}))

    def after_looking(call: Callable[..., None], *arguments: object, **options: object) -> None:
        look()
        call(*arguments, **options)

    for name in ("mkdir", "rename", "rmdir", "fsync") if is_new else ():
        monkeypatch.setattr(os, name, partial(after_looking, getattr(os, name)))
    restore(tmp_path / "backup", data, look)
    assert states and all(states)
    assert {each.name for each in tmp_path.iterdir()} == {"source", "backup", "new"}


def test_truncated_backup_leaves_a_volume_marked(tmp_path: Path) -> None:
    """A pipe may have broken. A mistake in the arguments leaves the volume as it was."""

    def refuse(_log: object) -> list[str]:
        raise UsageError("a missing option")

    create(tmp_path / "source")
    backup(tmp_path / "source", file := tmp_path / "backup")
    (volume := tmp_path / "volume").mkdir(0o700)
    with pytest.raises(UsageError):
        restore(file, volume, list_old_keys=refuse)
    assert not any(volume.iterdir())
    file.write_bytes(file.read_bytes()[:-20])
    with pytest.raises(StorageError, match="damaged"):
        restore(file, volume)
    with pytest.raises(StorageError, match="has not finished"):
        load(volume)


def test_member_without_data_is_neither_backed_up_nor_forced(tmp_path: Path) -> None:
    with opened(tmp_path) as store:
        store.write(Model().take())
    with pytest.raises(StorageError, match="nothing to back up"):
        backup(tmp_path, tmp_path.with_suffix(".backup"))
    with pytest.raises(StorageError, match="no usable data"):
        force_new_cluster(tmp_path, salvage=True)


def test_force_needs_a_stopped_member_and_keeps_its_log(tmp_path: Path) -> None:
    model = create(tmp_path)
    with opened(tmp_path), pytest.raises(StorageError, match="in use"):
        force_new_cluster(tmp_path)
    force_new_cluster(tmp_path)
    assert_is_forced(load(tmp_path), model)


def test_recovery_keeps_the_release_that_wrote_the_operations(tmp_path: Path) -> None:
    """If the AIS daemon cannot execute them, its error names that release."""
    source, restored = tmp_path / "source", tmp_path / "restored"
    with opened(source) as store:
        metadata = fill(store).take().metadata
        store.write(Transaction(replace(metadata, release="9.0"), []))
    backup(source, tmp_path / "backup")
    restore(tmp_path / "backup", restored)
    force_new_cluster(source)
    for directory in (source, restored):
        stored = load(directory).metadata
        assert stored is not None
        assert stored.release == "9.0"


@pytest.mark.parametrize("was_started", [False, True])
def test_damaged_log_is_salvaged_only_on_request(tmp_path: Path, was_started: bool) -> None:
    model = create(tmp_path)
    replace_in(tmp_path / "main.db", b"balance=2000", b"balance=9000")
    if was_started:
        load(tmp_path)
    before = read_files(tmp_path)
    assert (
        find_problem(read_log(tmp_path))
        == "log 'log' is damaged (main.db: entry 8 fails its checksum)"
    )
    with pytest.raises(StorageError, match="is damaged"):
        backup(tmp_path, tmp_path.with_suffix(".backup"))
    with pytest.raises(StorageError, match="salvage"):
        force_new_cluster(tmp_path)
    assert read_files(tmp_path) == before
    force_new_cluster(tmp_path, salvage=True)
    assert_is_forced(load(tmp_path), model, entries=5)


def test_log_without_its_witness_is_salvaged_whole(tmp_path: Path) -> None:
    model = create(tmp_path)
    (tmp_path / "main.witness").unlink()
    with pytest.raises(StorageError, match="may have lost recent writes"):
        force_new_cluster(tmp_path)
    force_new_cluster(tmp_path, salvage=True)
    assert_is_forced(load(tmp_path), model)


def test_damaged_snapshot_cannot_be_salvaged(tmp_path: Path) -> None:
    create(tmp_path)
    replace_in(tmp_path / "main.db", b"other chunk", b"wrong chunk")
    with pytest.raises(StorageError, match="no usable data"):
        force_new_cluster(tmp_path, salvage=True)


@pytest.mark.root
@pytest.mark.parametrize("command", ["force", "salvage", "restore", "force in root's directory"])
def test_root_leaves_files_to_the_service_user(tmp_path: Path, command: str) -> None:
    create(data := tmp_path / "data")
    backup(data, tmp_path / "backup")
    for path in data.glob("*" if command == "restore" else "main.journal"):
        path.unlink()
    if command == "salvage":
        (data / "main.witness").unlink()
    for path in [*data.iterdir(), *([] if "root's" in command else [data])]:
        os.chown(path, 1234, 1234)
    if "root's" in command:  # a volume that is open to the member's group
        os.chown(data, 0, 1234)
        data.chmod(0o770)
    if command == "restore":
        restore(tmp_path / "backup", data)
    else:
        force_new_cluster(data, salvage=command == "salvage")
    assert {(each.stat().st_uid, each.stat().st_gid) for each in data.rglob("*")} == {(1234, 1234)}


@pytest.mark.root
@pytest.mark.parametrize("owner", ["1234", None], ids=["named", "parent"])
def test_root_restores_into_a_new_directory_for_a_user(tmp_path: Path, owner: str | None) -> None:
    create(tmp_path / "old")
    backup(tmp_path / "old", file := tmp_path / "backup")
    (data := tmp_path / "home/data").parent.mkdir(0o755)
    os.chown(data.parent, 0 if owner else 1234, 0)
    with pytest.raises(UsageError, match="no user named"):
        restore(file, data, owner="no such user")
    restore(file, data, owner=owner)
    assert {each.stat().st_uid for each in (data, *data.iterdir())} == {1234}
    with pytest.raises(StorageError, match="not empty"):
        restore(file, tmp_path / "old", owner="1234")
    assert (tmp_path / "old").stat().st_uid == 0


@pytest.mark.root
@pytest.mark.parametrize("name", ["main.witness", "main.db", "main.journal"])
@pytest.mark.parametrize("link", [os.symlink, os.link])
def test_root_does_not_write_through_a_link_that_appears_meanwhile(
    tmp_path: Path, name: str, link: Callable[[Path, Path], None]
) -> None:
    create(data := tmp_path / "data")
    for path in [data, *data.iterdir()]:
        os.chown(path, 1234, 5678)
    (victim := tmp_path / "victim").write_bytes(before := (data / name).read_bytes())
    victim.chmod(0o600)
    link(victim, spare := data / "spare")

    def swap(done: int, total: int) -> None:
        if done == total and spare.exists():
            spare.replace(data / name)

    with suppress(StorageError):
        force_new_cluster(data, swap, salvage=True)
    assert not spare.exists()
    assert (victim.stat().st_uid, victim.read_bytes()) == (0, before)
    victim.write_text("the thread is root again")


@pytest.mark.root
def test_root_does_not_restore_through_a_users_link(tmp_path: Path) -> None:
    create(tmp_path / "old")
    backup(tmp_path / "old", file := tmp_path / "backup")
    (victim := tmp_path / "victim").mkdir()
    (home := tmp_path / "home").mkdir()
    (home / "link").symlink_to(victim)
    os.chown(home, 1234, 5678)
    with pytest.raises(StorageError, match="owned by uid 1234"):
        restore(file, home / "link/data", owner="1234")
    assert not any(victim.iterdir())
