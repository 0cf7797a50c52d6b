"""Measurement of an idle cluster's traffic and memory at the end of a run.

The ring is first given time to become idle, and is then observed for a short interval. The results
are emitted as `IdleMeasured` and `MemoryMeasured` facts.
"""

import gc
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Final

from tests.simulation.campaign_cluster import CampaignCluster
from tests.simulation.clients import ipc_of
from unisono._base.ids import MS
from unisono._base.log_events import LogEvent
from unisono.engine.core import STALLED_CLIENT_POLL_NS
from unisono.engine.services.manager import ServiceManager
from unisono.engine.services.readers import INCIDENT_END_NS
from unisono.testing.simulator import trace
from unisono.testing.simulator.checkers.resources import ROUTES
from unisono.testing.simulator.linked_cluster import LinkedNode
from unisono.testing.simulator.node import SimulatedNode
from unisono.testing.simulator.secure_cluster import RecordingCipher

WARM_ROTATIONS: Final = 10
"""The token rotations allowed for becoming idle, in addition to `seqno_unchanged_const`."""
HOLDS_MEASURED: Final = 4
HOLD_MIN_NS: Final = 50 * MS
"""The minimum token hold time on an all-Unisono ring, unless retransmission is due sooner."""
BLOCK: Final = 100
TRANSPORT_BLOCK: Final = LogEvent.SEND_FAILED // BLOCK
ROUTINE_BLOCK: Final = LogEvent.TOKEN_VISITED // BLOCK
"""Log events are numbered in blocks of 100; see `LogEvent`."""
_EXTERNAL_TYPES: Final = (
    type,
    ModuleType,
    FunctionType,
    BuiltinFunctionType,
    CodeType,
    RecordingCipher,
)
"""Types at which the memory scan stops, because they lead out of a state machine."""


def check_idle(cluster: CampaignCluster) -> None:
    """Leave a settled cluster idle for a while, then emit its traffic and memory use."""
    if not (
        cluster.trace.subscribers(trace.IdleMeasured)
        or cluster.trace.subscribers(trace.MemoryMeasured)
    ):
        return
    settings = cluster.settings
    hold_min_ns = min(HOLD_MIN_NS, settings.token_retransmit_ns // 2)
    options = cluster.network.options
    hop = options.delay_min_ns + 3 * options.delay_mean_ns
    rotations = WARM_ROTATIONS + settings.seqno_unchanged_const
    warm_up_ns = rotations * len(cluster.nodes) * hop + 2 * max(hold_min_ns, settings.hold_ns)
    window = HOLDS_MEASURED * max(hold_min_ns, settings.hold_ns)
    if cluster.network.replays and cluster.network.replays_until > cluster.now:
        return
    # Wait for delayed datagrams first, since each one causes a log event.
    cluster.run_until(max(cluster.now, cluster.network.last_arrival) + warm_up_ns)
    if any(node.core.readers.has_open_incidents for node in cluster.nodes.values() if node.core):
        # All clients have caught up by now, which the daemon logs a little later.
        cluster.run_until(cluster.now + INCIDENT_END_NS + 2 * STALLED_CLIENT_POLL_NS)
    since, datagrams, log_events = cluster.now, cluster.datagrams_sent, _log_events(cluster)
    cluster.run_until(since + window)
    cluster.trace.emit(
        trace.IdleMeasured(
            time=cluster.now,
            since=since,
            nodes=len(cluster.nodes),
            datagrams=cluster.datagrams_sent - datagrams,
            log_events=_log_events(cluster) - log_events,
            hold_ns=settings.hold_ns,
            rest_ns=hold_min_ns,
            merge_ns=settings.merge_ns,
        )
    )
    clients = [client for node in cluster.ipc for client in ipc_of(cluster, node).clients.values()]
    groups = {client.group for client in clients}
    for host in cluster.nodes.values():
        _emit_memory(cluster, host, len(groups), len(clients))


def _log_events(cluster: CampaignCluster) -> int:
    """Return the number of ring and service log events, which an idle ring should not emit.

    Routine token events are excluded, as are those of the transport, which has its own timers.
    """
    log_events = cluster.world.log_events.items()
    excluded_blocks = (TRANSPORT_BLOCK, ROUTINE_BLOCK)
    return sum(count for event, count in log_events if event // BLOCK not in excluded_blocks)


def _emit_memory(cluster: CampaignCluster, host: SimulatedNode, groups: int, clients: int) -> None:
    parts = {"ring": host.totem, "services": host.services, "clients' requests": host.waiting}
    if isinstance(host, LinkedNode):
        parts["transport"] = host.transport
    sizes = {part: measure_memory(root) for part, root in parts.items()}
    if isinstance(host.services, ServiceManager):
        # This cache has a limit of its own. A shared budget would hide leaks while it is empty.
        routes = host.services._cpg.groups.routes
        all_objects, all_payload = sizes["services"]
        objects, payload = measure_memory(host.services, without=routes)
        sizes["services"] = objects, payload
        sizes[ROUTES] = all_objects - objects, all_payload - payload
    for part, (objects, payload) in sizes.items():
        cluster.trace.emit(
            trace.MemoryMeasured(
                time=cluster.now,
                process=host.process,
                part=part,
                objects=objects,
                payload=payload,
                nodes=len(cluster.nodes),
                groups=groups,
                clients=clients,
            )
        )


def measure_memory(root: object, without: object = object) -> tuple[int, int]:
    """Return the number of objects reachable from `root` and the total size of its byte strings.

    Classes, functions, modules and the object `without` are not traversed.
    """
    seen: set[int] = set()
    payload = 0
    level: list[object] = [root]
    while level:
        unseen = []
        for item in level:
            is_left_out = item is without or isinstance(item, _EXTERNAL_TYPES)
            if id(item) not in seen and not is_left_out:
                seen.add(id(item))
                unseen.append(item)
                if isinstance(item, bytes | bytearray):
                    payload += len(item)
        level = gc.get_referents(*unseen)
    return len(seen), payload
