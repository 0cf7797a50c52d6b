"""Tests of the sandbox's isolation and PID reuse."""

import os

import pytest

from tests.system.life.sandbox import PIDS_MIN, run_in_sandbox, set_next_pid, use_pids_up_to

pytestmark = pytest.mark.root
FORKS = {True: 300, False: 12}


def fork_repeatedly(is_chosen: bool) -> list[int]:
    pids = []
    for number in range(FORKS[is_chosen]):
        if number % 3 == 0:
            (set_next_pid if is_chosen else use_pids_up_to)(350)
        pid = os.fork()
        if pid == 0:
            os._exit(0)
        os.waitpid(pid, 0)
        pids.append(pid)
    return pids


@pytest.mark.parametrize("is_chosen", [True, False])
@pytest.mark.slow
def test_pids_can_be_limited_and_reused(is_chosen: bool) -> None:
    pids = run_in_sandbox(fork_repeatedly, is_chosen, pids=PIDS_MIN)
    assert max(pids) < PIDS_MIN
    assert pids[::3] == [350] * (FORKS[is_chosen] // 3)


def list_sandbox() -> dict[str, list[str]]:
    return {path: os.listdir(path) for path in ("/dev/shm", "/run")} | {"me": [str(os.getpid())]}


def test_sandbox_hides_host_files_and_processes() -> None:
    assert run_in_sandbox(list_sandbox) == {"/dev/shm": [], "/run": [], "me": ["1"]}
