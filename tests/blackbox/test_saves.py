"""Tests of when the blackbox is saved, what a save holds, and which ones are kept and shown."""

import errno
import os
import random
import stat
import threading
import time
from functools import partial

import pytest

from unisono._base.ids import MS, SECOND
from unisono._base.log_events import Log, LogEvent
from unisono._os.process_identity import boot_id
from unisono.blackbox import crash_dumper
from unisono.blackbox.crash_dumper_process import SaveWriter
from unisono.blackbox.dump import RING_HEADER_BYTES, DamageReport, Entry, decode_cells, read_newest
from unisono.blackbox.dump_directory import (
    SUBDIRECTORY,
    Save,
    SaveKind,
    list_saves,
    select_retained,
    write_dump,
)
from unisono.blackbox.libqb import decode_libqb, encode_libqb
from unisono.blackbox.recorder import HISTORY_CELLS, Blackbox, History
from unisono.blackbox.save_schedule import BURST_MAX, NEVER, SaveSchedule
from unisono.cli.blackbox import newest_dump
from unisono.cli.doctor import command
from unisono.cli.doctor.command import format_last_minute, read_last_minutes

LOST = Log(LogEvent.TOKEN_LOST)
LINK_DOWN = Log(LogEvent.LINK_DOWN, 2)
GATHER = Log(LogEvent.STATE_ENTERED, text="gather: join received")
LEFT = Log(LogEvent.VIEW_INSTALLED, text="A new membership (1.9) was formed. Members left: 2")
DAY_MS = 86_400_000


