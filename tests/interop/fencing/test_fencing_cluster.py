"""Cluster mode on unisonod and Corosync: a VM with a live process is never reported off."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.interop.fencing.fencing_cluster import OFF, ON, TRIES_MAX, FencingCluster
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.ring import UNISONO, MakeLab
from tests.rigs.processes.programs import wait_until
from unisono.fencing.daemon.virtd_peer import POLL_INTERVAL_SECONDS

TOOLS = ("fence_xvm", "qemu-system-x86_64")
TEST_DRIVER_UUID = "6695eb01-f6a4-8304-79aa-97f2502e193f"


@pytest.fixture(autouse=True)
def tools() -> None:
    skip_without(*TOOLS)


@pytest.mark.parametrize("kinds", ["uuu", pytest.param("ccc", marks=pytest.mark.slow)])
def test_vm_on_dead_host_is_off_only_after_fencing(make_lab: MakeLab, kinds: str) -> None:
    with FencingCluster(make_lab, kinds) as cluster:
        cluster.start_machine("web1", 3)
        cluster.start_machine("web2", 2)
        assert cluster.ask("status", "web1") == ON
        survived_at = time.time()
        assert cluster.ask("off", "web2") == 0
        assert not cluster.runs("web2")
        time.sleep(4)  # the time at which a host was last alive lags by about 2 s
        cluster.fenced_at(3, survived_at)
        cluster.kill(3)
        cluster.expect_no_response(
            "off", "web1", "for web1: the VM may be running on host3, which is lost"
        )
        assert "run `unisono fence confirm host3`" in cluster.fence("check", "web1").stdout
        assert cluster.confirm(1, "host2", "--yes").returncode == 1
        for _ in range(TRIES_MAX):
            refused = cluster.confirm(1, "host3")
            if "at the moment" not in refused.stderr:  # a busy machine can make the ring re-form
                break
            time.sleep(1)
        assert (refused.returncode, "web1" in refused.stderr) == (1, True), refused.stderr
        cluster.fenced_at(3, time.time())
        assert cluster.ask("off", "web1") == 0
        assert cluster.ask("status", "web1") == OFF
        assert cluster.ask("status", "nobody") == 1
        cluster.network.heal()  # the host is back, but not in the ring
        assert cluster.ask("status", "web1", 3) not in (ON, OFF)  # a timeout has several codes
        cluster.wait_for_any("node 3 responds again")
        cluster.network.partition(3)  # the old fencing must not count a second time
        cluster.expect_no_response("off", "web1", "for web1: the VM may be running on host3")


@pytest.mark.slow
def test_fence_cli_works_whichever_host_responds(make_lab: MakeLab) -> None:
    with FencingCluster(make_lab, "uuu") as cluster:
        cluster.start_machine("web1", 3)
        assert cluster.ask("status", "web1") == ON  # now all hosts list it
        for _ in range(2):
            asked = cluster.fence("status", "web1")
            assert asked.stdout.startswith("web1 is on"), asked.stderr
        assert cluster.ask_one("status", "web1", 2) == ON  # the other hosts release it
        asked = cluster.fence("off", "web1")
        assert "was on and is now off" in asked.stdout, asked.stderr
        assert not cluster.runs("web1")


def test_host_failure_during_request_delays_response_until_fencing(make_lab: MakeLab) -> None:
    with FencingCluster(make_lab, "uuu") as cluster, ThreadPoolExecutor(1) as agent:
        cluster.start_machine("web1", 3)
        cluster.start_machine("web2", 3)
        assert cluster.ask("off", "web2") == 0
        cluster.machines["web1", 3].send_signal(signal.SIGSTOP)  # so that it ignores quit
        asked = agent.submit(cluster.ask_beside, "off", "web1")
        time.sleep(1)
        assert not asked.done()
        cluster.kill(3)
        # web2 might have been restarted before the host was lost.
        cluster.expect_no_response(
            "status", "web2", "for web2: the VM may be running on host3, which is lost"
        )
        assert not asked.done() or asked.result() != 0
        cluster.fenced_at(3, time.time())
        assert cluster.ask("off", "web1") == 0
        assert cluster.ask("status", "web2") == OFF


@pytest.mark.parametrize("kinds", ["uuu", pytest.param("ccc", marks=pytest.mark.slow)])
def test_neither_partition_responds_for_isolated_vm(make_lab: MakeLab, kinds: str) -> None:
    with FencingCluster(make_lab, kinds) as cluster:
        cluster.start_machine("web1", 3)
        assert cluster.ask("status", "web1") == ON
        cluster.network.partition(3)
        cluster.expect_no_response(
            "off", "web1", "for web1: the VM may be running on host3, which is lost"
        )
        cluster.network.partition(3, cluster.agent)
        cluster.expect_no_response(
            "off", "web1", "not answering requests: this partition has no quorum"
        )
        assert cluster.runs("web1")
        cluster.network.heal()
        assert cluster.ask("off", "web1") == 0
        assert not cluster.runs("web1")


@pytest.mark.slow
def test_vm_that_has_left_waits_until_it_is_confirmed(make_lab: MakeLab) -> None:
    remedy = "`unisono fence confirm --vm web`"
    with FencingCluster(make_lab, "uuu") as cluster:
        cluster.start_machine("web", 1)
        assert cluster.ask("status", "web") == ON
        cluster.network.host(cluster.agent).path("/run/machines").mkdir()
        cluster.move_machine("web", 1, cluster.agent)
        wait_until(lambda: cluster.execute("web", 1, "query-migrate")["status"] == "completed")
        assert cluster.ask("off", "web", 5) not in (ON, OFF)
        cluster.wait_for_any(remedy)
        cluster.kill(3)
        wait_until(lambda: cluster.confirm(2, "host3", "--yes").returncode == 0)
        assert cluster.ask("off", "web", 5) not in (ON, OFF)
        assert cluster.machines["web", cluster.agent].poll() is None
        assert remedy in cluster.fence("check", "web").stdout
        assert remedy in cluster.lab.run(2, UNISONO, "doctor", "--instance", "/run/fenced").stdout
        cluster.machines["web", cluster.agent].kill()
        assert cluster.confirm(2, "--vm=web", "--yes").returncode == 0
        assert cluster.ask("status", "web") == OFF


def test_off_stops_migrating_vm_on_both_hosts(make_lab: MakeLab) -> None:
    with FencingCluster(make_lab, "uuu") as cluster:
        for number, delay in enumerate((0, 0.003, 0.01, 0.05, 0.3)):
            name = f"web{number}"
            cluster.start_machine(name, 1)
            assert cluster.ask("status", name) == ON
            cluster.move_machine(name, 1, 2)
            time.sleep(delay)
            assert cluster.ask("off", name) == 0, cluster.log(3).read_text()
            assert not cluster.runs(name)


def test_mixed_cluster_with_fence_virtd_fences_both_ways(make_lab: MakeLab) -> None:
    skip_without("fence_virtd")
    with FencingCluster(make_lab, "ccc", virtd=3) as cluster:
        cluster.start_machine("web1", 1)
        cluster.start_machine("web2", 2)
        time.sleep(POLL_INTERVAL_SECONDS)  # fence_virtd reports unannounced VMs as off
        cluster.start_virtd()
        assert cluster.ask("off", "test") == 0
        assert cluster.ask("status", "test") == OFF
        assert cluster.ask("off", "web1") == 0
        assert not cluster.runs("web1")
        assert cluster.ask("off", "web2", key="/run/virtd_key") == 0
        assert not cluster.runs("web2")


@pytest.mark.slow
def test_mixed_cluster_with_fence_virtd_recovers_from_restarts(make_lab: MakeLab) -> None:
    skip_without("fence_virtd")
    with FencingCluster(make_lab, "ccc", virtd=3) as cluster:
        cluster.start_machine("web1", 1)
        cluster.start_virtd()
        cluster.lab.kill(1)
        cluster.lab.start(1, client=False)
        assert cluster.ask_one("status", "test", 1) == ON  # host 1 has rejoined both groups
        cluster.daemons[3].kill()
        cluster.daemons[3].wait()
        cluster.start_virtd()
        assert cluster.ask("off", "web1", key="/run/virtd_key") == 0
        assert not cluster.runs("web1")
        assert cluster.ask_one("off", "test", 1) == 0
        assert cluster.ask("status", "test") == OFF


def test_definition_on_fence_virtd_does_not_prove_vm_off(make_lab: MakeLab) -> None:
    skip_without("fence_virtd")
    with FencingCluster(make_lab, "ccc", virtd=3) as cluster:
        cluster.start_virtd()
        assert cluster.ask("off", "test") == 0
        cluster.start_machine("test", 1, uuid=TEST_DRIVER_UUID)
        assert cluster.ask("status", "test") == ON
        cluster.network.partition(1)
        for action in ("status", "off"):
            cluster.expect_no_response(
                action, "test", "response for test: the VM may be running on"
            )
        assert cluster.runs("test")
