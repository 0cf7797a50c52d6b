"""Tests for identifying the peer of a Unix socket."""

import errno
import os
import socket
import subprocess
import sys

import pytest

from tests.support.descriptors import descriptors_left
from unisono.ais.daemon.admission import describe_peer, is_running, maps_all_uids
from unisono.ais.wire.objects import CredentialFlag, Principal

CLIENT = """
import os, socket, sys
uid, gid, groups = int(sys.argv[2]), int(sys.argv[3]), [int(each) for each in sys.argv[4].split()]
os.setgroups(groups); os.setgid(gid); os.setuid(uid)
with socket.socket(socket.AF_UNIX) as stream:
    stream.connect(sys.argv[1])
    stream.recv(1)
"""


def test_describes_the_current_process() -> None:
    one, other = socket.socketpair()
    with one, other:
        first, second = describe_peer(one, 1), describe_peer(other, 1)
    assert first == second
    assert (first.pid, first.uid, first.gid) == (os.getpid(), os.geteuid(), os.getegid())
    assert set(first.groups) == set(os.getgroups())
    assert first.process
    assert not first.flags & CredentialFlag.FOREIGN_NAMESPACE
    assert isinstance(maps_all_uids(), bool)


def test_no_descriptor_leaks_on_emfile(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refuse(_value: int) -> int:
        raise OSError(errno.EMFILE, "too many")

    one, other = socket.socketpair()
    with one, other:
        monkeypatch.setattr(os, "eventfd", refuse)
        before = os.listdir("/proc/self/fd")
        assert describe_peer(one, 1).process
        assert os.listdir("/proc/self/fd") == before


@pytest.mark.root
def test_reports_credentials_and_groups_of_another_user() -> None:
    many = " ".join(map(str, range(1000, 1300)))
    found = []
    with socket.socket(socket.AF_UNIX) as listener:
        where = f"\0unisono-test-{os.getpid()}"
        listener.bind(where)
        listener.listen()
        for groups in ("7 5", many):
            argv = [sys.executable, "-c", CLIENT.replace("sys.argv[1]", repr(where)), "x", "1234"]
            with subprocess.Popen([*argv, "99", groups]) as client:
                stream, _ = listener.accept()
                with stream:
                    found.append(describe_peer(stream, 1))
                    assert found[-1].pid == client.pid
    first, second = found
    assert (first.uid, first.gid, first.groups, first.flags) == (1234, 99, (5, 7), 0)
    assert (second.uid, second.gid, second.groups) == (1234, 99, ())
    assert second.flags == CredentialFlag.GROUPS_TRUNCATED
    assert isinstance(first, Principal)
    assert first.process != second.process


def test_process_is_not_taken_for_dead_for_lack_of_descriptors() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        peer = describe_peer(ours, 1)
    assert not is_running(peer.pid, peer.process + 1)
    with descriptors_left(0):
        assert is_running(peer.pid, peer.process)
