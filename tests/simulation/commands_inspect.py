"""Scenario commands that report counters, views, delivery order, quorum and traffic.

Each handler's docstring documents its command. Nodes or clients with identical output share one
line.
"""

from collections.abc import Callable
from typing import Final

from tests.simulation.scenario_env import ScenarioEnv, grouped
from unisono._base.ids import MS, SECOND, NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.services import ServiceManager
from unisono.testing.simulator import trace


def logged(env: ScenarioEnv, args: list[str]) -> list[str]:
    """Report how often each log event has occurred since it was last reported.

    Usage: `logged NAME...`
    """
    lines = []
    for name in args:
        event = LogEvent[name]
        now = env.cluster.world.log_events.get(event, 0)
        lines.append(f"{name}={now - env.log_events.get(event, 0)}")
        env.log_events[event] = now
    return lines


def stored(env: ScenarioEnv, args: list[str]) -> list[str]:
    """Report a node's stored ring sequence.

    Usage: `stored N`
    """
    return [f"{node}: stored={env.cluster.nodes[NodeId(int(node))].disk.ring_seq}" for node in args]


def hide(env: ScenarioEnv, args: list[str]) -> None:
    """Suppress output lines that start with a word such as transitional, view or deliver.

    Usage: `hide WORD...`
    """
    env.lines.hidden.update(args)


def show(env: ScenarioEnv, args: list[str]) -> None:
    """Stop suppressing output lines that start with the given words.

    Usage: `show WORD...`
    """
    env.lines.hidden.difference_update(args)


def together(env: ScenarioEnv, args: list[str]) -> list[str]:
    """Report which nodes share a view and whether they have completed its sync.

    Usage: `together`
    """
    view_states = env.delivery_log.view_states

    def fact(node: NodeId) -> str:
        view_state = view_states.get(node)
        if view_state is None:
            return "down"
        if view_state.ring is None:
            return "no view yet"
        peers = [view_states.get(member) for member in view_state.members]
        if not all(peer is not None and peer.ring == view_state.ring for peer in peers):
            return (
                f"in {view_state.ring} with {','.join(map(str, view_state.members))}, not all of "
                "which are in it"
            )
        return ("together" if len(peers) > 1 else "alone") + (
            "" if view_state.synced else ", syncing"
        )

    facts: dict[tuple[str, trace.Ring | None], list[str]] = {}
    for node in env.cluster.nodes:
        text = fact(node)
        ring = view_states[node].ring if text.startswith(("together", "alone")) else None
        facts.setdefault((text, ring), []).append(str(node))
    return [f"{','.join(nodes)}: {text}" for (text, _), nodes in facts.items()]


def order(env: ScenarioEnv, args: list[str]) -> list[str]:
    """Report the number of messages delivered since the last `order` command.

    Deliveries are counted per client if there are any clients, and otherwise per node. Identical
    sequences share one line.

    Usage: `order`
    """
    orders = env.delivery_log.orders
    subjects = list(env.clients) or [str(node) for node in env.cluster.nodes]
    sequences: dict[tuple[int, ...], list[str]] = {}
    for subject in subjects:
        sequences.setdefault(tuple(orders.get(subject, ())), []).append(subject)
    orders.clear()
    return [
        f"{','.join(names)}: {len(keys)} messages"
        + (" in one order" if len(names) > 1 and keys else "")
        for keys, names in sequences.items()
    ]


def quorum(env: ScenarioEnv, args: list[str]) -> list[str]:
    """Report the votequorum state of each running node.

    Usage: `quorum`
    """
    facts = []
    for node, host in env.cluster.nodes.items():
        services = host.services
        if host.running and isinstance(services, ServiceManager):
            votes = services.status().get("votes")
            if votes is None:
                raise ValueError(
                    "votequorum is not enabled: add `votequorum` to the `nodes` command"
                )
            verdict = "quorate" if services.quorate else "not quorate"
            tally = f"votes={votes['total']} of {votes['expected']} quorum={votes['quorum']}"
            facts.append((str(node), f"{verdict}, {tally}"))
    return grouped(facts)


def listed(env: ScenarioEnv, args: list[str]) -> list[str]:
    """Report the members of a group as seen by each running daemon.

    Usage: `listed GROUP`
    """
    facts = []
    for node, host in env.cluster.nodes.items():
        services = host.services
        if host.running and isinstance(services, ServiceManager):
            groups = services.status()["groups"]
            members = [trace.Member(m["node"], m["pid"]) for m in groups.get(args[0], [])]
            names = ",".join(map(env.lines.name, members)) or "-"
            facts.append((str(node), f"{args[0]}={names}"))
    return grouped(facts)


def token(env: ScenarioEnv, args: list[str]) -> list[str]:
    """Report each node's token timeout, in milliseconds.

    Usage: `token`
    """
    return grouped(
        (str(node), f"token={host.settings.token_timeout_ns // MS}")
        for node, host in env.cluster.nodes.items()
    )


def waits(env: ScenarioEnv, args: list[str]) -> list[str]:
    """Report whether each node has unread client requests or unsent messages.

    Usage: `waits`
    """
    return grouped(
        (str(node), "nothing waits" if host.idle else "something waits")
        for node, host in env.cluster.nodes.items()
        if host.running
    )


def state(env: ScenarioEnv, args: list[str]) -> list[str]:
    """Report each node's ring state.

    Usage: `state`
    """
    return grouped(
        (str(node), host.totem.state.value if host.totem is not None else "down")
        for node, host in env.cluster.nodes.items()
    )


def traffic(env: ScenarioEnv, args: list[str]) -> list[str]:
    """Advance time and report the arrival rate of each kind of datagram.

    Usage: `traffic MS`
    """
    before = dict(env.interceptor.arrived)
    span = int(args[0]) * MS
    env.cluster.run_until(env.cluster.now + span)
    rates = {
        kind.name.lower(): (count - before.get(kind, 0)) * SECOND // span
        for kind, count in sorted(env.interceptor.arrived.items())
    }
    return [" ".join(f"{name}={rate}/s" for name, rate in rates.items() if rate) or "silence"]


def within(env: ScenarioEnv, args: list[str]) -> list[str]:
    """Report whether the last event occurred within MS milliseconds of the block's start.

    Usage: `within MS`
    """
    elapsed_ms = max(0, env.lines.last - env.block_start) // MS
    return [f"within {args[0]} ms" if elapsed_ms <= int(args[0]) else f"after {elapsed_ms} ms"]


COMMANDS: Final[dict[str, Callable[[ScenarioEnv, list[str]], list[str] | None]]] = {
    "logged": logged,
    "stored": stored,
    "hide": hide,
    "show": show,
    "together": together,
    "order": order,
    "quorum": quorum,
    "listed": listed,
    "token": token,
    "waits": waits,
    "state": state,
    "traffic": traffic,
    "within": within,
}
