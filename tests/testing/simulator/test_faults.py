"""Tests for the effect of each fault on nodes and links, and for fault planning."""

from dataclasses import replace
from random import Random
from typing import Any

import pytest

from tests.simulation.attacked_cluster import AttackedCluster
from tests.simulation.attacks import ATTACKS
from tests.simulation.byzantine_cluster import ByzantineCluster
from tests.simulation.campaign_cluster import CampaignCluster
from tests.simulation.checkers import secure_checkers
from tests.simulation.clients import SimulatedIpc
from tests.simulation.datagram_crafting import forge
from tests.simulation.fault import Fault, FaultGenerator, FaultWindow
from tests.simulation.fault_generators import GENERATORS
from tests.simulation.fault_profiles import load_fault_profiles
from tests.simulation.faults import (
    _VERBS,
    apply,
    is_byzantine,
    plan_faults,
)
from tests.simulation.gray.generators import GRAY_FAULTS
from tests.simulation.knet_cluster import KnetCluster
from tests.simulation.knet_faults import KNET_FAULTS
from tests.simulation.knet_node import KnetOptions
from tests.simulation.process_faults import BYZANTINE_FAULTS
from tests.simulation.workload import (
    CLIENT_VERBS,
    ClientAction,
    Workload,
    plan_clients,
    plan_messages,
)
from tests.support.cases import in_one_test, one_in
from unisono._base.ids import MS, SECOND, NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.ring_interface import SendAll
from unisono.engine.services import ServiceManager
from unisono.testing.simulator import trace
from unisono.testing.simulator.checkers import (
    BoundedQueues,
    Liveness,
    group_checkers,
    ring_checkers,
)
from unisono.testing.simulator.cluster import engine_settings, ring_settings
from unisono.testing.simulator.network import Inlet, NetworkOptions
from unisono.testing.simulator.node import SYNC
from unisono.testing.simulator.secure_cluster import SecureOptions

ONE, TWO, THREE, FOUR = (NodeId(number) for number in range(1, 5))
QUIET = NetworkOptions(delay_min_ns=100_000, delay_mean_ns=0)


def build(*nodes: NodeId, strict: bool = True) -> CampaignCluster:
    cluster = ByzantineCluster(
        nodes or (ONE, TWO, THREE),
        seed="faults",
        settings=ring_settings(200),
        options=QUIET,
        checkers=ring_checkers() if strict else [Liveness(), BoundedQueues()],
    )
    for node in cluster.nodes:
        cluster.start(node)
    assert cluster.run_until_converged(2 * SECOND)
    return cluster


def build_knet() -> CampaignCluster:
    cluster = KnetCluster(
        (ONE, TWO, THREE, FOUR),
        seed="faults",
        settings=ring_settings(200),
        options=QUIET,
        checkers=ring_checkers(),
        knet_options=KnetOptions(links=2),
    )
    for node in cluster.nodes:
        cluster.start(node)
    assert cluster.run_until_converged(2 * SECOND)
    return cluster


def build_secure() -> CampaignCluster:
    cluster = AttackedCluster(
        (ONE, TWO, THREE, FOUR),
        seed="faults",
        settings=ring_settings(200),
        options=QUIET,
        checkers=ring_checkers() + secure_checkers(),
        secure_options=SecureOptions(links=2),
    )
    for node in cluster.nodes:
        cluster.start(node)
    assert cluster.run_until_converged(2 * SECOND)
    return cluster


def records(cluster: CampaignCluster, kind: type) -> list[Any]:
    kept: list[Any] = []
    cluster.trace.listen(kind, kept.append)
    return kept


def assert_recovers(cluster: CampaignCluster, sends: bool = True) -> None:
    """Clear all faults and check that the cluster converges and delivers new messages."""
    deadline = cluster.clear_faults(QUIET)
    assert cluster.run_until_converged(deadline)
    if cluster.is_byzantine:
        cluster.enable_self_delivery_check()
    for node in cluster.nodes if sends else ():
        cluster.send(node, 100, safe=True)
    assert cluster.run_until_settled(deadline + cluster.recovery_bound(QUIET))
    cluster.conclude()


