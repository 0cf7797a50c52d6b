"""Tests of the libvirt driver's checks that need no libvirt. `tests/interop` has the rest."""

import errno
import os
from collections.abc import Callable
from itertools import count
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from tests.support.cases import fuzzed, in_one_test
from tests.support.descriptors import descriptors_left
from unisono.fencing.core.backend import Machine
from unisono.fencing.daemon.hypervisors import domain_history, libvirt_logs
from unisono.fencing.daemon.hypervisors.domain_history import Domain, DomainHistory
from unisono.fencing.daemon.hypervisors.domain_set import DomainSet
from unisono.fencing.daemon.hypervisors.hypervisor import Ending, HypervisorError
from unisono.fencing.daemon.hypervisors.libvirt_calls import Files, Observation, Role, _has_process
from unisono.fencing.daemon.hypervisors.libvirt_hypervisor import has_failed
from unisono.fencing.daemon.hypervisors.libvirt_logs import LoggedRun
from unisono.fencing.daemon.hypervisors.states import SHUT_OFF_REASONS, STATES

UUID = "6f1d0e0c-3a55-4d0b-9b0e-0d6a4c1f2b77"
START, SEND = f"starting up libvirt\n-uuid {UUID} \\", "initiating migration"
RUNNING, STARTING = (1, 1), (3, 11)
FORGOTTEN, DESTROYED, MIGRATED, SAVED = (5, 0), (5, 2), (5, 4), (5, 5)
ON_SENT, ON_RESUMED, ON_DESTROYED = (3, 1), (4, 0), (5, 1)
TICKS = count(step=0.001)


def test_unreadable_pid_file_does_not_show_that_qemu_has_exited(tmp_path: Path) -> None:
    pid_file = tmp_path / "web.pid"
    assert not _has_process(pid_file, UUID)
    pid_file.write_text(str(os.getpid()))
    with pytest.raises(OSError, match=os.strerror(errno.EMFILE)), descriptors_left(0):
        _has_process(pid_file, UUID)


