"""Execution of one run: build the cluster, inject faults and load, recover, and check.

Equal plans produce identical outcomes.
"""

import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from tests.simulation.attacked_cluster import AttackedCluster
from tests.simulation.attacks import is_harmless
from tests.simulation.byzantine_cluster import ByzantineCluster
from tests.simulation.campaign_cluster import CampaignCluster
from tests.simulation.checkers import (
    attack_checkers,
    knet_checkers,
    robustness_checkers,
    secure_checkers,
)
from tests.simulation.clients import SimulatedIpc, ipc_of
from tests.simulation.fast_path import choose_core_fast_path, choose_transport_fast_path
from tests.simulation.faults import apply, is_byzantine
from tests.simulation.gray.cluster import GrayCluster, gray_checkers, gray_cluster
from tests.simulation.idle_check import check_idle
from tests.simulation.knet_cluster import KnetCluster
from tests.simulation.knet_faults import is_harmless_for_knet, writes_clear
from tests.simulation.plan import GRAY, KNET, RING, SECURE, Plan, Request, draw_plan
from tests.simulation.quorum_options import with_options
from tests.simulation.stub_services import StubServices
from tests.simulation.workload import Message
from unisono._base.ids import MS, NodeId
from unisono.engine.config.settings import RingSettings, TransportSettings
from unisono.engine.core import Services
from unisono.engine.services import ServiceManager
from unisono.engine.totem.loans import LOAN_MEMBERS_MIN
from unisono.testing.simulator import trace
from unisono.testing.simulator.checkers import Checker, Violation, group_checkers, ring_checkers
from unisono.testing.simulator.cluster import engine_settings
from unisono.testing.simulator.scheduler import Livelock

__all__ = ["Outcome", "Request", "run_plan", "run_seed"]


@dataclass(slots=True)
class Outcome:
    """The result of a run. `name` and `text` describe the violation, and are empty on success."""

    seed: int
    profile: str
    nodes: int
    name: str
    text: str
    digest: str
    simulated_ns: int
    datagrams: int
    calls: int
    counts: dict[str, int]
    log_events: dict[str, int]
    last: list[str] = field(default_factory=list)

    @property
    def ok(self) -> bool:
        """Whether all properties held."""
        return not self.name


def run_seed(request: Request, watcher: trace.Listener | None = None) -> Outcome:
    """Generate and run the plan for a seed, passing each trace record to `watcher`."""
    return run_plan(draw_plan(request), watcher)


def run_plan(
    plan: Plan,
    watcher: trace.Listener | None = None,
    *,
    checkers: Sequence[Checker] | None = None,
) -> Outcome:
    """Run a plan and return its outcome. `checkers` replaces the default checkers."""
    cluster = _build(plan, _checkers(plan) if checkers is None else checkers)
    if watcher is not None:
        cluster.trace.watch(watcher)
        # A watcher with a `tap` method can also observe what is not traced, such as datagrams.
        tap = getattr(watcher, "tap", None)
        if tap is not None:
            tap(cluster)
    name = text = ""
    try:
        _fault_phase(plan, cluster)
        _recovery_phase(plan, cluster)
        cluster.conclude()
    except Violation as violation:
        name, text = violation.name, str(violation)
    except Livelock as livelock:
        name, text = "livelock", f"livelock: at {cluster.now / MS:.6f} ms: {livelock}"
    except Exception:  # noqa: BLE001  # Any exception from a state machine is a finding.
        name = "exception"
        text = f"exception: at {cluster.now / MS:.6f} ms:\n{traceback.format_exc()}"
    return Outcome(
        seed=plan.seed,
        profile=plan.profile,
        nodes=len(plan.nodes),
        name=name,
        text=text,
        digest=cluster.trace.hexdigest(),
        simulated_ns=cluster.now,
        datagrams=cluster.network.delivered,
        calls=cluster.scheduler.calls,
        counts=cluster.trace.counts,
        log_events={event.name: count for event, count in cluster.world.log_events.items()},
        last=[trace.format_record(record) for record in cluster.trace.last] if name else [],
    )