# -- crashes ---------------------------------------------------------------------------------------


def recording_inlet(node: NodeId, received: list[tuple[NodeId, bytes]]) -> Inlet:
    return lambda data, source: received.append((node, data))


def test_kill_in_send_transmits_only_a_prefix_of_the_multicast() -> None:
    prefixes: set[tuple[tuple[NodeId, bytes], ...]] = set()
    for choice in range(8):
        cluster = build()
        sent: list[tuple[NodeId, bytes]] = []
        for node in (ONE, THREE):
            cluster.network.attach(node, recording_inlet(node, sent))
        cluster.kill_in_send(TWO, 1, choice)
        cluster.nodes[TWO]._send_all(SendAll([b"whole"]))
        cluster.nodes[TWO]._send_all(SendAll([b"first", b"second"]))
        cluster.run_until(cluster.now + 10 * MS)
        assert not cluster.nodes[TWO].running
        assert [data for _, data in sent].count(b"whole") == 2
        prefixes.add(tuple(sorted(each for each in sent if each[1] in (b"first", b"second"))))
    first, second = b"first", b"second"
    assert prefixes == {
        (),
        ((ONE, first),),
        ((ONE, first), (ONE, second)),
        ((ONE, first), (THREE, first)),
        ((ONE, first), (ONE, second), (THREE, first)),
    }


def test_survivors_agree_on_partially_sent_multicast() -> None:
    for choice in range(0, 12, 3):
        cluster = build(ONE, TWO, THREE, FOUR)
        cluster.kill_in_send(ONE, 0, choice)
        for _ in range(3):
            cluster.send(ONE, 5_000, safe=False)
        cluster.run_until(cluster.now + 300 * MS)
        assert not cluster.nodes[ONE].running
        assert_recovers(cluster)


@pytest.mark.parametrize("state", ["gather", "commit", "recovery", SYNC])
def test_kill_in_state_crashes_node_in_that_state(state: str) -> None:
    cluster = build()
    crashed = records(cluster, trace.Crashed)
    cluster.kill_in_state(TWO, state, 0, 5 * SECOND)
    cluster.run_until(cluster.now + 50 * MS)
    assert not crashed
    seen: list[str] = []
    node = cluster.nodes[TWO]
    check_trap = node._check_trap

    def watch(trap: Any) -> None:
        assert node.totem is not None
        check_trap(trap)
        if node.crash_after is not None:
            seen.append(node.totem.state.value)

    node._check_trap = watch  # type: ignore[method-assign]  # Spy on the method.
    cluster.kill(THREE)
    cluster.run_until(cluster.now + 3 * SECOND)
    assert [record.process.node for record in crashed] == [THREE, TWO]
    assert seen == ["operational" if state == SYNC else state]
    assert_recovers(cluster)


def test_kill_in_state_expires() -> None:
    cluster = build()
    cluster.kill_in_state(TWO, "gather", 0, 100 * MS)
    cluster.run_until(cluster.now + 200 * MS)
    cluster.kill(THREE)
    cluster.run_until(cluster.now + SECOND)
    assert cluster.nodes[TWO].running


def test_start_cancels_pending_crash() -> None:
    cluster = build()
    for schedule_crash in (
        lambda: cluster.kill_within(TWO, 0),
        lambda: cluster.kill_in_send(TWO, 0, 3),
        lambda: cluster.kill_in_state(TWO, "operational", 0, SECOND),
    ):
        schedule_crash()
        cluster.start(TWO)
        cluster.send(TWO, 2_000, safe=False)
        cluster.run_until(cluster.now + SECOND)
        assert cluster.nodes[TWO].running


# -- stable storage --------------------------------------------------------------------------------


def churned() -> CampaignCluster:
    """Return a cluster in which node 1 has created several rings, none of them still in use."""
    cluster = build()
    for _ in range(3):
        cluster.kill(TWO)
        cluster.run_until(cluster.now + SECOND)
        cluster.start(TWO)
        cluster.run_until(cluster.now + SECOND)
    cluster.kill(ONE)
    cluster.run_until(cluster.now + 2 * SECOND)
    return cluster


