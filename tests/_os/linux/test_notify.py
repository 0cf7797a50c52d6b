"""Tests for sd_notify messages, with the test acting as the service manager."""

import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cases import in_one_test
from unisono._os.linux.notify import Notifier


@pytest.fixture(params=["file", "abstract"])
def manager(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[socket.socket, str]]:
    name = str(tmp_path / "notify")
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    listener.settimeout(5)
    listener.bind(name if request.param == "file" else "\0" + name)
    yield listener, name if request.param == "file" else "@" + name
    listener.close()


def test_manager_receives_notifications(
    manager: tuple[socket.socket, str],
) -> None:
    listener, name = manager
    notifier = Notifier({"NOTIFY_SOCKET": name})
    notifier.ready("3 members\nREADY=0")
    notifier.alive()
    notifier.stopping()
    received = [listener.recv(4096).decode() for _ in range(3)]
    assert received == [
        "READY=1\nSTATUS=3 members READY=0",
        "WATCHDOG=1",
        "STOPPING=1\nSTATUS=Stopped",
    ]


def test_variables_are_removed_from_the_environment() -> None:
    environ = {"NOTIFY_SOCKET": "/x", "WATCHDOG_USEC": "2000000", "WATCHDOG_PID": "1", "A": "b"}
    Notifier(environ)
    assert environ == {"A": "b"}


@in_one_test(
    ("environ", "seconds"),
    [
        ({}, None),
        ({"WATCHDOG_USEC": "2500000"}, 2.5),
        ({"WATCHDOG_USEC": "2500000", "WATCHDOG_PID": str(os.getpid())}, 2.5),
        ({"WATCHDOG_USEC": "2500000", "WATCHDOG_PID": "1"}, None),
        ({"WATCHDOG_USEC": "0"}, None),
        ({"WATCHDOG_USEC": "soon"}, None),
    ],
)
def test_watchdog_applies_only_to_the_named_process(
    environ: dict[str, str], seconds: float | None
) -> None:
    assert Notifier(dict(environ)).watchdog_seconds == seconds


@pytest.mark.parametrize("name", ["", "relative", "/nobody/listens", "@nobody/listens"])
def test_missing_manager_is_ignored(name: str) -> None:
    notifier = Notifier({"NOTIFY_SOCKET": name})
    notifier.ready("")
    notifier.stopping()


def test_full_socket_does_not_block_the_sender(
    manager: tuple[socket.socket, str],
) -> None:
    _, name = manager
    notifier = Notifier({"NOTIFY_SOCKET": name})
    for _ in range(10_000):
        notifier.alive()
