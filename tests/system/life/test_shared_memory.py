"""Tests that the daemon works if /dev/shm is full, read-only, noexec or missing (BB5)."""

import os

import pytest

import unisono.blocking
from tests.system.life import listing
from tests.system.life.daemons import DaemonSetup
from tests.system.life.sandbox import NOEXEC, READ_ONLY, mount, run_in_sandbox, unmount

pytestmark = pytest.mark.root


def _inject_fault(fault: str) -> None:
    unmount("/dev/shm")
    match fault:
        case "full":
            mount("tmpfs", "/dev/shm", "size=4k")
            with open("/dev/shm/filler", "wb") as file:
                file.write(bytes(4096))
        case "read-only":
            mount("tmpfs", "/dev/shm", flags=READ_ONLY)
        case "not executable":
            mount("tmpfs", "/dev/shm", flags=NOEXEC)
        case "absent":
            mount("tmpfs", "/dev")
            for name, minor in (("null", 3), ("urandom", 9)):
                os.mknod(f"/dev/{name}", 0o20666, os.makedev(1, minor))


def run_with_broken_shm(fault: str) -> list[object]:
    """For each start mode, report whether the recorder and a client worked, and the exit status."""
    _inject_fault(fault)
    setup = DaemonSetup("/run/one")
    results: list[object] = []
    for start in (setup.start, setup.start_foreground):
        daemon = start()
        recorded = len([item for item in listing.memfds() if "unisono" in item])
        with unisono.blocking.connect(setup.instance) as node, node.group("g") as group:
            group.send(b"hello")
            events = [group.next(timeout=10), group.next(timeout=10)]
        served = any(isinstance(item, unisono.Message) for item in events)
        results.append([recorded >= 2, served, daemon.stop()])
    return results


@pytest.mark.parametrize("fault", ["full", "read-only", "not executable", "absent"])
def test_bb5_daemon_serves_clients_without_usable_dev_shm(fault: str) -> None:
    assert run_in_sandbox(run_with_broken_shm, fault) == [[True, True, 0]] * 2