def test_old_store_yields_earlier_ring_sequence() -> None:
    cluster = churned()
    booted = records(cluster, trace.Booted)
    last = cluster.nodes[ONE].disk.ring_seq
    assert last is not None
    cluster.start(ONE, stores_back=2)
    assert not booted[0].kept
    assert 1 < booted[0].ring_seq < last
    assert_recovers(cluster)


def test_store_is_kept_while_replays_are_in_flight() -> None:
    cluster = churned()
    booted = records(cluster, trace.Booted)
    cluster.set_network(replay=1.0, replay_ns=60 * SECOND)
    cluster.run_until(cluster.now + 100 * MS)
    cluster.start(ONE, stores_back=2)
    assert booted[0].kept
    assert_recovers(cluster)


def test_losing_store_of_an_active_ring_requires_force() -> None:
    cluster = build()
    booted = records(cluster, trace.Booted)
    cluster.kill(ONE)
    cluster.start(ONE, keep_store=False)
    cluster.kill(ONE)
    assert booted[-1].kept
    assert not cluster.is_byzantine
    cluster.start(ONE, keep_store=False, force=True)
    assert booted[-1].ring_seq == 1
    assert cluster.is_byzantine


# -- time -----------------------------------------------------------------------------------------


def token_lost(cluster: CampaignCluster, node: NodeId, maximum: int) -> int:
    """Kill all other nodes and return the nanoseconds until `node` detects token loss."""
    begin = cluster.now
    cluster.world.log_events.clear()
    for other in cluster.nodes:
        if other != node:
            cluster.kill(other)
    while LogEvent.TOKEN_LOST not in cluster.world.log_events and cluster.now < begin + maximum:
        cluster.run_until(cluster.now + MS)
    return cluster.now - begin


@pytest.mark.parametrize(
    ("rate", "minimum", "maximum"), [(100_000, 130, 184), (-100_000, 180, 224)]
)
def test_clock_drift_scales_timeouts(rate: int, minimum: int, maximum: int) -> None:
    cluster = build()
    cluster.drift(TWO, rate)
    assert minimum * MS < token_lost(cluster, TWO, SECOND) < maximum * MS


def test_clock_leap_expires_timers_early() -> None:
    cluster = build()
    cluster.leap(TWO, 150 * MS)
    assert token_lost(cluster, TWO, SECOND) < 60 * MS


def test_frozen_node_does_not_detect_its_pause() -> None:
    cluster = build()
    log_events = cluster.world.log_events
    for stop, noticed in ((cluster.pause, True), (cluster.freeze, False)):
        log_events.clear()
        stop(TWO)
        cluster.run_until(cluster.now + 150 * MS)
        cluster.nodes[TWO].arrive(forge("join", {"sender": THREE, "ring_seq": 1}), THREE)
        cluster.resume(TWO)
        assert (LogEvent.PAUSE_DETECTED in log_events) is noticed
        assert_recovers(cluster)


def test_slow_node_processes_datagrams_serially() -> None:
    cluster = build()
    cluster.slow(TWO, 1_000)
    delivered = records(cluster, trace.Delivered)
    begin = cluster.now
    for _ in range(30):
        cluster.send(ONE, 700, safe=False)
    cluster.run_until(begin + 500 * MS)
    last = {node: max(r.time for r in delivered if r.process.node == node) for node in (TWO, THREE)}
    assert last[THREE] - begin < 20 * MS
    assert last[TWO] - begin > 30 * 5 * MS / 2
    cluster.slow(TWO, 1)
    assert_recovers(cluster)


def test_backlog_is_read_immediately_after_slowdown_ends() -> None:
    cluster = build()
    cluster.slow(TWO, 1_000)
    for _ in range(30):
        cluster.send(ONE, 1_300, safe=False)
    cluster.run_until(cluster.now + 10 * MS)
    delivered = records(cluster, trace.Delivered)
    cluster.slow(TWO, 1)
    assert {record.time for record in delivered if record.process.node == TWO} == {cluster.now}


