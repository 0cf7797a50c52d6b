"""The points on which Patroni's own stores differ from each other. Needs Patroni."""

import signal

import pytest
from patroni.dcs import get_dcs
from patroni.exceptions import DCSError

from tests.contrib.url_table import check_urls
from tests.rigs.processes.members import members
from tests.rigs.processes.programs import wait_until
from unisono.testing import Store


@pytest.fixture
def cluster():
    with members(1) as running:
        yield running


def store(cluster, name, **settings):
    return get_dcs({"unisono": {"members": cluster.sockets}, "scope": "s", "name": name} | settings)


def test_leader_cannot_renew_a_key_that_another_node_has_taken(cluster):
    first, second = store(cluster, "first"), store(cluster, "second")
    assert first.attempt_to_acquire_leader()
    assert not second.attempt_to_acquire_leader()
    seen = first.get_cluster()
    assert first.update_leader(seen, None) and first.update_leader(seen, None)
    assert second.take_leader()
    assert not first.update_leader(seen, None)
    assert not first.delete_leader(seen.leader)
    assert second.get_cluster().leader.name == "second"


def test_expiry_of_the_leader_key_wakes_the_replicas(cluster):
    leader, replica = store(cluster, "leader", ttl=3), store(cluster, "replica")
    assert leader.attempt_to_acquire_leader()
    while replica.get_cluster().leader is not None:
        assert replica.watch(None, 90)
    assert replica.attempt_to_acquire_leader()


def test_leader_key_outlasts_its_ttl_on_a_fast_clock():
    with Store() as running:
        dcs = get_dcs({"unisono": {"members": running.url}, "scope": "s", "name": "a", "ttl": 9000})
        assert dcs.attempt_to_acquire_leader()
        running.advance(9800)
        assert dcs.update_leader(dcs.get_cluster(), None)
        running.advance(9800)
        assert dcs.get_cluster().leader.name == "a"
        running.advance(200)
        assert dcs.get_cluster().leader is None


def test_stale_version_is_refused_after_delete_and_recreate(cluster):
    dcs = store(cluster, "first")
    version = dcs.set_sync_state_value("{}")
    assert dcs.delete_sync_state(version)
    assert dcs.set_sync_state_value("{}")
    assert dcs.set_sync_state_value("{}", version) is False
    assert not dcs.delete_sync_state(version)


def test_initialize_updates_only_an_existing_key(cluster):
    dcs = store(cluster, "first")
    assert not dcs.initialize(create_new=False, sysid="1")
    assert dcs.initialize() and not dcs.initialize()
    assert dcs.initialize(create_new=False, sysid="1")
    assert dcs.get_cluster().initialize == "1"


def test_outage_is_an_error_and_leaves_no_bid_behind(cluster):
    dcs = store(cluster, "first")
    dcs.get_cluster()
    dcs.set_retry_timeout(1)
    cluster.members[0].process.send_signal(signal.SIGSTOP)
    for call in (dcs.attempt_to_acquire_leader, dcs.get_cluster):
        with pytest.raises(DCSError):
            call()
    assert not dcs.touch_member({"state": "running"})
    cluster.members[0].process.send_signal(signal.SIGCONT)
    wait_until(lambda: dcs.touch_member({"state": "running"}))
    dcs.set_retry_timeout(60)
    assert dcs.get_cluster().leader is None


def test_urls() -> None:
    check_urls(lambda url: get_dcs({"unisono": {"members": url}, "scope": "s", "name": "a"}))
