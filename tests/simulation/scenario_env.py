"""The state that a scenario's commands share, and helpers for parsing their arguments.

A scenario is fully determined by its text. The commands themselves are in the `commands_*` modules.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any, Final

from tests.simulation.campaign_cluster import CampaignCluster
from tests.simulation.clients import SimulatedClient, SimulatedIpc
from tests.simulation.delivery_log import DeliveryLog
from tests.simulation.gray.cluster import GrayCluster, gray_cluster
from tests.simulation.gray.deployment import Deployment
from tests.simulation.interceptor import Interceptor
from tests.simulation.quorum_options import with_options
from tests.simulation.stub_services import StubServices
from tests.simulation.trace_text import TraceText
from unisono._base.ids import MS, NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.config.settings import LINKED, QuorumSettings, RingSettings
from unisono.engine.core import Services
from unisono.engine.services import ServiceManager
from unisono.engine.wire.service.header import GROUP_EXTENSION
from unisono.testing.simulator.checkers import Checker, Liveness, group_checkers, ring_checkers
from unisono.testing.simulator.checkers.resources import BoundedQueues
from unisono.testing.simulator.cluster import engine_settings, ring_settings
from unisono.testing.simulator.messages import key_of
from unisono.testing.simulator.network import NetworkOptions
from unisono.testing.simulator.node import SimulatedNode

TOKEN_MS: Final = 1_000
FAIL_RECV_ROTATIONS: Final = 2_500
SETTLE_STEP_NS: Final = 20 * MS
SETTLE_MAX_NS: Final = 120_000 * MS
QUIET_NETWORK: Final = NetworkOptions(delay_min_ns=100_000, delay_mean_ns=0)
"""The default network of a scenario, with a fixed latency of 0.1 ms."""


class ScriptError(Exception):
    """Raised when a scenario script is invalid."""


class ScenarioServices(ServiceManager):
    """A `ServiceManager` that can pose as Corosync by suppressing its extension messages."""

    poses_as_corosync = False

    def drain(self) -> list[Any]:
        """Return the pending effects, without extension messages if `poses_as_corosync` is set."""
        effects = super().drain()
        if self.poses_as_corosync:
            return [item for item in effects if getattr(item, "group", b"") != GROUP_EXTENSION]
        return effects


class ScenarioEnv:
    """The state of a running scenario."""

    def __init__(self) -> None:
        self.lines = TraceText()
        self.clients: dict[str, SimulatedClient] = {}
        self.log_events: dict[LogEvent, int] = {}
        """The count of each log event when the `logged` command last reported it."""
        self.delivery_log = DeliveryLog(self.lines)
        self.block_start = 0
        """The virtual time at which the current block of commands started."""
        self._cluster: CampaignCluster | None = None
        self._interceptor: Interceptor | None = None

    @property
    def cluster(self) -> CampaignCluster:
        """The cluster created by the `nodes` command. Raises ScriptError if there is none yet."""
        if self._cluster is None:
            raise ScriptError("the first command must be `nodes`")
        return self._cluster

    @property
    def interceptor(self) -> Interceptor:
        """The cluster's datagram interceptor. Raises ScriptError if there is no cluster yet."""
        if self._interceptor is None:
            raise ScriptError("the first command must be `nodes`, without `ust` or `knet`")
        return self._interceptor

    @property
    def gray_cluster(self) -> GrayCluster:
        """The cluster, if it supports gray faults. Raises ScriptError otherwise."""
        if not isinstance(self._cluster, GrayCluster):
            raise ScriptError("the first command must be `nodes`, with `ust` or `knet`")
        return self._cluster

    def build(self, numbers: list[NodeId], args: list[str], options: dict[str, str]) -> None:
        """Create the cluster for a `nodes` command, after checking any earlier one."""
        self.conclude()
        self.lines.reset()
        self.delivery_log = DeliveryLog(self.lines)
        self.clients.clear()
        self.log_events.clear()
        self._interceptor = None
        transport = next((word for word in args if word in LINKED), "")
        if transport:
            self._cluster = gray_cluster(numbers, _deployment(transport, options))
        else:
            self._cluster = self._clear_cluster(numbers, args, options)
        self._cluster.trace.watch(self.lines.add_record)
        self._cluster.trace.watch(self.delivery_log.add_record)

    def _clear_cluster(
        self, numbers: list[NodeId], args: list[str], options: dict[str, str]
    ) -> CampaignCluster:
        cluster = CampaignCluster(
            numbers,
            seed="script",
            settings=replace(
                ring_settings(int(options.get("token", TOKEN_MS))),
                fail_recv_const=int(options.get("deaf", FAIL_RECV_ROTATIONS)),
                net_mtu_bytes=int(options.get("mtu", 1500)),
                cancel_token_hold_on_retransmit="cancel_hold" in args,
            ),
            options=QUIET_NETWORK,
            checkers=_checkers(args),
            create_services=_services_factory(numbers, args, options),
        )
        if "services" in args:
            cluster.ipc = {node: SimulatedIpc(host) for node, host in cluster.nodes.items()}
        self._interceptor = Interceptor(cluster.network, cluster.nodes)
        return cluster

    def begin_block(self) -> None:
        """Mark the start of a block of commands."""
        self.block_start = 0 if self._cluster is None else self._cluster.now

    def conclude(self) -> None:
        """Run the final checks if the cluster has settled. Raises Violation if one fails."""
        if self._cluster is not None and self._cluster.settled:
            self._cluster.conclude()

    def settle(self) -> None:
        """Advance time until there has been no output for longer than any timeout."""
        cluster = self.cluster
        settings = cluster.settings
        quiet = 2 * (settings.token_timeout_ns + settings.consensus_ns) + settings.merge_ns
        end = cluster.now + SETTLE_MAX_NS
        seen, since = self.lines.count, cluster.now
        while cluster.now < end and cluster.now - since < quiet:
            cluster.run_until(cluster.now + SETTLE_STEP_NS)
            if self.lines.count != seen:
                seen, since = self.lines.count, cluster.now

    def hosts(self, word: str) -> list[SimulatedNode]:
        """Return the nodes selected by an argument such as `1,3` or `all`."""
        nodes = self.cluster.nodes
        return [nodes[node] for node in (nodes if word == "all" else node_list(word))]

    def payload(self, args: list[str], group: bytes) -> bytes:
        """Build the payload for `TEXT [SIZE]` and register TEXT as its name in the output."""
        text = args[0]
        payload = text.encode().ljust(int(args[1]) if len(args) > 1 else 0, b".")
        shown = text if len(payload) == len(text) else f"{text}[{len(payload)}]"
        self.lines.texts[key_of(group, payload)] = shown
        return payload