# -- configuration --------------------------------------------------------------------------------


def test_nodelist_change_takes_effect_at_next_start() -> None:
    cluster = build()
    cluster.configure(THREE, 0, (ONE,))
    cluster.run_until(cluster.now + SECOND)
    assert cluster.liveness.settled
    cluster.kill(THREE)
    cluster.run_until(cluster.now + SECOND)
    cluster.start(THREE)
    cluster.run_until(cluster.now + 2 * SECOND)
    assert not cluster.liveness.settled
    assert LogEvent.NODE_UNKNOWN in cluster.world.log_events
    assert_recovers(cluster)


def test_node_uses_its_own_configured_token_timeout() -> None:
    cluster = build()
    cluster.kill(TWO)
    cluster.configure(TWO, 2_000, ())
    cluster.run_until(cluster.now + SECOND)
    cluster.start(TWO)
    assert cluster.run_until_converged(cluster.now + 5 * SECOND)
    assert token_lost(cluster, TWO, 3 * SECOND) > SECOND


def test_clear_faults_restarts_daemon_with_stale_configuration() -> None:
    cluster = build()
    cluster.kill(THREE)
    cluster.configure(THREE, 0, (ONE,))
    cluster.start(THREE)
    cluster.pause(THREE)
    cluster.leave(THREE)  # Ignored, because the daemon is paused.
    cluster.configure(THREE, 0, ())
    assert_recovers(cluster)


# -- Byzantine faults ------------------------------------------------------------------------------


def test_twin_shares_node_id_until_faults_are_cleared() -> None:
    cluster = build(strict=False)
    booted, crashed = records(cluster, trace.Booted), records(cluster, trace.Crashed)
    cluster.twin(TWO)
    cluster.run_until(cluster.now + 300 * MS)
    assert [record.process.node for record in booted] == [TWO]
    assert booted[0].process != cluster.nodes[TWO].process
    assert cluster.is_byzantine
    cluster.clear_faults(QUIET)
    assert [record.process for record in crashed] == [booted[0].process]
    assert_recovers(cluster)


def test_byzantine_datagrams_raise_no_exception() -> None:
    random = Random(1)
    cluster = ByzantineCluster(
        (ONE, TWO, THREE), seed="lies", settings=ring_settings(200), options=QUIET, checkers=[]
    )
    for node in cluster.nodes:
        cluster.start(node)
    window = FaultWindow((ONE, TWO, THREE), SECOND, 200 * MS, 240 * MS, QUIET)
    received: set[str] = set()
    for name in ("forge", "tamper", "echo"):
        for fault in GENERATORS[name](random, window, 0):
            cluster.run_until(cluster.now + MS)
            apply(fault, cluster)
            received.add(fault.verb)
    assert received == {"forge", "eavesdrop", "tamper", "echo"}
    assert cluster.is_byzantine


# -- clients --------------------------------------------------------------------------------------


def build_with_clients() -> CampaignCluster:
    nodes = (ONE, TWO)
    cluster = ByzantineCluster(
        nodes,
        seed="clients",
        settings=ring_settings(200),
        options=QUIET,
        checkers=ring_checkers() + group_checkers(),
        create_services=lambda node, ring: ServiceManager(
            engine_settings(node, nodes, ring, votequorum=False)
        ),
    )
    cluster.ipc = {node: SimulatedIpc(machine) for node, machine in cluster.nodes.items()}
    for node in nodes:
        cluster.start(node)
    assert cluster.run_until_converged(2 * SECOND)
    for node in nodes:
        perform_action(cluster, node, "open")
    cluster.run_until(cluster.now + 200 * MS)
    return cluster


def perform_action(
    cluster: CampaignCluster, node: NodeId, verb: str, *sizes: int, stall_ns: int = 0
) -> None:
    action = ClientAction(cluster.now, node, verb, 0, b"red", True, sizes, False, stall_ns)
    cluster.ipc[node].perform(action, cluster.payload_generator)


