"""Hosts that answer as one, on both daemons: never "off" for a machine whose process is left."""

import shutil
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.interop.fencing_cluster import OFF, ON, FencingCluster
from tests.interop.lab import Lab
from unisono._fencing.daemon.virtd_peer import LOOK_SECONDS

TOOLS = ("fence_xvm", "qemu-system-x86_64")


@pytest.fixture(autouse=True)
def tools() -> None:
    if missing := [tool for tool in TOOLS if not shutil.which(tool)]:
        pytest.skip(f"make setup, as root; not installed: {missing}")


@pytest.mark.parametrize("kinds", ["uuu", pytest.param("ccc", marks=pytest.mark.slow)])
def test_machine_when_its_host_dies_then_off_only_after_the_host_was_fenced(
    laboratory: Callable[..., Lab], kinds: str
) -> None:
    with FencingCluster(laboratory, kinds) as cluster:
        cluster.start_machine("web1", 3)
        cluster.start_machine("web2", 2)
        assert cluster.ask("status", "web1") == ON
        assert cluster.ask("off", "web2") == 0
        assert not cluster.runs("web2")
        cluster.fenced_at(3, time.time() - 2)
        cluster.kill(3)
        cluster.ask_in_vain("off", "web1", "about web1: it may run on host3, which is lost")
        assert cluster.confirm(1, "host2", "--yes").returncode == 1
        refused = cluster.confirm(1, "host3")
        assert (refused.returncode, "web1" in refused.stderr) == (1, True)
        cluster.fenced_at(3, time.time())
        assert cluster.ask("off", "web1") == 0
        assert cluster.ask("status", "web1") == OFF
        assert cluster.ask("status", "nobody") == 1


def test_machine_when_switched_by_hand_then_whichever_host_answers(
    laboratory: Callable[..., Lab],
) -> None:
    with FencingCluster(laboratory, "uuu") as cluster:
        cluster.start_machine("web1", 3)
        assert cluster.ask("status", "web1") == ON  # from now on all hosts list it
        for _ in range(2):
            asked = cluster.fence("status", "web1")
            assert asked.stdout.startswith("web1 is on"), asked.stderr
        assert cluster.ask_one("status", "web1", 2) == ON  # the other hosts give way
        asked = cluster.fence("off", "web1")
        assert "was on, and is off now" in asked.stdout, asked.stderr
        assert not cluster.runs("web1")


def test_machine_when_its_host_dies_during_or_after_a_request_then_off_only_once_it_is_certain(
    laboratory: Callable[..., Lab],
) -> None:
    with FencingCluster(laboratory, "uuu") as cluster, ThreadPoolExecutor(1) as agent:
        cluster.start_machine("web1", 3)
        cluster.start_machine("web2", 3)
        assert cluster.ask("off", "web2") == 0
        cluster.machines["web1", 3].send_signal(signal.SIGSTOP)  # it does not quit
        asked = agent.submit(cluster.ask, "off", "web1")
        time.sleep(1)
        assert not asked.done()
        cluster.kill(3)
        # It may have been started again.
        cluster.ask_in_vain("status", "web2", "about web2: it may run on host3, which is lost")
        assert not asked.done() or asked.result() != 0
        cluster.fenced_at(3, time.time())
        assert cluster.ask("off", "web1") == 0
        assert cluster.ask("status", "web2") == OFF


@pytest.mark.parametrize("kinds", ["uuu", pytest.param("ccc", marks=pytest.mark.slow)])
def test_machine_when_its_host_is_cut_off_then_no_answer_from_either_side(
    laboratory: Callable[..., Lab], kinds: str
) -> None:
    with FencingCluster(laboratory, kinds) as cluster:
        cluster.start_machine("web1", 3)
        assert cluster.ask("status", "web1") == ON
        cluster.network.partition(3)
        cluster.ask_in_vain("off", "web1", "about web1: it may run on host3, which is lost")
        cluster.network.partition(3, cluster.agent)
        cluster.ask_in_vain("off", "web1", "is answered: this part of the cluster has no quorum")
        assert cluster.runs("web1")
        cluster.network.heal()
        assert cluster.ask("off", "web1") == 0
        assert not cluster.runs("web1")


def test_machine_when_it_moves_then_off_means_that_it_is_left_nowhere(
    laboratory: Callable[..., Lab],
) -> None:
    with FencingCluster(laboratory, "uuu") as cluster:
        for number, delay in enumerate((0, 0.003, 0.01, 0.05, 0.3)):
            name = f"web{number}"
            cluster.start_machine(name, 1)
            assert cluster.ask("status", name) == ON
            cluster.move_machine(name, 1, 2)
            time.sleep(delay)
            assert cluster.ask("off", name) == 0, cluster.log(3).read_text()
            assert not cluster.runs(name)


def test_hosts_when_one_of_them_has_fence_virtd_then_each_side_reaches_the_others_machines(
    laboratory: Callable[..., Lab],
) -> None:
    if not shutil.which("fence_virtd"):
        pytest.skip("make setup, as root; not installed: fence_virtd")
    with FencingCluster(laboratory, "ccc", virtd=3) as cluster:
        cluster.start_machine("web1", 1)
        cluster.start_machine("web2", 2)
        time.sleep(LOOK_SECONDS)  # for fence_virtd a machine is off that it has not heard of
        cluster.start_virtd()
        assert cluster.ask("off", "test") == 0
        assert cluster.ask("status", "test") == OFF
        assert cluster.ask("off", "web1") == 0
        assert not cluster.runs("web1")
        assert cluster.ask("off", "web2", key="/run/virtd_key") == 0
        assert not cluster.runs("web2")


def test_machine_when_fence_virtd_only_has_its_definition_then_not_off_while_its_host_is_lost(
    laboratory: Callable[..., Lab],
) -> None:
    if not shutil.which("fence_virtd"):
        pytest.skip("make setup, as root; not installed: fence_virtd")
    with FencingCluster(laboratory, "ccc", virtd=3) as cluster:
        cluster.start_virtd()
        assert cluster.ask("off", "test") == 0
        cluster.start_machine("test", 1)
        assert cluster.ask("status", "test") == ON
        cluster.network.partition(1)
        for action in ("status", "off"):
            cluster.ask_in_vain(action, "test", "no answer yet about test: it may run on")
        assert cluster.runs("test")
