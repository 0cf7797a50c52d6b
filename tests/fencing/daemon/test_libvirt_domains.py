"""Tests of the libvirt driver's checks that need no libvirt. `tests/interop` has the rest."""

import errno
import os
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.descriptors import descriptors_left
from unisono.fencing.daemon.hypervisors import libvirt_hypervisor
from unisono.fencing.daemon.hypervisors.hypervisor import HypervisorError
from unisono.fencing.daemon.hypervisors.libvirt_hypervisor import (
    DomainSet,
    _has_process,
    has_failed,
)

UUID = "6f1d0e0c-3a55-4d0b-9b0e-0d6a4c1f2b77"


def test_unreadable_pid_file_does_not_show_that_qemu_has_exited(tmp_path: Path) -> None:
    pid_file = tmp_path / "web.pid"
    assert not _has_process(pid_file, UUID)
    pid_file.write_text(str(os.getpid()))
    with pytest.raises(OSError, match=os.strerror(errno.EMFILE)), descriptors_left(0):
        _has_process(pid_file, UUID)


@pytest.mark.parametrize(("last", "found"), [("migrated", [UUID]), ("destroyed", [])])
def test_migration_of_a_forgotten_domain_is_found_in_its_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, last: str, found: list[str]
) -> None:
    monkeypatch.setattr(libvirt_hypervisor, "LOG_DIRECTORY", tmp_path)
    at = "2026-01-01 10:00:00.000+0000"
    run = f"{at}: starting up libvirt\n-uuid {UUID} \\\n{at}: shutting down, reason="
    (tmp_path / "web.log").write_text(f"{run}migrated\n{run}{last}\n")
    assert libvirt_hypervisor.find_logged_migrations(10) == found


def test_mark_of_a_migration_is_its_time_or_else_never_repeats(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def mark(*, is_local: bool = True) -> str:
        return libvirt_hypervisor.mark_migrations(None, os, [UUID], is_local)[UUID]

    monkeypatch.setattr(libvirt_hypervisor, "LOG_DIRECTORY", tmp_path)
    assert mark() != mark()
    for at in ("2026-01-01 10:00:00.000+0000", "2026-01-02 10:00:00.000+0000"):
        with (tmp_path / "web.log").open("a") as log:
            log.write(f"{at}: starting up\n-uuid {UUID}\n{at}: shutting down, reason=migrated\n")
        assert mark() == at
    assert mark(is_local=False) != mark(is_local=False)


def test_failed_start_is_found_in_the_log_after_a_restart_of_libvirtd(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(libvirt_hypervisor, "LOG_DIRECTORY", tmp_path)
    libvirt: Any = SimpleNamespace(VIR_DOMAIN_SHUTOFF_UNKNOWN=0, VIR_DOMAIN_SHUTOFF_FAILED=6)

    def find(reason: int) -> bool:
        return has_failed(libvirt, SimpleNamespace(state=lambda: (5, reason), name=lambda: "web"))

    assert find(6) and not find(0)
    failed = "2027-01-01 20:45:55.646+0000: shutting down, reason=failed\n"
    (tmp_path / "web.log").write_text(failed)
    assert find(0) and not find(2)
    (tmp_path / "web.log").write_text(failed + failed.replace("failed", "destroyed"))
    assert not find(0)


def load(directory: Path, log: Callable[[str], None] = pytest.fail) -> DomainSet:
    domains = DomainSet(directory, log)
    domains.load()
    return domains


def test_unreadable_name_fails_the_load(tmp_path: Path) -> None:
    (tmp_path / UUID).mkdir()
    with pytest.raises(HypervisorError, match=f"cannot read .*{UUID}"):
        load(tmp_path)


def test_only_a_missing_directory_loads_as_an_empty_set(tmp_path: Path) -> None:
    directory = tmp_path / "saved"
    assert not load(directory).names
    directory.symlink_to(directory)
    with pytest.raises(HypervisorError, match=f"cannot read .*saved: {os.strerror(errno.ELOOP)}"):
        load(directory)


def test_failed_writes_are_logged_once_and_retried(tmp_path: Path) -> None:
    directory, moved = tmp_path / "saved", tmp_path / "moved"
    lines: list[str] = []
    domains = load(directory, lines.append)
    domains.add("old", "db")
    directory.rename(moved)
    directory.symlink_to(directory)
    domains.add(UUID, "web")
    domains.discard("old")
    directory.unlink()
    moved.rename(directory)

    domains.load()  # as after a reconnection
    domains.retry_writes()

    assert domains.names == load(directory).names == {UUID: "web"}
    assert [line.partition(":")[0] for line in lines] == [
        f"cannot update {directory}",
        f"{directory} is up to date again",
    ]


def test_partial_file_is_removed_with_its_domain(tmp_path: Path) -> None:
    domains = load(tmp_path, lambda _: None)
    (tmp_path / UUID).symlink_to("/dev/full")
    domains.add(UUID, "web")
    domains.discard(UUID)
    assert not list(tmp_path.iterdir())