def node_list(word: str) -> list[NodeId]:
    """Parse a comma-separated list of node IDs."""
    return [NodeId(int(number)) for number in word.split(",")]


def node_or_any(word: str) -> NodeId | None:
    """Parse a node ID, returning None for `*`."""
    return None if word == "*" else NodeId(int(word))


def is_safe(word: str) -> bool:
    """Return True for `safe` and False for `agreed`. Raises ValueError otherwise."""
    if word not in ("agreed", "safe"):
        raise ValueError(f"expected 'agreed' or 'safe', got {word!r}")
    return word == "safe"


def parse_options(args: Iterable[str]) -> dict[str, str]:
    """Return the NAME=VALUE arguments as a dict."""
    return dict(word.split("=", 1) for word in args if "=" in word)


def grouped(facts: Iterable[tuple[str, str]]) -> list[str]:
    """Format (subject, fact) pairs as lines, merging subjects that share a fact."""
    subjects: dict[str, list[str]] = {}
    for subject, fact in facts:
        subjects.setdefault(fact, []).append(subject)
    return [f"{','.join(item)}: {fact}" for fact, item in subjects.items()]


def _deployment(transport: str, options: dict[str, str]) -> Deployment:
    return Deployment(
        transport,
        failover_ms=int(options["failover"]) if "failover" in options else None,
        links=int(options.get("links", "1")),
        link_mode=options.get("link_mode", "passive"),
        token_ms=int(options.get("token", "0")),
    )


def _checkers(args: list[str]) -> list[Checker]:
    if "hostile" in args:
        return [BoundedQueues(), Liveness()]
    if "services" not in args:
        return ring_checkers()
    return ring_checkers() + group_checkers(_quorum_options(args, parse_options(args)))


def _services_factory(
    nodes: list[NodeId], args: list[str], options: dict[str, str]
) -> Callable[[NodeId, RingSettings], Services]:
    if "services" not in args:
        return lambda node, _: StubServices(node, is_stream="compat" not in args)
    versions = _per_node(nodes, options.get("versions", ""), 0)
    votes = _per_node(nodes, options.get("votes", ""), 1)
    quorum_options = _quorum_options(args, options)

    def engine(node: NodeId, ring: RingSettings) -> ServiceManager:
        settings = engine_settings(
            node, nodes, ring, votequorum="votequorum" in args, config_version=versions[node]
        )
        entries = tuple(replace(item, votes=votes[item.node_id]) for item in settings.nodes)
        default = replace(settings.quorum, expected_votes=sum(votes.values()))
        quorum = with_options(default, quorum_options)
        services = ScenarioServices(replace(settings, nodes=entries, quorum=quorum))
        services.poses_as_corosync = "compat" in args
        return services

    return engine


def _quorum_options(args: list[str], options: dict[str, str]) -> QuorumSettings:
    """Parse quorum flags, `auto_tie_breaker=lowest` (or node IDs) and `window=MS`."""
    breaker = options.get("auto_tie_breaker", "")
    nodes = tuple(NodeId(int(word)) for word in breaker.split(",") if word.isdigit())
    return QuorumSettings(
        two_node="two_node" in args,
        wait_for_all="wait_for_all" in args,
        last_man_standing="last_man_standing" in args,
        last_man_standing_window_ns=int(options.get("window", "10000")) * MS,
        auto_tie_breaker=bool(breaker),
        auto_tie_breaker_node=nodes or breaker or "lowest",
        allow_downscale="allow_downscale" in args,
        expected_votes_tracking="allow_downscale" in args,
    )


def _per_node(nodes: list[NodeId], listed: str, default: int) -> dict[NodeId, int]:
    numbers = [int(word) for word in listed.split(",") if word]
    return dict(zip(nodes, numbers or [default] * len(nodes), strict=True))