def test_lagging_client_holds_its_group_until_it_reads() -> None:
    cluster = build_with_clients()
    core = cluster.nodes[TWO].core
    assert core is not None
    perform_action(cluster, TWO, "doze", stall_ns=500 * MS)
    perform_action(cluster, ONE, "send", 1_000)
    cluster.run_until(cluster.now + 100 * MS)
    assert not core.readers.lagging
    perform_action(cluster, ONE, "send", *[10_000] * 20)
    cluster.run_until(cluster.now + 300 * MS)
    assert core.readers.lagging
    cluster.run_until(cluster.now + 200 * MS)
    assert not core.readers.lagging
    assert cluster.run_until_settled(cluster.now + SECOND)
    cluster.conclude()


def test_stalled_client_is_disconnected_without_blocking_the_ring() -> None:
    cluster = build_with_clients()
    ended = records(cluster, trace.ClientEnded)
    perform_action(cluster, TWO, "doze", stall_ns=10 * SECOND)
    for _ in range(60):
        perform_action(cluster, ONE, "send", *[10_000] * 5)
        cluster.run_until(cluster.now + 50 * MS)
    assert [(end.process.node, end.died) for end in ended] == [(TWO, True)]
    assert cluster.run_until_settled(cluster.now + SECOND)
    cluster.conclude()


def test_client_killed_while_stalled_sends_nothing() -> None:
    cluster = build_with_clients()
    sent = records(cluster, trace.GroupSent)
    perform_action(cluster, TWO, "doze", stall_ns=50 * MS)
    perform_action(cluster, TWO, "send", 100)
    perform_action(cluster, TWO, "die")
    cluster.run_until(cluster.now + 200 * MS)
    assert sent == []


def test_clear_faults_wakes_stalled_clients() -> None:
    cluster = build_with_clients()
    sent = records(cluster, trace.GroupSent)
    perform_action(cluster, TWO, "doze", stall_ns=3_000 * SECOND)
    perform_action(cluster, TWO, "send", 100)
    assert sent == []
    deadline = cluster.clear_faults(QUIET)
    assert [record.process.node for record in sent] == [TWO]
    assert cluster.run_until_settled(deadline)
    cluster.conclude()


def test_unread_requests_of_killed_client_are_discarded() -> None:
    cluster = build_with_clients()
    sent, ended = records(cluster, trace.GroupSent), records(cluster, trace.ClientEnded)
    cluster.pause(TWO)
    perform_action(cluster, TWO, "die_sending", 100, 100)
    cluster.resume(TWO)
    perform_action(cluster, ONE, "die_sending", 100, 100)
    cluster.run_until(cluster.now + SECOND)
    assert [record.process.node for record in sent] == [ONE, ONE]
    assert [(record.process.node, record.died) for record in ended] == [(TWO, True), (ONE, True)]
    assert_recovers(cluster, sends=False)


# -- plans ----------------------------------------------------------------------------------------

WINDOW = FaultWindow((ONE, TWO, THREE, FOUR), 5 * SECOND, 200 * MS, 240 * MS, QUIET)


@in_one_test("generator", GENERATORS.values())
def test_generated_faults_are_plain_data_with_known_verbs(generator: FaultGenerator) -> None:
    def is_plain(value: object) -> bool:
        if isinstance(value, tuple):
            return all(map(is_plain, value))
        return isinstance(value, int | float | str)

    for seed in range(20):
        faults = generator(Random(seed), WINDOW, 7)
        assert min(fault.time for fault in faults) == 7
        for fault in faults:
            kind = KnetCluster if generator in KNET_FAULTS.values() else AttackedCluster
            assert fault.verb in _VERBS or callable(getattr(kind, fault.verb))
            assert is_plain(fault.arguments), fault


