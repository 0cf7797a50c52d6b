"""The ring-id file."""

import contextlib
import os
import resource
import struct

import pytest

from unisono._engine.daemon.ring_id_file import RingIdFile, RingIdFileError


def test_load_when_there_is_no_file_is_zero(tmp_path):
    assert RingIdFile(str(tmp_path), 3).load() == 0


def test_store_then_load_gives_the_sequence_in_corosyncs_form(tmp_path):
    store = RingIdFile(str(tmp_path), 4_000_000_000)
    store.store(0x1_0000_0004)
    path = tmp_path / "ringid_4000000000"
    assert path.read_bytes() == struct.pack("=Q", 0x1_0000_0004)
    assert path.stat().st_mode & 0o777 == 0o600
    assert store.load() == 0x1_0000_0004
    assert os.listdir(tmp_path) == [path.name]


def test_store_when_the_file_is_there_then_written_in_place(tmp_path):
    store = RingIdFile(str(tmp_path), 1)
    store.store(1)
    with store.path.open("rb") as before:
        store.store(2)
        assert before.read() == struct.pack("=Q", 2)
    assert store.load() == 2
    store.close()


def test_store_when_no_descriptor_is_free_then_its_own_is_used(tmp_path):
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


def test_store_when_an_earlier_attempt_was_cut_off_succeeds(tmp_path):
    store = RingIdFile(str(tmp_path), 1)
    (tmp_path / ".ringid_1.new").write_bytes(b"half")
    store.store(7)
    assert store.load() == 7


@pytest.mark.parametrize("content", [b"", b"1234567", b"123456789"])
def test_load_when_the_file_is_damaged_begins_at_zero(tmp_path, content):
    store = RingIdFile(str(tmp_path), 1)
    store.path.write_bytes(content)
    assert store.is_damaged
    assert store.load() == 0


def test_store_when_the_directory_is_missing_says_so(tmp_path):
    with pytest.raises(RingIdFileError, match=r"cannot store .*ringid_1: No such file"):
        RingIdFile(str(tmp_path / "none"), 1).store(5)


def test_load_when_it_is_no_file_says_so(tmp_path):
    (tmp_path / "ringid_1").mkdir()
    with pytest.raises(RingIdFileError, match="cannot read"):
        RingIdFile(str(tmp_path), 1).load()
