"""Tests of our assumptions about credentials, semaphores and futexes in Linux and glibc."""

import mmap
import os
import socket
import threading
import time
from pathlib import Path

import pytest

from tests.support import forked
from tests.support.allocations import allocating_less_than
from unisono._os.linux.endpoint import pass_credentials, peer_credentials, receive_with_credentials
from unisono._os.linux.syscalls import memfd_create
from unisono.engine.ipc.shm_ring import ADD_MAX, Semaphore, SharedWords, initial_semaphore
from unisono.engine.wire.ipc.qb import SEMAPHORE_BYTES


@pytest.fixture
def pair() -> tuple[socket.socket, socket.socket]:
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)


def test_received_credentials_identify_the_sender(
    pair: tuple[socket.socket, socket.socket],
) -> None:
    ours, theirs = pair
    with ours, theirs:
        theirs.send(b"before")
        assert receive_with_credentials(ours, bytearray(100)) == (b"before", None)
        pass_credentials(ours, True)
        theirs.send(b"after")
        data, peer = receive_with_credentials(ours, bytearray(100))
        assert peer is not None
        assert data == b"after"
        assert (peer.pid, peer.uid, peer.gid) == (os.getpid(), os.getuid(), os.getgid())
        pass_credentials(ours, False)
        theirs.send(b"off")
        assert receive_with_credentials(ours, bytearray(100)) == (b"off", None)


def test_small_read_allocates_no_large_block(pair: tuple[socket.socket, socket.socket]) -> None:
    """Blocks that are shrunk to fit leave holes in the heap."""
    (ours, theirs), buffer = pair, bytearray(2**20)
    with ours, theirs:
        theirs.send(bytes(600))
        with allocating_less_than(len(buffer)):
            assert receive_with_credentials(ours, buffer) == (bytes(600), None)


def test_passed_descriptors_are_discarded(
    pair: tuple[socket.socket, socket.socket],
) -> None:
    ours, theirs = pair
    with ours, theirs, open(os.devnull) as passed:
        pass_credentials(ours, True)
        before = len(os.listdir("/proc/self/fd"))
        socket.send_fds(theirs, [b"x"], [passed.fileno()] * 4)
        data, peer = receive_with_credentials(ours, bytearray(100))
        assert data == b"x"
        assert peer is not None
        assert len(os.listdir("/proc/self/fd")) == before


def test_peer_credentials_identify_the_connecting_process(
    pair: tuple[socket.socket, socket.socket],
) -> None:
    with pair[0], pair[1]:
        assert peer_credentials(pair[0]).pid == os.getpid()


@pytest.fixture
def words() -> SharedWords:
    fd = memfd_create("words")
    os.ftruncate(fd, mmap.PAGESIZE)
    os.pwrite(fd, initial_semaphore(), 64)
    shared = SharedWords(fd, mmap.PAGESIZE)
    os.close(fd)
    return shared


def test_initial_semaphore_is_process_shared_and_zero() -> None:
    assert initial_semaphore() == bytes(8) + b"\x80" + bytes(SEMAPHORE_BYTES - 9)


def test_glibc_semaphore_counts_futex_additions(words: SharedWords) -> None:
    semaphore = Semaphore(words.address + 64)
    assert semaphore.value == 0
    assert not semaphore.try_wait()
    assert words.add(64, 3, 3)
    assert semaphore.value == 3
    assert semaphore.try_wait()
    assert words.add(64, -2)
    assert not semaphore.try_wait()
    assert not semaphore.timed_wait(0.01)
    assert words.add(64, 1)
    assert semaphore.timed_wait(0.01)
    words.close()


def test_futex_wakes_a_thread_waiting_on_the_semaphore(words: SharedWords) -> None:
    semaphore = Semaphore(words.address + 64)
    woken: list[bool] = []
    waiter = threading.Thread(target=lambda: woken.append(semaphore.timed_wait(60)))
    waiter.start()
    while int.from_bytes(memoryview_of(words, 68), "little") != 1:
        assert waiter.is_alive()
        time.sleep(0.001)
    assert words.add(64, 1, 1)
    waiter.join()
    assert woken == [True]
    words.close()


def memoryview_of(words: SharedWords, offset: int) -> bytes:
    """Read four bytes of the mapping through /proc/self/mem."""
    with open("/proc/self/mem", "rb", buffering=0) as memory:
        return os.pread(memory.fileno(), 4, words.address + offset)


def test_futex_addition_is_exact_up_to_its_maximum(words: SharedWords) -> None:
    assert words.add(0, ADD_MAX)
    assert words.add(0, ADD_MAX)
    assert words.add(0, -1)
    assert words.equals(0, 2 * ADD_MAX - 1)
    assert not words.equals(0, 2 * ADD_MAX)
    assert words.clear(0)
    assert words.equals(0, 0)
    words.close()
    words.close()


def test_futex_survives_a_truncated_mapping(tmp_path: Path) -> None:
    """Touching the truncated page directly kills the process; accessing it by futex does not."""
    script = """
import ctypes, faulthandler, mmap, os, sys
from unisono.engine.ipc.shm_ring import SharedWords
from unisono._os.linux.syscalls import memfd_create
faulthandler.disable()
fd = memfd_create("page")
os.ftruncate(fd, mmap.PAGESIZE)
words = SharedWords(fd, mmap.PAGESIZE)
os.ftruncate(fd, 0)
if sys.argv[1] == "futex":
    assert not words.add(0, 1, 1) and not words.equals(0, 0) and not words.clear(0)
else:
    ctypes.c_int.from_address(words.address).value
"""
    path = tmp_path / "truncate.py"
    path.write_text(script)
    runs = {way: forked.run(path, way).returncode for way in ("futex", "touch")}
    assert runs["futex"] == 0
    assert runs["touch"] < 0