def _build(plan: Plan, checkers: Sequence[Checker]) -> CampaignCluster:
    if plan.stack == GRAY:
        gray = gray_cluster(
            plan.nodes, plan.deployment, seed=plan.seed, options=plan.quiet, checkers=checkers
        )
        gray.probes_in_turn = len(plan.nodes) >= LOAN_MEMBERS_MIN and plan.seed % 2 == 0
        return gray
    expected_votes: dict[NodeId, int] = {}
    transports: dict[NodeId, TransportSettings] = {}

    def create_services(node: NodeId, ring: RingSettings) -> Services:
        if plan.stack != RING:
            settings = engine_settings(node, plan.nodes, ring, votequorum=plan.votequorum)
            settings = replace(
                settings,
                quorum=with_options(settings.quorum, plan.quorum),
                transport=transports.get(node, settings.transport),
            )
            return ServiceManager(settings, highest_expected=expected_votes.get(node, 0))
        return StubServices(node, is_stream=plan.is_stream)

    cluster_class: Callable[..., CampaignCluster] = ByzantineCluster
    if plan.stack == SECURE:
        cluster_class = partial(AttackedCluster, secure_options=plan.secure_options)
    elif plan.stack == KNET:
        cluster_class = partial(KnetCluster, knet_options=plan.knet_options)
    cluster = cluster_class(
        plan.nodes,
        seed=str(plan.seed),
        settings=plan.settings,
        options=plan.quiet,
        checkers=checkers,
        create_services=create_services,
    )
    cluster.world.expected_votes = expected_votes
    cluster.world.transports = transports
    cluster.world.uses_transport_fast_path = choose_transport_fast_path(plan.seed)
    cluster.world.uses_core_fast_path = choose_core_fast_path(plan.seed)
    if plan.stack != RING:
        cluster.ipc = {node: SimulatedIpc(host) for node, host in cluster.nodes.items()}
    return cluster


def _checkers(plan: Plan) -> list[Checker]:
    """Return the checkers that apply to the plan's stack and faults."""
    if plan.stack == GRAY:
        return gray_checkers(plan.nodes, plan.deployment)
    if _is_byzantine(plan):
        checkers = robustness_checkers()
    else:
        checkers = ring_checkers() + (group_checkers(plan.quorum) if plan.stack != RING else [])
    if plan.stack == SECURE:
        checkers += secure_checkers()
        if all(map(is_harmless, plan.faults)):
            checkers += attack_checkers()
    elif plan.stack == KNET:
        checkers += _knet_checkers(plan)
    return checkers


def _knet_checkers(plan: Plan) -> list[Checker]:
    """Return the knet checkers that apply, given the plan's crypto settings and faults."""
    is_fault_free = all(map(is_harmless_for_knet, plan.faults))
    return knet_checkers(is_fault_free=is_fault_free, has_clear=not _is_sealed(plan))


def _is_sealed(plan: Plan) -> bool:
    """Return True if knet packets carry an HMAC throughout the run."""
    return not plan.knet_options.is_clear and not any(map(writes_clear, plan.faults))


def _is_byzantine(plan: Plan) -> bool:
    return is_byzantine(
        plan.faults,
        is_secure=plan.stack == SECURE,
        is_sealed=plan.stack == KNET and _is_sealed(plan),
    )


def _fault_phase(plan: Plan, cluster: CampaignCluster) -> None:
    """Schedule the node starts, faults and workload, and run to the end of the fault phase."""
    at = cluster.scheduler.at
    for time, node in plan.starts:
        at(time, cluster.start, node)
    for fault in plan.faults:
        at(fault.time, apply, fault, cluster)
    for action in plan.actions:
        at(action.time, ipc_of(cluster, action.node).perform, action, cluster.payload_generator)
    for message in plan.messages:
        at(message.time, _send, cluster, message)
    cluster.run_until(plan.length_ns)


def _send(cluster: CampaignCluster, message: Message) -> None:
    if cluster.nodes[message.node].running:
        cluster.send(message.node, message.size, safe=message.safe)


def _recovery_phase(plan: Plan, cluster: CampaignCluster) -> None:
    """Clear all faults, wait for a common view, and check that every node can still send."""
    deadline = cluster.clear_faults(plan.quiet)
    if not cluster.run_until_converged(deadline):
        return
    if isinstance(cluster, GrayCluster):
        cluster.stop_probes()
    if _is_byzantine(plan):
        cluster.enable_self_delivery_check()
    for node in cluster.nodes:
        if not cluster.ipc:
            cluster.send(node, 100, safe=False)
            cluster.send(node, 100, safe=True)
            continue
        server = ipc_of(cluster, node)
        client = server.pick(0) or server.open(b"red", is_stream=True)
        if client is not None:
            client.send([cluster.payload_generator.generate(100)], safe=False)
            client.send([cluster.payload_generator.generate(100)], safe=True)
    if cluster.run_until_settled(deadline + cluster.recovery_bound(plan.quiet)):
        check_idle(cluster)