def save_times(events: list[tuple[int, Log]]) -> list[int]:
    """Return when a ring member saves, given its events. All times are in milliseconds."""
    schedule, times, now = SaveSchedule(), [], 0
    schedule.on_log(Log(LogEvent.MEMBERS_AGREED, text="Members[2]: 1 2"), 0)
    for at, entry in [*events, (DAY_MS, LINK_DOWN)]:
        while (now := max(now, schedule.deadline())) < at * MS:
            if schedule.start_if_due(now):
                times.append(now // MS)
                schedule.on_finished(now, is_saved=True)
        now = at * MS
        schedule.on_log(entry, now)
    assert schedule.deadline() == NEVER
    return times


@pytest.mark.parametrize(
    "loss", [LOST, LEFT, Log(LogEvent.QUORUM_CHANGED, 0), Log(LogEvent.MEMBER_SILENT, 2)]
)
def test_loss_is_saved_immediately_and_followed_for_a_minute(loss):
    assert save_times([(0, loss), (3_000, LINK_DOWN)]) == [0, 3_200, 60_000]


def test_slow_ring_change_is_saved_before_it_completes():
    assert save_times([(0, GATHER), (3_600, LEFT)])[:2] == [500, 3_600]


def test_orderly_changes_are_not_saved():
    events = [Log(LogEvent.QUORUM_CHANGED, 1), Log(LogEvent.NODE_LEAVING, 2), GATHER, LEFT]
    events += [Log(LogEvent.STOPPING), Log(LogEvent.QUORUM_CHANGED, 0)]
    assert save_times(list(enumerate(events))) == []


def test_flapping_is_rate_limited_and_its_last_loss_is_saved():
    times = save_times([(at, LOST) for at in range(0, 100_000, 50)])
    assert len(times) <= BURST_MAX + 51
    assert times[-2] == 100_000


def test_follow_ups_do_not_delay_a_loss():
    chatter = [(at, LINK_DOWN) for at in range(0, 30_000, 50)]
    assert 30_123 in save_times([(0, LOST), *chatter, (30_123, LOST)])


def test_one_save_is_in_flight_and_a_failed_one_is_retried():
    schedule = SaveSchedule()
    schedule.on_loss(0)
    assert schedule.start_if_due(0)
    assert not schedule.start_if_due(100 * SECOND)
    for now in (100 * SECOND, 102 * SECOND):
        schedule.on_finished(now, is_saved=False)
        assert not schedule.start_if_due(now + SECOND)
        assert schedule.start_if_due(now + 2 * SECOND)


@pytest.mark.long
def test_newest_records_are_found_at_every_write_position():
    recorder, generator = Blackbox(1, cells=64), random.Random(1)
    assert recorder.open()
    read = partial(os.pread, recorder.descriptor)
    for number in range(500):
        expected = decode_cells(read(recorder.ring_bytes, RING_HEADER_BYTES), 64, DamageReport())
        assert read_newest(read, 100, 0) == expected
        newest = read_newest(read, 12, 0)
        assert newest == expected[-max(1, len(newest)) :]
        recorder.record(LogEvent.TOKEN_LOST, number, 0, "x" * generator.choice((0, 0, 5, 200)))
    recorder.close()


class Recorders:
    """A daemon's two recorders and the writer of their saves."""

    def __init__(self, state_dir):
        self.ring, self.history = Blackbox(1, cells=2_000), History(1, pytest.fail)
        assert self.ring.open() and self.history.recorder.open()
        self.state_dir = os.open(state_dir, os.O_RDONLY)
        self.directory = state_dir / SUBDIRECTORY
        self.writer = SaveWriter(
            self.ring.descriptor, self.history.recorder.descriptor, self.state_dir
        )

    def record(self, entry):
        self.ring.record(entry.event, entry.a, entry.b, entry.text)
        self.history.record(entry)

    def save(self):
        return self.directory / self.writer.save(time.monotonic_ns()).name


@pytest.fixture
def recorders(tmp_path):
    created = Recorders(tmp_path)
    yield created
    created.ring.close()
    created.history.recorder.close()
    os.close(created.state_dir)


def test_flood_does_not_push_the_cause_out_of_a_save(recorders):
    recorders.record(LINK_DOWN)
    for _ in range(HISTORY_CELLS):
        recorders.record(Log(LogEvent.RETRANSMIT_REQUESTED))
    recorders.record(LOST)
    path = recorders.save()
    entries, damage = decode_libqb(path.read_bytes())
    events = [entry.function for entry in entries if entry.function != "retransmit_requested"]
    assert events == ["link_down", "token_lost"]
    assert not damage
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_save_is_synced_before_its_predecessor_is_removed(recorders, monkeypatch, tmp_path):
    onset, previous, synced = recorders.save(), recorders.save(), []
    monkeypatch.setattr(
        os, "fsync", lambda fd: synced.append((os.fstat(fd).st_ino, previous.exists()))
    )
    latest = recorders.save()
    assert synced == [(path.stat().st_ino, True) for path in (latest, latest.parent, tmp_path)]
    assert sorted(recorders.directory.iterdir()) == [onset, latest]


@pytest.mark.parametrize("successes", range(3))
def test_failed_save_neither_adds_nor_evicts(recorders, monkeypatch, successes):
    before, remaining = [recorders.save(), recorders.save()], iter(range(successes))

    def fsync(_descriptor):
        if next(remaining, None) is None:
            raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(os, "fsync", fsync)
    with pytest.raises(OSError, match="full"):
        recorders.save()
    assert sorted(recorders.directory.iterdir()) == before


def test_save_leaves_the_last_free_blocks_alone(recorders, monkeypatch):
    space = os.statvfs_result((4096, 4096, 1000, 10, 10, 0, 0, 0, 0, 255))
    monkeypatch.setattr(os, "statvfs", lambda _descriptor: space)
    with pytest.raises(OSError, match="No space"):
        recorders.save()


def test_blackbox_command_prefers_the_newer_of_dump_and_save(recorders, tmp_path):
    assert recorders.save() == newest_dump(tmp_path, "")
    dump = tmp_path / write_dump(recorders.state_dir, b"")
    assert newest_dump(tmp_path, "") == dump
    dump.rename(dump.with_name(dump.name.replace("blackbox-2", "blackbox-1")))
    assert newest_dump(tmp_path, "").parent == recorders.directory


def test_shutdown_does_not_wait_for_an_unkillable_dumper(monkeypatch):
    monkeypatch.setattr(crash_dumper, "pidfd_send_signal", lambda *_: None)
    monkeypatch.setattr(crash_dumper, "KILL_TIMEOUT_SECONDS", 0)
    child = os.posix_spawnp("sleep", ["sleep", "30"], {})
    crash_dumper.reap_child(child, 0)
    assert os.waitpid(child, os.WNOHANG) == (0, 0)
    os.kill(child, 9)
    os.waitpid(child, 0)


@pytest.mark.parametrize("later_ms", [0, 30 * DAY_MS])
def test_flapping_restarts_and_fencing_loop_keep_the_first_fencing(later_ms):
    """The later boots may have a clock that is far behind."""
    saves = [Save(number, 0, f"old{number}", "1", SaveKind.ONSET) for number in range(6)]
    fenced = Save(6, 30 * DAY_MS, "fenced", "1", SaveKind.UPDATE)
    saves.append(fenced)
    for number in range(40, 500):
        save = Save(number, later_ms, str(number // 40), str(number // 8), SaveKind.ONSET)
        saves = sorted(select_retained([*saves, save]))
        assert {fenced, save} <= set(saves)
        assert len(saves) <= 96


def store(state_dir, boot, kind=SaveKind.UPDATE, texts=("lost",), age_ms=0):
    directory = state_dir / SUBDIRECTORY
    directory.mkdir(exist_ok=True)
    save = Save(len(list_saves(directory)), time.time_ns() // MS - age_ms, boot, "0" * 8, kind)
    path = directory / save.name
    path.write_bytes(encode_libqb(Entry(0, 4, "token_lost", 201, 2, text) for text in texts))
    return path


def shown(state_dir, minutes=10):
    return [minute["file"] for minute in read_last_minutes(state_dir, minutes)[0]]


def test_doctor_shows_the_fenced_boot_despite_later_saves(tmp_path):
    fenced = store(tmp_path, "a" * 32, age_ms=DAY_MS)
    store(tmp_path, "b" * 32, SaveKind.STOPPED)
    crashed = store(tmp_path, boot_id().hex())
    assert shown(tmp_path) == [str(fenced), str(crashed)]
    assert shown(tmp_path, 0) == []


def test_doctor_leaves_out_the_running_daemon(recorders, tmp_path):
    assert [str(recorders.save())] == shown(tmp_path)
    assert read_last_minutes(tmp_path, 10, os.getpid()) == ([], [])


def test_doctor_shows_an_old_save_only_on_request(tmp_path, monkeypatch):
    monkeypatch.setattr(command, "FRESH_BOOT_SECONDS", 0)
    old = store(tmp_path, "a" * 32, age_ms=8 * DAY_MS)
    assert (shown(tmp_path), shown(tmp_path, 20_000)) == ([], [str(old)])


def test_doctor_falls_back_from_a_damaged_save(tmp_path):
    onset = store(tmp_path, "a" * 32, SaveKind.ONSET)
    store(tmp_path, "a" * 32).write_bytes(b"damaged")
    [minute], [note] = read_last_minutes(tmp_path, 10)
    assert minute["file"] == str(onset)
    assert "could not be read" in note


def test_doctor_does_not_wait_for_a_hung_disk(tmp_path, monkeypatch):
    store(tmp_path, "a" * 32)
    recovered = threading.Event()
    monkeypatch.setattr(command, "BLACKBOX_SECONDS_MAX", 0)
    monkeypatch.setattr(command, "list_saves", lambda _path: recovered.wait(30) and [])
    _, [note] = read_last_minutes(tmp_path, 10)
    recovered.set()
    assert "timed out" in note


def test_incident_before_a_clean_stop_is_not_called_its_last_minute(tmp_path):
    store(tmp_path, "a" * 32)
    [minute], _ = read_last_minutes(tmp_path, 10)
    heading = next(format_last_minute(minute | {"stopped": True}))
    assert "that was later shut down cleanly saved an incident at" in heading
    assert "last minute" not in heading


def test_timeline_is_condensed_and_printable(tmp_path):
    store(tmp_path, "a" * 32, texts=[*(f"{number} (a=1 b=2)" for number in range(99)), "\x1b"])
    [minute], _ = read_last_minutes(tmp_path, 10)
    texts = [line.split(maxsplit=1)[1] for line in list(format_last_minute(minute))[1:-2]]
    assert texts == ["0", "1", "2 [94 more like this omitted]", "97", "98", "\\x1b"]
