"""Scenario commands that inject and repair faults.

Each handler's docstring documents its command. `heal`, `start` or `resume` undoes whatever a
command breaks.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from unisono._base.ids import MS, SECOND, NodeId
from unisono.testing._simulator.datagram_crafting import forge
from unisono.testing._simulator.interceptor import InterceptRule
from unisono.testing._simulator.network import DatagramKind, Rule
from unisono.testing._simulator.scenario_env import (
    CALM,
    ScenarioEnv,
    ScriptError,
    named,
    node_list,
    node_or_any,
)

UNTIL_NS_MAX: Final = 60 * SECOND
PPM_PER_PERCENT: Final = 10_000
COUNT_ANY: Final = 1_000_000_000


def cut(env: ScenarioEnv, words: list[str]) -> None:
    """Partition the network or cut a link.

    Usage: `cut 1,2 | 3` for two or more sides, `cut 1 > 2` for one direction, or `cut 1 x 2` for
    both directions between two nodes.
    """
    cluster = env.cluster
    if ">" in words or "x" in words:
        source, target = NodeId(int(words[0])), NodeId(int(words[2]))
        cluster.cut_one_way(source, target)
        if "x" in words:
            cluster.cut_one_way(target, source)
    else:
        cluster.partition([node_list(word) for word in words if word != "|"])


def heal(env: ScenarioEnv, words: list[str]) -> None:
    """Remove all network faults and scripted rules.

    Usage: `heal`
    """
    env.cluster.network.calm(CALM)
    env.tap.rules.clear()


def kill(env: ScenarioEnv, words: list[str]) -> None:
    """Kill daemons immediately, after a number of effects, or on entering a state.

    Usage: `kill N[,N] [after EFFECTS | in STATE]`
    """
    if "in" in words:
        until(env, [words[0], words[2]])
    for machine in env.machines(words[0]):
        if "after" in words:
            env.cluster.kill_within(machine.node, int(words[2]))
        else:
            env.cluster.kill(machine.node)


def start(env: ScenarioEnv, words: list[str]) -> None:
    """Start daemons with their stored ring sequence, with none, or with the previous one.

    Running daemons are not affected. `lost` and `old` are ignored while another node may still
    depend on the stored value.

    Usage: `start N[,N] [lost | old]`
    """
    for machine in env.machines(words[0]):
        env.cluster.start(
            machine.node, keep_store="lost" not in words, stores_back=int("old" in words)
        )


def configure(env: ScenarioEnv, words: list[str]) -> None:
    """Rewrite the configuration file of the given nodes.

    `without` omits nodes from the nodelist used at the next start; an empty value restores the full
    list.

    Usage: `configure N[,N] token=MS | broken | without=[M[,M]]`
    """
    options = named(words[1:])
    if "without" in options:
        without = node_list(options["without"]) if options["without"] else []
        for machine in env.machines(words[0]):
            env.cluster.configure(machine.node, 0, without)
        return
    for machine in env.machines(words[0]):
        machine.file.is_broken = words[1] == "broken"
        if not machine.file.is_broken:
            token_ns = int(options["token"]) * MS
            machine.file.ring = replace(machine.settings, token_timeout_ns=token_ns)


def reload(env: ScenarioEnv, words: list[str]) -> None:
    """Send SIGHUP to daemons, which makes the whole ring reload its configuration.

    Usage: `reload N[,N]`
    """
    for machine in env.machines(words[0]):
        machine.hang_up()


def leave(env: ScenarioEnv, words: list[str]) -> None:
    """Make daemons leave the ring cleanly.

    Usage: `leave N[,N]`
    """
    for machine in env.machines(words[0]):
        env.cluster.leave(machine.node)


def twin(env: ScenarioEnv, words: list[str]) -> None:
    """Start a clone of a node, with the same ID, storage and addresses.

    Usage: `twin N`
    """
    env.cluster.twin(NodeId(int(words[0])))


def untwin(env: ScenarioEnv, words: list[str]) -> None:
    """Kill the clone of a node.

    Usage: `untwin N`
    """
    env.cluster.end_twin(NodeId(int(words[0])))


def pause(env: ScenarioEnv, words: list[str]) -> None:
    """Suspend a daemon, optionally once it has entered a state.

    Usage: `pause N [in STATE]`
    """
    if "in" in words:
        until(env, [words[0], words[2]])
    env.cluster.pause(NodeId(int(words[0])))


def slow(env: ScenarioEnv, words: list[str]) -> None:
    """Make daemons take FACTOR times the nominal time to process each datagram.

    Usage: `slow N[,N] FACTOR`
    """
    for machine in env.machines(words[0]):
        env.cluster.slow(machine.node, int(words[1]))


def clock(env: ScenarioEnv, words: list[str]) -> None:
    """Make a node's clock drift by a percentage, or jump forward by milliseconds.

    Usage: `clock N RATE%` or `clock N MS`
    """
    node, amount = NodeId(int(words[0])), words[1]
    if amount.endswith("%"):
        env.cluster.drift(node, int(float(amount[:-1]) * PPM_PER_PERCENT))
    else:
        env.cluster.leap(node, int(amount) * MS)


def resume(env: ScenarioEnv, words: list[str]) -> None:
    """Resume a suspended daemon.

    Usage: `resume N`
    """
    env.cluster.resume(NodeId(int(words[0])))


def until(env: ScenarioEnv, words: list[str]) -> None:
    """Advance time until a node is in the given ring state, or in `sync`.

    Usage: `until N STATE`
    """
    node, state = NodeId(int(words[0])), words[1].lower()
    machine, delivery_log = env.cluster.nodes[node], env.delivery_log

    def reached() -> bool:
        if state == "sync":
            standing = delivery_log.standings.get(node)
            return standing is not None and standing.ring is not None and not standing.synced
        return machine.totem is not None and machine.totem.state.value == state

    end = env.cluster.now + UNTIL_NS_MAX
    if not reached() and not env.cluster.scheduler.run_until(end, reached):
        raise ScriptError(
            f"node {node} did not reach state {state} within {UNTIL_NS_MAX // SECOND} s"
        )


def drop(env: ScenarioEnv, words: list[str]) -> None:
    """Drop the next matching datagrams, optionally only those above a size.

    KIND is a datagram type such as token, mcast, merge or join. `*` matches anything.

    Usage: `drop KIND FROM TO COUNT [over=BYTES]`
    """
    if "over" in named(words):
        rule = _tap_rule(words)
        rule.lost = True
        env.tap.rules.append(rule)
    else:
        env.cluster.network.add_rule(_rule("drop", words))


def dup(env: ScenarioEnv, words: list[str]) -> None:
    """Duplicate the next matching datagrams.

    Usage: `dup KIND FROM TO COUNT`
    """
    env.cluster.network.add_rule(_rule("duplicate", words))


def delay(env: ScenarioEnv, words: list[str]) -> None:
    """Delay the next matching datagrams, letting later ones overtake them.

    Usage: `delay KIND FROM TO COUNT MS`
    """
    env.cluster.network.add_rule(_rule("delay", words, int(float(words[4]) * MS)))


def alter(env: ScenarioEnv, words: list[str]) -> None:
    """Modify fields of the next matching datagrams. See `replay` for the field syntax.

    Usage: `alter KIND FROM TO COUNT FIELD=VALUE...`
    """
    rule = _tap_rule(words)
    rule.fields = named(words)
    env.tap.rules.append(rule)


def keep(env: ScenarioEnv, words: list[str]) -> None:
    """Capture the next matching datagram under a name, for use with `replay`.

    Usage: `keep NAME KIND FROM TO`
    """
    rule = _tap_rule([*words[1:], "1"])
    rule.name = words[0]
    env.tap.rules.append(rule)


def replay(env: ScenarioEnv, words: list[str]) -> None:
    """Deliver a captured datagram again, optionally with modified fields.

    FIELD is the name of a Totem message field, or `size` for the length in bytes. VALUE is a
    number, or +N or -N for a relative change.

    Usage: `replay NAME FROM TO [FIELD=VALUE...]`
    """
    name, source, target = words[0], NodeId(int(words[1])), NodeId(int(words[2]))
    env.tap.replay(name, target, source, named(words))


def forgery(env: ScenarioEnv, words: list[str]) -> None:
    """Deliver a forged datagram to a node.

    Usage: `forge TO KIND NAME=NUMBER...`
    """
    fields = {name: int(value, 0) for name, value in named(words).items()}
    datagram = forge(words[1], fields)
    env.cluster.nodes[NodeId(int(words[0]))].arrive(datagram, NodeId(fields["sender"]))


def network(env: ScenarioEnv, words: list[str]) -> None:
    """Set options for the whole network, one link, or all links of a node.

    NAME is a field of `NetworkOptions`. `latency=MS` is shorthand for `delay_min_ns`.

    Usage: `network [FROM>TO | N] NAME=VALUE...`
    """
    options = {name: float(value) for name, value in named(words).items()}
    if "latency" in options:
        options["delay_min_ns"] = int(options.pop("latency") * MS)
    options = {name: int(value) if _is_count(name) else value for name, value in options.items()}
    network = env.cluster.network
    if "=" in words[0]:
        network.change(**options)
        return
    ends = [NodeId(int(number)) for number in words[0].split(">")]
    for link in [(ends[0], ends[1])] if len(ends) > 1 else network.links_of(ends[0]):
        network.change_link(link, **options)


def _is_count(name: str) -> bool:
    return name.endswith(("_ns", "_max", "_bytes", "_s", "_length"))


def clog(env: ScenarioEnv, words: list[str]) -> None:
    """Hold back all datagrams to and from a node until `heal`.

    Usage: `clog N`
    """
    network = env.cluster.network
    network.clog(network.links_of(NodeId(int(words[0]))))


def flap(env: ScenarioEnv, words: list[str]) -> None:
    """Toggle a partition every MS milliseconds until `heal`.

    Usage: `flap A,B | C MS`
    """
    network = env.cluster.network
    sides = [node_list(word) for word in words[:-1] if word != "|"]
    network.flap(network.links_between(sides), int(words[-1]) * MS)


def _rule(action: str, words: list[str], delay_ns: int = 0) -> Rule:
    kind, source, target, count = words[:4]
    return Rule(
        kind=_kind(kind),
        source=node_or_any(source),
        target=node_or_any(target),
        count=_count(count),
        action=action,
        delay_ns=delay_ns,
    )


def _tap_rule(words: list[str]) -> InterceptRule:
    kind, source, target, count = words[:4]
    return InterceptRule(
        kind=_kind(kind),
        source=node_or_any(source),
        target=node_or_any(target),
        count=_count(count),
        over_bytes=int(named(words).get("over", "0")),
    )


def _kind(word: str) -> DatagramKind | None:
    return None if word == "*" else DatagramKind[word.upper()]


def _count(word: str) -> int:
    return COUNT_ANY if word == "*" else int(word)


VERBS: Final[dict[str, Callable[[ScenarioEnv, list[str]], list[str] | None]]] = {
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
    "forge": forgery,
    "network": network,
    "clog": clog,
    "flap": flap,
}
