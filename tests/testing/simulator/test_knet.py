"""Simulated runs over knet, including faults and live key changes."""

from collections import Counter
from collections.abc import Iterable

import pytest

from tests.simulation.checkers import knet_checkers
from tests.simulation.knet_cluster import KnetCluster
from tests.simulation.knet_node import KnetOptions
from tests.simulation.plan import KNET, SECURE, draw_plan
from tests.simulation.report import explain
from tests.simulation.run import Request, run_seed
from unisono._base.ids import MS, SECOND, NodeId
from unisono.engine.net.knet.crypto import KeySlots
from unisono.testing.simulator.checkers import ring_checkers
from unisono.testing.simulator.cluster import ring_settings
from unisono.testing.simulator.network import NetworkOptions

ONE, TWO, THREE = NodeId(1), NodeId(2), NodeId(3)
QUIET_NETWORK = NetworkOptions(delay_min_ns=50_000, delay_mean_ns=10_000)


def formed_cluster(options: KnetOptions) -> KnetCluster:
    """Return a three-node knet cluster that has formed a ring."""
    cluster = KnetCluster(
        (ONE, TWO, THREE),
        seed="test",
        settings=ring_settings(500),
        options=QUIET_NETWORK,
        checkers=[*ring_checkers(), *knet_checkers(is_fault_free=True, has_clear=options.is_clear)],
        knet_options=options,
    )
    for node in cluster.nodes:
        cluster.start(node)
    assert cluster.run_until_converged(cluster.now + 5 * SECOND)
    return cluster


@pytest.mark.parametrize("mode", ["passive", "active", "rr"])
@pytest.mark.parametrize("hash_name", ["none", "sha256"])
def test_ring_forms_within_a_second_and_delivers_once(mode: str, hash_name: str) -> None:
    cipher = "none" if hash_name == "none" else "aes256"
    cluster = formed_cluster(KnetOptions(links=2, link_mode=mode, cipher=cipher, hash=hash_name))
    assert cluster.now < SECOND
    for node in cluster.nodes:
        cluster.send(node, 5_000, safe=True)
        cluster.send(node, 50, safe=False)
    assert cluster.run_until_settled(cluster.now + 5 * SECOND)
    cluster.conclude()


def test_closed_port_of_a_killed_daemon_does_not_shorten_the_timeouts() -> None:
    cluster = formed_cluster(KnetOptions())
    killed_at = cluster.now
    cluster.kill(THREE)
    assert cluster.run_until_converged(cluster.now + 5 * SECOND)
    assert SECOND < cluster.now - killed_at < 1_300 * MS


def run_seeds(seeds: Iterable[int], profile: str = "") -> None:
    outcomes = [run_seed(Request(seed, stack=KNET, profile=profile)) for seed in seeds]
    failed = [explain(outcome) for outcome in outcomes if not outcome.ok]
    assert not failed, "\n".join(failed)


@pytest.mark.long
def test_knet_fault_profile_violates_no_property() -> None:
    run_seeds([3], "knet")


@pytest.mark.long
def test_switch_from_plaintext_to_hmac_loses_no_message() -> None:
    """With this seed, the others switch before node 5 has applied the reload."""
    run_seeds([335])


@pytest.mark.long
def test_key_change_causes_no_view_change_or_duplicate(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    done: Counter[bool] = Counter()

    def switch(slots: KeySlots) -> bool:
        changed = original(slots)
        done[changed] += 1
        return changed

    original = KeySlots.switch
    monkeypatch.setattr(KeySlots, "switch", switch)
    run_seeds([3], "knet_keys")
    assert done[True] > 2


@pytest.mark.long
def test_knet_plans_are_opt_in_and_cover_all_settings() -> None:
    assert KNET not in {draw_plan(Request(seed)).stack for seed in range(40)}
    plans = [draw_plan(Request(seed, stack=KNET)) for seed in range(60)]
    assert {plan.knet_options.links for plan in plans} == {1, 2, 3}
    assert {plan.knet_options.link_mode for plan in plans} == {"passive", "active", "rr"}
    assert {plan.knet_options.hash for plan in plans} >= {"none", "sha1", "sha256"}
    assert {"knet", "knet_keys"} <= {plan.profile for plan in plans}
    assert not {plan.profile for plan in plans} & {"links", "keys", "secure_attacks"}
    assert draw_plan(Request(7, stack=SECURE)).knet_options == KnetOptions()
