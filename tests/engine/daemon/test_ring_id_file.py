"""Tests of the ring ID file."""

import contextlib
import errno
import os
import resource
import stat
import struct
import threading

import pytest

from unisono.engine.daemon.state_files import RingIdFile, RingIdFileError


def test_missing_file_loads_as_zero(tmp_path):
    assert RingIdFile(str(tmp_path), 3).load() == 0


def test_sequence_round_trips_in_corosync_format(tmp_path):
    store = RingIdFile(str(tmp_path), 4_000_000_000)
    store.store(0x1_0000_0004)
    path = tmp_path / "ringid_4000000000"
    assert path.read_bytes() == struct.pack("=Q", 0x1_0000_0004)
    assert path.stat().st_mode & 0o777 == 0o600
    assert store.load() == 0x1_0000_0004
    assert os.listdir(tmp_path) == [path.name]


def test_existing_file_is_overwritten_in_place(tmp_path):
    store = RingIdFile(str(tmp_path), 1)
    store.store(1)
    with store.path.open("rb") as before:
        store.store(2)
        assert before.read() == struct.pack("=Q", 2)
    assert store.load() == 2
    store.close()


@pytest.mark.parametrize("content", [None, b"", bytes(8)])
def test_first_store_syncs_file_and_directory_concurrently(tmp_path, monkeypatch, content):
    """An existing file may have been left by a daemon that was killed before its syncs."""
    store = RingIdFile(str(tmp_path), 1)
    if content is not None:
        store.path.write_bytes(content)
    both_started = threading.Barrier(2, timeout=20)
    synced = []

    def fsync(descriptor):
        both_started.wait()
        synced.append((os.fstat(descriptor).st_ino, store.load()))

    monkeypatch.setattr(os, "fsync", fsync)
    store.store(7)
    store.close()
    assert sorted(synced) == sorted((path.stat().st_ino, 7) for path in (tmp_path, store.path))


@pytest.mark.parametrize("is_failing", [stat.S_ISDIR, stat.S_ISREG])
def test_first_store_fails_if_either_sync_fails(tmp_path, monkeypatch, is_failing):
    def fsync(descriptor):
        if is_failing(os.fstat(descriptor).st_mode):
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(os, "fsync", fsync)
    store = RingIdFile(str(tmp_path), 1)
    for _ in range(2):
        with pytest.raises(RingIdFileError, match="Input/output error"):
            store.store(7)


def test_store_succeeds_without_free_descriptors(tmp_path):
    store = RingIdFile(str(tmp_path), 1)
    store.store(1)
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.ExitStack() as taken:
        resource.setrlimit(resource.RLIMIT_NOFILE, (64, limits[1]))
        taken.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        with contextlib.suppress(OSError):
            while True:
                taken.enter_context(open(os.devnull))
        store.store(2)
    assert store.load() == 2
    store.close()


def test_store_replaces_a_leftover_temporary_file(tmp_path):
    store = RingIdFile(str(tmp_path), 1)
    (tmp_path / ".ringid_1.new").write_bytes(b"half")
    store.store(7)
    assert store.load() == 7


@pytest.mark.parametrize("content", [b"", b"1234567"])
def test_corrupt_file_loads_as_zero(tmp_path, content):
    store = RingIdFile(str(tmp_path), 1)
    store.path.write_bytes(content)
    assert store.is_corrupt
    assert store.load() == 0


def test_store_into_a_missing_directory_raises(tmp_path):
    with pytest.raises(RingIdFileError, match=r"cannot store .*ringid_1: No such file"):
        RingIdFile(str(tmp_path / "none"), 1).store(5)


def test_load_of_a_directory_raises(tmp_path):
    (tmp_path / "ringid_1").mkdir()
    with pytest.raises(RingIdFileError, match="cannot read"):
        RingIdFile(str(tmp_path), 1).load()