@pytest.mark.parametrize(
    "name", one_in(10, [name for name in GENERATORS if name not in GRAY_FAULTS])
)
def test_cluster_recovers_from_each_fault(name: str) -> None:
    if name in ATTACKS:
        cluster = build_secure()
    elif name in KNET_FAULTS:
        cluster = build_knet()
    else:
        cluster = build(ONE, TWO, THREE, FOUR, strict=name not in BYZANTINE_FAULTS)
    begin = cluster.now
    for fault in GENERATORS[name](Random(3), WINDOW, 0):
        if fault.time < SECOND:
            cluster.scheduler.at(begin + fault.time, apply, fault, cluster)
    for step in range(10):
        cluster.run_until(begin + step * 100 * MS)
        for node in cluster.nodes.values():
            if node.running:
                cluster.send(node.node, 500, safe=step % 2 == 0)
    cluster.run_until(begin + SECOND)
    assert_recovers(cluster)


def test_plan_faults_uses_only_the_profiles_generators() -> None:
    (kind,) = (kind for kind in load_fault_profiles() if kind.name == "pauses")
    verbs: set[str] = set()
    for seed in range(60):
        faults = plan_faults(Random(seed), WINDOW, kind)
        assert faults == plan_faults(Random(seed), WINDOW, kind)
        assert [fault.time for fault in faults] == sorted(fault.time for fault in faults)
        verbs |= {fault.verb for fault in faults}
    assert verbs == {
        "pause", "resume", "freeze", "leap", "drift", "kill", "kill_within", "start",
    }  # fmt: skip


def test_related_faults_share_a_pair_number() -> None:
    (kind,) = (kind for kind in load_fault_profiles() if kind.name == "everything")
    pairs: dict[tuple[int, int], list[Fault]] = {}
    for seed in range(40):
        for fault in plan_faults(Random(seed), WINDOW, kind):
            pairs.setdefault((seed, fault.pair), []).append(fault)
    together = [faults for (_, pair), faults in pairs.items() if pair]
    assert all(len(faults) > 1 for faults in together)
    changes = [faults for faults in together if faults[0].verb == "network"]
    assert changes
    for begin, end in changes:
        assert [name for name, _ in begin.arguments] == [name for name, _ in end.arguments]


def test_is_byzantine_classifies_faults() -> None:
    assert not is_byzantine([Fault(0, "kill", (ONE,)), Fault(0, "network", (("replay", 0.1),))])
    for verb in ("echo", "tamper", "forge", "corrupt", "twin", "force_start"):
        assert is_byzantine([Fault(0, "kill", (ONE,)), Fault(1, verb)])
    strict = [kind for kind in load_fault_profiles() if kind.name != "byzantine"]
    for kind in strict:
        for name, _ in kind.generators:
            faults = GENERATORS[name](Random(1), WINDOW, 0)
            is_secure, is_sealed = kind.stack == "secure", kind.stack == "knet"
            lies = is_byzantine(faults, is_secure=is_secure, is_sealed=is_sealed)
            assert not lies, (kind.name, name)


def test_only_twin_and_lost_store_are_byzantine_on_secure_transport() -> None:
    for verb in ("echo", "tamper", "forge", "corrupt", "replay", "redirect"):
        assert not is_byzantine([Fault(0, verb)], is_secure=True)
    for verb in ("twin", "force_start"):
        assert is_byzantine([Fault(0, verb)], is_secure=True)


def test_plan_messages_respects_workload_bounds() -> None:
    (clear_faults,) = (kind for kind in load_fault_profiles() if kind.name == "calm")
    work = replace(
        clear_faults.workload,
        bursts=(2, 2),
        burst_messages=(3, 3),
        sizes=("word",),
        largest_share=0.0,
        conversations_max=0,
    )
    messages = plan_messages(Random(1), WINDOW.nodes, SECOND, [], replace(work, safe_shares=(1.0,)))
    assert len(messages) == 6
    assert all(message.safe and message.size <= 40 for message in messages)


def test_plan_clients_generates_every_action() -> None:
    actions = [
        a
        for seed in range(20)
        for a in plan_clients(Random(seed), WINDOW.nodes, SECOND, [], Workload())
    ]
    assert {action.verb for action in actions} == set(CLIENT_VERBS)
    assert all((action.stall_ns > 0) == (action.verb == "doze") for action in actions)
    assert all(action.sizes for action in actions if action.verb == "die_sending")
