"""Scenario commands that inject and repair faults.

Each handler's docstring documents its command. `heal`, `start` or `resume` undoes whatever a
command breaks.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from tests.simulation.datagram_crafting import forge
from tests.simulation.interceptor import InterceptRule
from tests.simulation.scenario_env import (
    QUIET_NETWORK,
    ScenarioEnv,
    ScriptError,
    node_list,
    node_or_any,
    parse_options,
)
from unisono._base.ids import MS, SECOND, NodeId
from unisono.testing.simulator.network import DatagramKind, Rule

UNTIL_NS_MAX: Final = 60 * SECOND
PPM_PER_PERCENT: Final = 10_000
COUNT_ANY: Final = 1_000_000_000


def cut(env: ScenarioEnv, args: list[str]) -> None:
    """Partition the network or cut a link.

    Usage: `cut 1,2 | 3` for two or more sides, `cut 1 > 2` for one direction, or `cut 1 x 2` for
    both directions between two nodes.
    """
    cluster = env.cluster
    if ">" in args or "x" in args:
        source, target = NodeId(int(args[0])), NodeId(int(args[2]))
        cluster.cut_one_way(source, target)
        if "x" in args:
            cluster.cut_one_way(target, source)
    else:
        cluster.partition([node_list(word) for word in args if word != "|"])


def heal(env: ScenarioEnv, args: list[str]) -> None:
    """Remove all network faults and scripted rules.

    Usage: `heal`
    """
    env.cluster.network.clear_faults(QUIET_NETWORK)
    env.interceptor.rules.clear()


def kill(env: ScenarioEnv, args: list[str]) -> None:
    """Kill daemons immediately, after a number of effects, or on entering a state.

    Usage: `kill N[,N] [after EFFECTS | in STATE]`
    """
    if "in" in args:
        until(env, [args[0], args[2]])
    for host in env.hosts(args[0]):
        if "after" in args:
            env.cluster.kill_within(host.node, int(args[2]))
        else:
            env.cluster.kill(host.node)


def start(env: ScenarioEnv, args: list[str]) -> None:
    """Start daemons with their stored ring sequence, with none, or with the previous one.

    Running daemons are not affected. `lost` and `old` are ignored while another node may still
    depend on the stored value.

    Usage: `start N[,N] [lost | old]`
    """
    for host in env.hosts(args[0]):
        env.cluster.start(host.node, keep_store="lost" not in args, stores_back=int("old" in args))


def configure(env: ScenarioEnv, args: list[str]) -> None:
    """Rewrite the configuration file of the given nodes.

    `without` omits nodes from the nodelist used at the next start; an empty value restores the full
    list.

    Usage: `configure N[,N] token=MS [hold=MS] | broken | without=[M[,M]]`
    """
    options = parse_options(args[1:])
    if "without" in options:
        without = node_list(options["without"]) if options["without"] else []
        for host in env.hosts(args[0]):
            env.cluster.configure(host.node, 0, without)
        return
    for host in env.hosts(args[0]):
        host.file.is_broken = args[1] == "broken"
        if not host.file.is_broken:
            token_ns = int(options["token"]) * MS
            host.file.ring = replace(host.settings, token_timeout_ns=token_ns)
            if "hold" in options:
                host.file.ring = replace(host.file.ring, hold_ns=int(options["hold"]) * MS)


def reload(env: ScenarioEnv, args: list[str]) -> None:
    """Send SIGHUP to daemons, which makes the whole ring reload its configuration.

    Usage: `reload N[,N]`
    """
    for host in env.hosts(args[0]):
        host.request_reload()


def leave(env: ScenarioEnv, args: list[str]) -> None:
    """Make daemons leave the ring cleanly.

    Usage: `leave N[,N]`
    """
    for host in env.hosts(args[0]):
        env.cluster.leave(host.node)


def twin(env: ScenarioEnv, args: list[str]) -> None:
    """Start a clone of a node, with the same ID, storage and addresses.

    Usage: `twin N`
    """
    env.cluster.twin(NodeId(int(args[0])))


def untwin(env: ScenarioEnv, args: list[str]) -> None:
    """Kill the clone of a node.

    Usage: `untwin N`
    """
    env.cluster.end_twin(NodeId(int(args[0])))


def pause(env: ScenarioEnv, args: list[str]) -> None:
    """Suspend a daemon, optionally once it has entered a state.

    Usage: `pause N [in STATE]`
    """
    if "in" in args:
        until(env, [args[0], args[2]])
    env.cluster.pause(NodeId(int(args[0])))


def slow(env: ScenarioEnv, args: list[str]) -> None:
    """Make daemons take FACTOR times the nominal time to process each datagram.

    Usage: `slow N[,N] FACTOR`
    """
    for host in env.hosts(args[0]):
        env.cluster.slow(host.node, int(args[1]))


def disk(env: ScenarioEnv, args: list[str]) -> None:
    """Make each write to a node's disk take MS milliseconds. A crash loses the pending writes.

    Usage: `disk N[,N] MS`
    """
    for host in env.hosts(args[0]):
        env.cluster.disk_latency(host.node, int(args[1]) * MS)


def clock(env: ScenarioEnv, args: list[str]) -> None:
    """Make a node's clock drift by a percentage, or jump forward by milliseconds.

    Usage: `clock N RATE%` or `clock N MS`
    """
    node, amount = NodeId(int(args[0])), args[1]
    if amount.endswith("%"):
        env.cluster.drift(node, int(float(amount[:-1]) * PPM_PER_PERCENT))
    else:
        env.cluster.leap(node, int(amount) * MS)


def resume(env: ScenarioEnv, args: list[str]) -> None:
    """Resume a suspended daemon.

    Usage: `resume N`
    """
    env.cluster.resume(NodeId(int(args[0])))


def until(env: ScenarioEnv, args: list[str]) -> None:
    """Advance time until a node is in the given ring state, or in `sync`.

    Usage: `until N STATE`
    """
    node, state = NodeId(int(args[0])), args[1].lower()
    host, delivery_log = env.cluster.nodes[node], env.delivery_log

    def reached() -> bool:
        if state == "sync":
            view_state = delivery_log.view_states.get(node)
            return view_state is not None and view_state.ring is not None and not view_state.synced
        return host.totem is not None and host.totem.state.value == state

    end = env.cluster.now + UNTIL_NS_MAX
    if not reached() and not env.cluster.scheduler.run_until(end, reached):
        raise ScriptError(
            f"node {node} did not reach state {state} within {UNTIL_NS_MAX // SECOND} s"
        )


def drop(env: ScenarioEnv, args: list[str]) -> None:
    """Drop the next matching datagrams, optionally only those above a size.

    KIND is a datagram type such as token, mcast, merge or join. `*` matches anything.

    Usage: `drop KIND FROM TO COUNT [over=BYTES]`
    """
    if "over" in parse_options(args):
        rule = _intercept_rule(args)
        rule.lost = True
        env.interceptor.rules.append(rule)
    else:
        env.cluster.network.add_rule(_rule("drop", args))


def dup(env: ScenarioEnv, args: list[str]) -> None:
    """Duplicate the next matching datagrams.

    Usage: `dup KIND FROM TO COUNT`
    """
    env.cluster.network.add_rule(_rule("duplicate", args))


def delay(env: ScenarioEnv, args: list[str]) -> None:
    """Delay the next matching datagrams, letting later ones overtake them.

    Usage: `delay KIND FROM TO COUNT MS`
    """
    env.cluster.network.add_rule(_rule("delay", args, int(float(args[4]) * MS)))


def alter(env: ScenarioEnv, args: list[str]) -> None:
    """Modify fields of the next matching datagrams. See `replay` for the field syntax.

    Usage: `alter KIND FROM TO COUNT FIELD=VALUE...`
    """
    rule = _intercept_rule(args)
    rule.fields = parse_options(args)
    env.interceptor.rules.append(rule)


def keep(env: ScenarioEnv, args: list[str]) -> None:
    """Capture the next matching datagram under a name, for use with `replay`.

    Usage: `keep NAME KIND FROM TO`
    """
    rule = _intercept_rule([*args[1:], "1"])
    rule.name = args[0]
    env.interceptor.rules.append(rule)


def replay(env: ScenarioEnv, args: list[str]) -> None:
    """Deliver a captured datagram again, optionally with modified fields.

    FIELD is the name of a Totem message field, or `size` for the length in bytes. VALUE is a
    number, or +N or -N for a relative change.

    Usage: `replay NAME FROM TO [FIELD=VALUE...]`
    """
    name, source, target = args[0], NodeId(int(args[1])), NodeId(int(args[2]))
    env.interceptor.replay(name, target, source, parse_options(args))


def forge_datagram(env: ScenarioEnv, args: list[str]) -> None:
    """Deliver a forged datagram to a node.

    Usage: `forge TO KIND NAME=NUMBER...`
    """
    fields = {name: int(value, 0) for name, value in parse_options(args).items()}
    datagram = forge(args[1], fields)
    env.cluster.nodes[NodeId(int(args[0]))].arrive(datagram, NodeId(fields["sender"]))


def network(env: ScenarioEnv, args: list[str]) -> None:
    """Set options for the whole network, one link, or all links of a node.

    NAME is a field of `NetworkOptions`. `latency=MS` is shorthand for `delay_min_ns`.

    Usage: `network [FROM>TO | N] NAME=VALUE...`
    """
    options = {name: float(value) for name, value in parse_options(args).items()}
    if "latency" in options:
        options["delay_min_ns"] = int(options.pop("latency") * MS)
    options = {name: int(value) if _is_count(name) else value for name, value in options.items()}
    network = env.cluster.network
    if "=" in args[0]:
        network.change(**options)
        return
    ends = [NodeId(int(number)) for number in args[0].split(">")]
    for link in [(ends[0], ends[1])] if len(ends) > 1 else network.links_of(ends[0]):
        network.change_link(link, **options)


def _is_count(name: str) -> bool:
    return name.endswith(("_ns", "_max", "_bytes", "_s", "_length"))


def clog(env: ScenarioEnv, args: list[str]) -> None:
    """Hold back all datagrams to and from a node until `heal`.

    Usage: `clog N`
    """
    network = env.cluster.network
    network.clog(network.links_of(NodeId(int(args[0]))))


def flap(env: ScenarioEnv, args: list[str]) -> None:
    """Toggle a partition every MS milliseconds until `heal`.

    Usage: `flap A,B | C MS`
    """
    network = env.cluster.network
    sides = [node_list(word) for word in args[:-1] if word != "|"]
    network.flap(network.links_between(sides), int(args[-1]) * MS)


def _rule(action: str, args: list[str], delay_ns: int = 0) -> Rule:
    kind, source, target, count = args[:4]
    return Rule(
        kind=_kind(kind),
        source=node_or_any(source),
        target=node_or_any(target),
        count=_count(count),
        action=action,
        delay_ns=delay_ns,
    )


def _intercept_rule(args: list[str]) -> InterceptRule:
    kind, source, target, count = args[:4]
    return InterceptRule(
        kind=_kind(kind),
        source=node_or_any(source),
        target=node_or_any(target),
        count=_count(count),
        over_bytes=int(parse_options(args).get("over", "0")),
    )


def _kind(word: str) -> DatagramKind | None:
    return None if word == "*" else DatagramKind[word.upper()]


def _count(word: str) -> int:
    return COUNT_ANY if word == "*" else int(word)


COMMANDS: Final[dict[str, Callable[[ScenarioEnv, list[str]], list[str] | None]]] = {
    "cut": cut,
    "heal": heal,
    "kill": kill,
    "start": start,
    "configure": configure,
    "reload": reload,
    "leave": leave,
    "twin": twin,
    "untwin": untwin,
    "slow": slow,
    "disk": disk,
    "clock": clock,
    "pause": pause,
    "resume": resume,
    "until": until,
    "drop": drop,
    "dup": dup,
    "delay": delay,
    "alter": alter,
    "keep": keep,
    "replay": replay,
    "forge": forge_datagram,
    "network": network,
    "clog": clog,
    "flap": flap,
}
