"""Run plans: everything that a seed determines, generated before the run starts.

A plan is immutable data that can be printed, shrunk and run again. Equal requests produce equal
plans.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from random import Random
from typing import Final

from tests.simulation.fault import Fault, FaultWindow
from tests.simulation.fault_profiles import (
    FaultProfileError,
    draw_fault_profile,
    load_fault_profiles,
)
from tests.simulation.faults import plan_faults
from tests.simulation.gray.deployment import Deployment
from tests.simulation.gray.generators import LINKS
from tests.simulation.knet_node import KnetOptions
from tests.simulation.quorum_options import draw_quorum
from tests.simulation.workload import ClientAction, Message, plan_clients, plan_messages
from unisono._base.ids import MS, SECOND, NodeId
from unisono._base.limits import KNET_FRAME_BYTES_MAX, SECURE_FRAME_BYTES_MAX
from unisono.engine.config.settings import UST, QuorumSettings, RingSettings
from unisono.engine.config.timers import FAILOVER_NS_MIN
from unisono.engine.net.knet.wire import HOST_MAX
from unisono.engine.net.ust.sender_keys import CIPHERS
from unisono.testing.simulator.cluster import ring_settings
from unisono.testing.simulator.network import NetworkOptions
from unisono.testing.simulator.secure_cluster import SecureOptions

RING: Final = "ring"
SERVICES: Final = "services"
CLEAR_STACKS: Final = (RING, RING, SERVICES)
"""The stacks without a transport: the ring with stub services, or with real services and clients.
"""
SECURE: Final = "secure"
"""The stack of services, ring and secure transport."""
KNET: Final = "knet"
"""The stack of services, ring and knet. It is used only on request."""
GRAY: Final = "gray"
"""The stack of a real daemon, on the transport and with the settings of `Plan.deployment`."""
CLEAR: Final = "clear"
"""A request for a random choice from `CLEAR_STACKS`."""
STACKS: Final = (CLEAR, KNET, RING, SECURE, SERVICES)
SECURE_EVERY: Final = 4
"""Every n-th seed uses the secure transport, unless a stack is requested."""
SECURE_NODES_MAX: Final = 6
PATHS_MAX: Final = 72
"""The limit on links times nodes squared, since heartbeats dominate the cost of these runs."""
LATE_START_CHANCE: Final = 0.2
FAILOVER_MS: Final = 400
"""The value of `totem.failover_timeout` in gray runs with fast failover."""


@dataclass(frozen=True, slots=True)
class Request:
    """The parameters of a run. If `nodes` is 0, the seed determines the cluster size."""

    seed: int
    nodes: int = 0
    stack: str = ""
    """One of `STACKS`, or "" to let the seed decide."""
    profile: str = ""
    """The name of a fault profile, or "" to let the seed decide."""
    failover_ms: int | None = None
    """`totem.failover_timeout` for ust and knet. By default, only gray runs have fast failover."""


@dataclass(frozen=True, slots=True)
class Plan:
    """A complete description of one run. Times are in virtual nanoseconds."""

    seed: int
    profile: str
    """The name of the fault profile from which the plan was generated."""
    nodes: tuple[NodeId, ...]
    stack: str
    is_stream: bool
    """Whether the stub services of the `RING` stack report an all-Unisono ring."""
    votequorum: bool
    """Whether votequorum is enabled, with the options in `quorum`."""
    settings: RingSettings
    quiet: NetworkOptions
    """The network options in the absence of faults."""
    length_ns: int
    starts: tuple[tuple[int, NodeId], ...]
    faults: tuple[Fault, ...]
    messages: tuple[Message, ...]
    """The application messages. Used only with the `RING` stack."""
    actions: tuple[ClientAction, ...]
    """The client actions. Used with all stacks except `RING`."""
    secure_options: SecureOptions = field(default_factory=SecureOptions)
    """The transport options for the `SECURE` stack."""
    knet_options: KnetOptions = field(default_factory=KnetOptions)
    """The transport options for the `KNET` stack."""
    quorum: QuorumSettings = field(default_factory=QuorumSettings)
    """The votequorum options."""
    deployment: Deployment = field(default_factory=Deployment)
    """The configuration of the `GRAY` stack, which ignores all other settings."""


def draw_plan(request: Request) -> Plan:
    """Generate the plan for a seed."""
    random = Random(f"{request.seed}/plan")
    if request.profile == GRAY:
        return _draw_gray_plan(random, request)
    requested = _requested_stack(request)
    is_linked = requested in (SECURE, KNET)
    profile = draw_fault_profile(random, request.profile, requested if is_linked else "")
    minimum, maximum = profile.nodes
    if is_linked and not request.profile:
        maximum = min(maximum, SECURE_NODES_MAX)
    id_max = HOST_MAX if requested == KNET else (1 << 31) - 1
    nodes = _draw_nodes(random, request.nodes, (minimum, maximum), id_max)
    quiet = NetworkOptions(
        delay_min_ns=random.choice((20_000, 50_000, 300_000)),
        delay_mean_ns=random.choice((10_000, 50_000, 300_000)),
    )
    settings = _draw_settings(random, profile.token_ms)
    drawn = random.choice(CLEAR_STACKS)
    stack = drawn if requested == CLEAR else requested
    secure_options, knet_options = SecureOptions(), KnetOptions()
    if requested == KNET:
        knet_options, settings = _draw_knet_options(
            Random(f"{request.seed}/knet"), settings, len(nodes)
        )
    if requested == SECURE:
        secure_options, settings = _draw_secure_options(
            Random(f"{request.seed}/armour"), settings, len(nodes)
        )
    failover_ns = min((request.failover_ms or 0) * MS, settings.token_timeout_ns)
    secure_options = replace(secure_options, failover_ns=failover_ns)
    knet_options = replace(knet_options, failover_ns=failover_ns)
    is_stream, votequorum = random.random() < 0.7, random.random() < 0.5
    length = random.randint(*profile.length_tokens) * settings.token_timeout_ns
    starts = tuple((_draw_start(random, length), node) for node in nodes)
    window = FaultWindow(nodes, length, settings.token_timeout_ns, settings.consensus_ns, quiet)
    faults = tuple(fault for fault in plan_faults(random, window, profile) if fault.time < length)
    fault_times = [fault.time for fault in faults]
    messages: Sequence[Message] = ()
    actions: Sequence[ClientAction] = ()
    if stack != RING:
        actions = plan_clients(random, nodes, length, fault_times, profile.workload)
    else:
        messages = plan_messages(random, nodes, length, fault_times, profile.workload)
    return Plan(
        seed=request.seed,
        profile=profile.name,
        nodes=tuple(nodes),
        stack=stack,
        is_stream=is_stream,
        votequorum=votequorum,
        settings=settings,
        quiet=quiet,
        length_ns=length,
        starts=starts,
        faults=faults,
        # Truncate bursts at the end of the fault phase, after which the cluster must go quiet.
        messages=tuple(message for message in messages if message.time < length),
        actions=tuple(action for action in actions if action.time < length),
        secure_options=secure_options,
        knet_options=knet_options,
        quorum=draw_quorum(Random(f"{request.seed}/quorum"), nodes),
    )


def _draw_gray_plan(random: Random, request: Request) -> Plan:
    """Generate a plan in which the probes are the workload and the daemons load their settings."""
    profile = draw_fault_profile(random, request.profile)
    transports = {"": (UST, KNET), SECURE: (UST,), KNET: (KNET,)}.get(request.stack)
    if transports is None or 0 < request.nodes < profile.nodes[0]:
        raise FaultProfileError(
            f"profile {GRAY} requires stack {SECURE} or {KNET} and at least {profile.nodes[0]} "
            f"nodes, got stack {request.stack!r} and {request.nodes} nodes"
        )
    count = random.randint(*profile.nodes)
    nodes = tuple(NodeId(number) for number in range(1, (request.nodes or count) + 1))
    token_ms = random.choice(profile.token_ms)
    settings, quiet = ring_settings(token_ms), NetworkOptions()
    length = random.randint(*profile.length_tokens) * settings.token_timeout_ns
    # Most faults begin early, so that their long-term effects are seen.
    window = FaultWindow(
        nodes, length // 2, settings.token_timeout_ns, settings.consensus_ns, quiet
    )
    faults = tuple(fault for fault in plan_faults(random, window, profile) if fault.time < length)
    names_link = any(word.startswith("link=") for fault in faults for word in fault.arguments)
    deployment = Deployment(
        transport=random.choice(transports),
        failover_ms=random.choice((0, FAILOVER_MS, FAILOVER_MS)),
        links=LINKS if names_link else 1,
        link_mode=random.choice(("passive", "passive", "active", "rr")),
        token_ms=token_ms,
    )
    if request.failover_ms is not None:
        failover_ms = request.failover_ms and max(request.failover_ms, FAILOVER_NS_MIN // MS)
        deployment = replace(deployment, failover_ms=min(failover_ms, token_ms))
    return Plan(
        seed=request.seed,
        profile=profile.name,
        nodes=nodes,
        stack=GRAY,
        is_stream=True,
        votequorum=True,
        settings=RingSettings(),
        quiet=quiet,
        length_ns=length,
        starts=tuple((random.randrange(50 * MS), node) for node in nodes),
        faults=faults,
        messages=(),
        actions=(),
        deployment=deployment,
    )


def _requested_stack(request: Request) -> str:
    """Return the stack that the request selects, or `CLEAR` if one is still to be chosen.

    Raises:
        FaultProfileError: If the requested profile needs a different stack.
    """
    requested = request.stack
    for profile in load_fault_profiles():
        if profile.name == request.profile and profile.stack:
            if requested not in ("", profile.stack):
                raise FaultProfileError(
                    f"profile {profile.name} requires stack {profile.stack}, got {requested}"
                )
            requested = profile.stack
    if requested:
        return requested
    return SECURE if request.seed % SECURE_EVERY == SECURE_EVERY - 1 else CLEAR


def _draw_secure_options(
    random: Random, settings: RingSettings, nodes: int
) -> tuple[SecureOptions, RingSettings]:
    """Choose secure transport options, favouring few links and single-packet frames."""
    paths = random.choice(((1_472, 1_472), (1_472, 1_472), (1_472, 8_972), (8_972, 8_972)))
    interval = min(100 * MS, settings.token_timeout_ns // 4)
    links = random.choice((1, 1, 1, 2, 2, 3))
    secure_options = SecureOptions(
        links=max(1, min(links, PATHS_MAX // nodes**2)),
        link_mode=random.choice(("passive", "passive", "active", "rr")),
        cipher=random.choice(tuple(CIPHERS)),
        has_node_keys=random.random() < 0.2,
        priorities=random.choice(((1,), (1, 2, 1))),
        ping_interval_ns=interval,
        ping_timeout_ns=2 * interval,
        mtu_interval_ns=random.choice((2, 30)) * SECOND,
        path_bytes=paths[0],
        interface_bytes=paths[1],
        single_link_every=random.choice((0, 0, 0, 2, 3)),
        hints=random.choice((0.0, 0.5, 1.0, 1.0)),
    )
    frame = random.choice((1_400, 1_400, 1_400, 3_000, 9_000, SECURE_FRAME_BYTES_MAX))
    # Same formula as in the configuration loader.
    repeat = min(settings.join_ns, settings.token_retransmit_ns)
    return secure_options, replace(
        settings, net_mtu_bytes=frame, forming_retransmit_ns=repeat, has_leases=True
    )


def _draw_knet_options(
    random: Random, settings: RingSettings, nodes: int
) -> tuple[KnetOptions, RingSettings]:
    """Choose knet options, favouring encryption, with frames up to Corosync's maximum size."""
    interval = min(100 * MS, settings.token_timeout_ns // 4)
    cipher, hash_name = random.choice(
        (("aes256", "sha256"), ("aes256", "sha256"), ("aes128", "sha1"), ("none", "sha512"),
         ("none", "none"))
    )  # fmt: skip
    knet_options = KnetOptions(
        links=max(1, min(random.choice((1, 1, 2, 2, 3)), PATHS_MAX // nodes**2)),
        link_mode=random.choice(("passive", "passive", "active", "rr")),
        priorities=random.choice(((1,), (1, 2, 1))),
        ping_interval_ns=interval,
        ping_timeout_ns=2 * interval,
        mtu_interval_ns=random.choice((2, 30)) * SECOND,
        interface_bytes=random.choice((1_472, 1_472, 8_972)),
        single_link_every=random.choice((0, 0, 0, 2, 3)),
        hints=random.choice((0.0, 0.5, 1.0, 1.0)),
        cipher=cipher,
        hash=hash_name,
        compression=random.choice(("none", "none", "zlib")),
    )
    frame = random.choice((1_400, 1_400, 9_000, KNET_FRAME_BYTES_MAX))
    return knet_options, replace(settings, net_mtu_bytes=frame)


def _draw_nodes(random: Random, count: int, bounds: tuple[int, int], id_max: int) -> list[NodeId]:
    drawn = random.randint(*bounds)
    count = count or drawn
    if random.random() < 0.2:
        return [NodeId(number) for number in random.sample(range(1, id_max + 1), count)]
    return [NodeId(number) for number in range(1, count + 1)]


def _draw_settings(random: Random, token_ms: Sequence[int]) -> RingSettings:
    """Choose ring settings, favouring Corosync's defaults over extreme values."""
    return replace(
        ring_settings(random.choice(token_ms)),
        window_size=random.choice((50, 50, 50, 10)),
        max_messages=random.choice((17, 17, 17, 3)),
        miss_count_const=random.choice((5, 5, 1)),
        fail_recv_const=random.choice((2500, 2500, 50)),
        send_join_ns=random.choice((0, 0, 20 * MS)),
        cancel_token_hold_on_retransmit=random.random() < 0.3,
    )


def _draw_start(random: Random, length: int) -> int:
    late = random.random() < LATE_START_CHANCE
    return random.randrange(length) if late else random.randrange(50 * MS)
