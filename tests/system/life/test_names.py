"""Tests that no path is derived from a PID (BB1) and that squatted paths are harmless (BB4)."""

import os
import re
import shutil
from pathlib import Path

import pytest

from tests.system.life import listing
from tests.system.life.daemons import DaemonSetup
from tests.system.life.sandbox import PIDS_MIN, reap, run_in_sandbox
from tests.system.life.squatting import KINDS, PATH_TEMPLATES, PROGRAMS, VICTIM, squat

pytestmark = pytest.mark.root


TIME_AND_NONCE = re.compile(
    r"-\d{8}T\d{6}\.\d{6}Z-[0-9a-f]{16}(?=\.(dump|qb)$)|-[0-9a-f]{32}-[0-9a-f]{8}(?=-\w+\.qb$)"
)
"""The part of a dump's or save's name whose digits can equal a PID by chance."""


def _named_after_a_pid(pids: set[int]) -> list[str]:
    """Return the paths that contain one of `pids`."""
    names = [TIME_AND_NONCE.sub("", path) for path in listing.files()]
    return [name for name in names if {int(n) for n in re.findall(r"\d+", name)} & pids]


def pid_derived_paths() -> list[list[str]]:
    """Return the PID-derived paths found after start-up, a request and a kill, in both modes."""
    for _ in range(400):  # Advance the PIDs past the small numbers in file names.
        pid = os.fork()
        if pid == 0:
            os._exit(0)
        os.waitpid(pid, 0)
    results = []
    setup = DaemonSetup("/run/one")
    for start in (setup.start, setup.start_foreground):
        daemon = start()
        near = set(range(os.getpid() + 300, daemon.pid + 20))
        results.append(_named_after_a_pid(near))
        assert listing.memfds(), "the recorder is not running"
        setup.status()
        results.append(_named_after_a_pid(near))
        daemon.send(9)
        daemon.wait()
        reap()
        results.append(_named_after_a_pid(near))
    return results


def test_bb1_no_file_is_named_after_a_pid() -> None:
    assert run_in_sandbox(pid_derived_paths) == [[]] * 6


def run_with_squatted_paths(kind: str) -> list[object]:
    """Squat on all predictable paths, run the daemon in each mode and report any changes."""
    Path(VICTIM).write_text("precious")
    before = squat(kind, PIDS_MIN)
    setup = DaemonSetup("/run/one")
    statuses = [setup.start().stop(), setup.start_foreground().stop(), setup.probe("-t").status]
    changed = listing.files("/dev/shm", "/tmp") != before
    return [statuses, changed, Path(VICTIM).read_text(), len(before)]


@pytest.mark.parametrize("kind", KINDS)
def test_bb4_squatted_paths_do_not_affect_start_or_stop(kind: str) -> None:
    statuses, changed, victim, count = run_in_sandbox(run_with_squatted_paths, kind, pids=PIDS_MIN)
    assert statuses == [0, 0, 0]
    assert not changed
    assert victim == "precious"
    assert count >= len(PATH_TEMPLATES) * len(PROGRAMS) * PIDS_MIN


def run_with_corosync_dumps() -> list[int]:
    """Run the daemon in a state directory whose entries are named like Corosync's dumps."""
    setup = DaemonSetup("/run/one")
    setup.instance.mkdir(mode=0o755)
    (setup.instance / "fdata").symlink_to(VICTIM)
    for pid in range(2, PIDS_MIN):
        (setup.instance / f"fdata-{pid}").mkdir()
    statuses = [setup.start().stop(), setup.start_foreground().stop()]
    kept = len(list(setup.instance.glob("fdata*")))
    shutil.rmtree(setup.instance)
    return [*statuses, kept]


def test_bb4_existing_corosync_dumps_are_preserved() -> None:
    assert run_in_sandbox(run_with_corosync_dumps, pids=PIDS_MIN) == [0, 0, PIDS_MIN - 1]