@pytest.fixture(autouse=True)
def logs(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(libvirt_logs, "LOG_DIRECTORY", tmp_path_factory.mktemp("logs"))
    return libvirt_logs.LOG_DIRECTORY


def log(*events: str) -> str:
    """Append events, or reasons for shutting down, to the log. Return the time of the last."""
    at = ""
    for event in events:
        at = f"2026-01-01 10:00:{next(TICKS):06.3f}+0000"
        line = f"shutting down, reason={event}" if event in SHUT_OFF_REASONS else event
        with (libvirt_logs.LOG_DIRECTORY / "web.log").open("a") as file:
            file.write(f"{at}: {line}\n")
    return at


class Host:
    """The history of a daemon that has just connected, and libvirt's state of one domain."""

    def __init__(self, directory: Path, *, has_logs: bool = True) -> None:
        self.history = DomainHistory(directory, "uri", pytest.fail)
        self.history.load()
        self.history.on_connected([], {}, has_logs=has_logs)
        self._files = Files(directory if has_logs else None, self.history.seen.names)

    def scan(self, state: tuple[int, int]) -> Domain:
        scan = self.history.begin_scan()
        (domain,) = self.history.finish_scan(scan, [self._files.observe("web", UUID, *state)])
        return domain

    def notify(self, *events: tuple[int, int]) -> None:
        for event in events:
            self.history.on_event("web", UUID, *event)


def test_unchanged_domains_are_not_judged_again(tmp_path: Path) -> None:
    host = Host(tmp_path)
    host.notify(ON_RESUMED)
    running = host.scan(RUNNING)
    host.history.judge = judge = Mock(wraps=host.history.judge)
    assert [host.scan(RUNNING) for _ in range(5)] == [running] * 5
    assert not judge.called
    assert not host.scan(DESTROYED).is_on


def test_scan_that_an_equal_event_has_overtaken_is_repeated(tmp_path: Path) -> None:
    host = Host(tmp_path)
    host.notify(ON_DESTROYED)
    scan = host.history.begin_scan()
    host.notify(ON_DESTROYED)
    host.history.finish_scan(scan, [Files(tmp_path, {}).observe("web", UUID, *DESTROYED)])
    assert not host.history.ended
    host.scan(DESTROYED)
    assert UUID in host.history.ended


def draw_observation(random: Random, uuid: str) -> Observation:
    common = RUNNING, FORGOTTEN, DESTROYED, MIGRATED, SAVED, (3, 1), (3, 2)
    state = random.choice(
        common if random.random() < 0.8 else [x for x in STATES if x[0] in (1, 3, 5)]
    )
    run = LoggedRun(is_whole=random.random() < 0.5, attempt=random.choice(["", "", "noon"]))
    has_image = state[0] == 5 and random.random() < 0.2
    found = Files(None, {}).observe(uuid, uuid, *state)
    return found._replace(run=run, may_have_image=has_image, has_image=has_image)


def draw_change(random: Random, uuid: str) -> Callable[[DomainHistory], object]:
    event = random.choice([(2, 0), (2, 2), ON_SENT, ON_RESUMED, ON_DESTROYED, (5, 3), (5, 4)])
    role, attempt = random.choice([*Role]), random.choice(["", "noon"])
    return random.choice([
        *[lambda history: history.on_event(uuid, uuid, *event)] * 4,
        lambda history: history.note_role(uuid, role, attempt),
        lambda history: history.note_discarded(Machine(uuid, uuid, is_on=False)),
        lambda history: history.supersede_image(uuid),
        lambda history: history.missed.update({uuid: uuid}),
        lambda history: history.on_connection_lost(),
        lambda history: history.on_connected([(uuid, uuid, *RUNNING)], {}, has_logs=False),
    ])  # fmt: skip


@in_one_test("seed", fuzzed(range(20)))
def test_repeated_scans_conclude_the_same_as_fresh_ones(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(domain_history, "_make_mark", lambda: "mark")
    random, uuids, repeats, latest = Random(seed), "ab", 0, None
    ours, fresh = histories = [DomainHistory(None, "uri", pytest.fail) for _ in range(2)]
    found: dict[str, Observation] = {}
    for _ in range(150):
        scans, uuid = [each.begin_scan() for each in histories], random.choice(uuids)
        if random.random() < 0.15:
            found[uuid] = draw_observation(random, uuid)._replace(is_listed=random.random() < 0.9)
        if random.random() < 0.25:
            [*map(draw_change(random, uuid), histories)]
            scans = random.choice([scans, [each.begin_scan() for each in histories]])
        fresh._fixed_point = None
        before, latest = latest, ours.finish_scan(scans[0], [*found.values()])
        assert latest == fresh.finish_scan(scans[1], [*found.values()])
        assert ours.list_departures(latest) == fresh.list_departures(latest)
        assert (ours.begin_scan(), ours.ended) == (fresh.begin_scan(), fresh.ended)
        repeats += latest is before
    assert repeats > 10


@pytest.mark.parametrize(
    ("events", "reason", "may_have_left"),
    [
        ([], "crashed", False),
        (["unknown"], "crashed", False),
        (["failed"], "", False),
        (["saved"], "saved", False),
        (["from snapshot"], "from snapshot", False),
        (["shutting down, reason=new"], "", False),
        ([SEND], "crashed", True),
        ([SEND, "daemon"], "crashed", True),
        ([SEND, "destroyed"], "destroyed", True),
        ([SEND, "migrated"], "migrated", True),
        ([SEND, "saved"], "saved", False),
        ([SEND, "destroyed", START, "destroyed"], "destroyed", False),
        ([SEND, "destroyed", START, "failed"], "destroyed", True),
        (["saved", "crashed"], "saved", False),
        (["saved", "failed"], "saved", False),
        (["saved", START, "failed", START, "daemon"], "saved", False),
        (["saved", START, "shutdown"], "shutdown", False),
        (["starting up\n-uuid another", "destroyed"], "", False),
    ],
)
def test_reason_is_read_from_libvirts_log(
    events: list[str], reason: str, may_have_left: bool
) -> None:
    assert not libvirt_logs.read_run("web", UUID).reason
    log(START, *events)
    run = libvirt_logs.read_run("web", UUID)
    assert (run.reason, bool(run.attempt)) == (reason, may_have_left)


@pytest.mark.parametrize("gap", ["daemon", "connection", ""])
@pytest.mark.parametrize("reason", ["saved", "destroyed"])
def test_transient_domain_that_was_saved_unobserved_stays_on(
    tmp_path: Path, gap: str, reason: str
) -> None:
    """Without a gap, the log is that of a domain which was deleted long ago."""
    history = Host(tmp_path).history
    if gap == "connection":
        history.on_event("web", UUID, *ON_RESUMED)
        history.on_connection_lost()
        history.on_connected([], {}, has_logs=True)
    elif gap:
        history.missed[UUID] = "web"
    log(START, reason)
    for _ in range(2):
        scan, files = history.begin_scan(), Files(tmp_path, {})
        found = [files.observe(name, uuid, *FORGOTTEN) for uuid, name in scan.names.items()]
        domains = history.finish_scan(scan, [each._replace(is_listed=False) for each in found])
        assert [each.is_saved for each in domains] == [True] * bool(gap and reason == "saved")
        assert not history.missed


@pytest.mark.parametrize(
    ("last", "found"),
    [(["migrated"], {UUID: "web"}), ([SEND, "destroyed"], {UUID: "web"}), (["destroyed"], {})],
)
def test_migration_of_a_forgotten_domain_is_found_in_its_log(
    last: list[str], found: dict[str, str]
) -> None:
    log(START, "migrated", START, *last)
    assert libvirt_logs.find_migrations(10) == found


def test_mark_of_a_migration_is_its_time_or_else_never_repeats(tmp_path: Path) -> None:
    for _ in range(2):
        at = log(START, SEND, "migrated")
        assert Host(tmp_path).scan(MIGRATED).departure == at
    marks = {Host(tmp_path, has_logs=False).scan(MIGRATED).departure for _ in range(2)}
    assert len(marks - {"", at}) == 2


def test_mark_outlasts_the_log_until_the_guest_runs_again(tmp_path: Path, logs: Path) -> None:
    at = log(START, SEND, "migrated")
    Host(tmp_path).scan(MIGRATED)
    (logs / "web.log").write_text("")
    host = Host(tmp_path)
    assert host.scan(MIGRATED).departure == at
    host.scan(RUNNING)
    assert host.scan(MIGRATED).departure not in ("", at)


@pytest.mark.parametrize("state", [(3, 1), (3, 2), (3, 5), (3, 13), (6, 1), (7, 0)])
def test_leftover_of_a_migration_counts_as_migrated(tmp_path: Path, state: tuple[int, int]) -> None:
    at = log(START, SEND)
    leftover = Host(tmp_path).scan(state)
    assert leftover.is_on and leftover.is_migrating and leftover.departure == at
    log("destroyed")
    for off in (DESTROYED, FORGOTTEN):
        domain = Host(tmp_path).scan(off)
        assert (domain.ending, domain.departure) == (Ending.MIGRATED, at)


def test_leftover_is_recognised_by_its_event_without_a_log(tmp_path: Path) -> None:
    host = Host(tmp_path, has_logs=False)
    host.notify(ON_RESUMED, ON_SENT, ON_DESTROYED)
    assert host.scan(DESTROYED).ending is Ending.MIGRATED


def test_guest_that_has_outlasted_a_migration_ends_here(tmp_path: Path) -> None:
    at, host = log(START, SEND), Host(tmp_path)
    assert host.scan(RUNNING).is_unsettled
    host.history.note_role(UUID, Role.OWNER, at)
    assert not host.scan((3, 5)).is_migrating
    log("destroyed")
    assert Host(tmp_path).scan(DESTROYED).ending is Ending.HERE


def test_guest_that_dies_while_it_is_being_sent_ends_here(tmp_path: Path) -> None:
    host = Host(tmp_path)
    host.notify(ON_RESUMED)
    log(START, SEND, "destroyed")
    early = host.scan(DESTROYED)
    assert early.is_on and not early.departure, "the scan has overtaken the events"
    host.notify(ON_DESTROYED)
    assert host.scan(DESTROYED).ending is Ending.HERE
    assert Host(tmp_path).scan(DESTROYED).ending is Ending.HERE


@pytest.mark.parametrize("reason", [0, 2, 3, 6, 8])
@pytest.mark.parametrize("has_logs", [True, False])
def test_only_a_run_that_has_begun_supersedes_an_image(
    tmp_path: Path, reason: int, has_logs: bool
) -> None:
    host = Host(tmp_path, has_logs=has_logs)
    log(START, "saved")
    host.scan(SAVED)
    log(START)
    host.scan(STARTING)
    log([*SHUT_OFF_REASONS][reason])
    assert "virsh restore" in Host(tmp_path, has_logs=has_logs).scan((5, reason)).refusal
    log(START)
    host.scan(RUNNING)
    log([*SHUT_OFF_REASONS][reason])
    assert not Host(tmp_path, has_logs=has_logs).scan((5, reason)).is_on


def test_discarded_image_stays_discarded_after_a_failed_start(tmp_path: Path) -> None:
    host = Host(tmp_path)
    log(START, "saved")
    host.history.note_discarded(host.scan(SAVED).machine)
    log(START)
    host.scan(STARTING)
    log("failed")
    assert not host.scan((5, 6)).is_on


def test_failed_start_is_found_in_the_log_after_a_restart_of_libvirtd(logs: Path) -> None:
    libvirt: Any = SimpleNamespace(VIR_DOMAIN_SHUTOFF_UNKNOWN=0, VIR_DOMAIN_SHUTOFF_FAILED=6)

    def find(reason: int) -> bool:
        return has_failed(libvirt, SimpleNamespace(state=lambda: (5, reason), name=lambda: "web"))

    assert find(6) and not find(0)
    failed = "2027-01-01 20:45:55.646+0000: shutting down, reason=failed\n"
    (logs / "web.log").write_text(failed)
    assert find(0) and not find(2)
    (logs / "web.log").write_text(failed + failed.replace("failed", "destroyed"))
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
