"""Fault generators that apply only to the secure transport.

They cover the threats and failure modes in docs/explanation/security.md. An attacker without keys
may replay, forge and flood packets and drop handshakes; none of this may cause a view change.
"""

from random import Random
from typing import Final

from tests.simulation.attacker import FORGERIES
from tests.simulation.fault import (
    Fault,
    FaultGenerator,
    FaultWindow,
    duration,
    log_uniform,
    two_nodes,
)
from unisono._base.ids import MS
from unisono.engine.limits import PAYLOAD_BYTES_MIN

LINK_COUNT: Final = 3
HANDSHAKES: Final = ("hello", "answer", "cookie")
LONG_TIMEOUTS: Final = 5.0
REPLAY_TIMEOUTS: Final = 20.0
"""The maximum delay before a captured packet is replayed, in token timeouts."""
NEXT_KEY: Final = 2
FOREIGN_KEY: Final = 9
_ALWAYS_HARMLESS: Final = frozenset(
    {"eavesdrop", "replay", "flood", "forge_packets", "redirect", "spoil", "forge_unreachable",
     "rekey", "snapshot"}
)  # fmt: skip
"""Verbs that must not cause a view change. `rekey` qualifies only for live key rotation."""


def is_harmless(fault: Fault) -> bool:
    """Return True if the fault must not cause a view change on an established ring."""
    if fault.verb in ("add_loss_filter", "remove_loss_filter"):
        return fault.arguments[0] in HANDSHAKES
    if fault.verb == "rekey":
        return bool(fault.arguments[-1])
    return fault.verb in _ALWAYS_HARMLESS


def _with_repair(
    window: FaultWindow,
    random: Random,
    begin: int,
    verbs: tuple[str, str],
    arguments: tuple[object, ...],
) -> list[Fault]:
    end = begin + duration(random, window, LONG_TIMEOUTS)
    return [Fault(begin, verbs[0], arguments), Fault(end, verbs[1], arguments)]


# -- links ----------------------------------------------------------------------------------------


def _link(random: Random) -> int:
    return random.randrange(LINK_COUNT)


def _link_cut(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Cut one link for all nodes, for one node, or in one direction between two nodes."""
    source, target = two_nodes(random, window)
    ends = random.choice([(0, 0), (source, 0), (source, target)])
    return _with_repair(window, random, begin, ("cut_link", "join_link"), (_link(random), *ends))


def _link_flap(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    link, period = _link(random), int(MS * log_uniform(random, 5, 3_000))
    return [
        Fault(begin, "flap_link", (link, period)),
        Fault(begin + duration(random, window, LONG_TIMEOUTS), "unflap_link", (link,)),
    ]


def _link_degradation(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Make one link drop, duplicate, reorder or delay packets."""
    degradations = {
        "loss": (0.05, 0.3, 0.9),
        "reorder": (0.1, 0.5),
        "duplicate": (0.1, 0.5),
        "delay_mean_ns": (5 * MS, 50 * MS),
    }
    name = random.choice(sorted(degradations))
    link = _link(random)
    return [
        Fault(begin, "set_network_of_link", (link, (name, random.choice(degradations[name])))),
        Fault(
            begin + duration(random, window, LONG_TIMEOUTS),
            "set_network_of_link",
            (link, (name, getattr(window.quiet, name))),
        ),
    ]


def _narrow(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Temporarily reduce the path MTU of one link."""
    link, max_payload = _link(random), random.randint(PAYLOAD_BYTES_MIN, 1_471)
    return [
        Fault(begin, "narrow", (link, max_payload)),
        Fault(begin + duration(random, window, LONG_TIMEOUTS), "narrow", (link, 0)),
    ]


def _interface(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    node = random.choice(window.nodes)
    max_payload = random.choice((PAYLOAD_BYTES_MIN, 1_400, 1_472, 8_972))
    return [Fault(begin, "limit_path", (node, _link(random), max_payload))]


# -- packet loss -----------------------------------------------------------------------------------


def _filtered(random: Random, window: FaultWindow, begin: int, kind: str) -> list[Fault]:
    source, target = two_nodes(random, window)
    ends = random.choice([(0, 0), (source, 0), (0, target), (source, target)])
    loss_filter = (kind, *ends, random.choice((0.3, 0.8, 1.0)))
    return _with_repair(
        window, random, begin, ("add_loss_filter", "remove_loss_filter"), loss_filter
    )


def _packet_loss(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Drop session packets or group frames."""
    return _filtered(random, window, begin, random.choice(("pair", "group")))


def _handshake_loss(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Drop handshake packets of one type."""
    return _filtered(random, window, begin, random.choice(HANDSHAKES))


def _handshake_blackout(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Drop all HELLO or all ANSWER packets from now on, so that sessions cannot be renewed."""
    return [Fault(begin, "add_loss_filter", (random.choice(HANDSHAKES[:2]), 0, 0, 1.0))]


# -- keys and snapshots ----------------------------------------------------------------------------


def _rotation(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Rotate the authkey in up to three steps (add, activate, retire), with some nodes lagging."""
    steps = [(1, NEXT_KEY, 0), (NEXT_KEY, 0, 1), (NEXT_KEY, 0, 0)]
    faults = []
    for keys in steps[: random.randint(1, len(steps))]:
        pause = duration(random, window, 2.0)
        for index, node in enumerate(window.nodes):
            delay_ns = random.randrange(pause) if index else 0
            faults.append(Fault(begin + delay_ns, "rekey", (node, *keys, True)))
        begin += pause
    return faults


def _half_rotation(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Restart a node in the middle of a rotation, when only some nodes know the new key."""
    faults = []
    for node in window.nodes:
        keys = random.choice([(1, 0, 0), (1, NEXT_KEY, 0), (NEXT_KEY, 0, 1)])
        faults.append(Fault(begin, "rekey", (node, *keys, True)))
    node = random.choice(window.nodes)
    restart_time = begin + duration(random, window)
    return [
        *faults,
        Fault(begin, "kill", (node,)),
        Fault(restart_time, "start", (node,)),
        *_rotation(random, window, restart_time),
    ]


def _wrong_key(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Restart a node with the wrong authkey, and later with the correct one."""
    node = random.choice(window.nodes)
    restart_time = begin + duration(random, window, 1.0)
    restore_time = restart_time + duration(random, window, LONG_TIMEOUTS)
    return [
        Fault(begin, "kill", (node,)),
        Fault(begin, "rekey", (node, FOREIGN_KEY, 0, 0, False)),
        Fault(restart_time, "start", (node,)),
        Fault(restore_time, "kill", (node,)),
        Fault(restore_time, "rekey", (node, 1, 0, 0, False)),
        Fault(restore_time + duration(random, window, 1.0), "start", (node,)),
    ]


def _roll_back(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Restore a node from a snapshot, with or without the node noticing the jump in time."""
    node = random.choice(window.nodes)
    noticed = random.random() < 0.7
    return [
        Fault(begin, "snapshot", (node,)),
        Fault(begin + duration(random, window), "roll_back", (node, noticed)),
    ]


def _quick_restart(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Restart a daemon before its peers have detected the crash."""
    node = random.choice(window.nodes)
    return [
        Fault(begin, "kill", (node,)),
        Fault(begin + int(MS * log_uniform(random, 0.1, 500)), "start", (node,)),
    ]


# -- the attacker ---------------------------------------------------------------------------------


def _replayed(random: Random, window: FaultWindow, begin: int, times: int) -> list[Fault]:
    faults = [Fault(begin, "eavesdrop")]
    for _ in range(times):
        time = begin + duration(random, window, REPLAY_TIMEOUTS)
        kind = random.choice(("", "", "group", "pair", "hello", "answer"))
        count = int(log_uniform(random, 1, 300))
        arguments = (
            random.choice(window.nodes),
            random.randrange(1 << 16),
            count,
            random.randrange(4),
        )
        faults.append(Fault(time, "replay", (*arguments, kind)))
    return faults


def _replay(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Replay captured packets after short and long delays."""
    return _replayed(random, window, begin, random.randint(1, 12))


def _late_replay(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Replay captured packets at any later time, when sessions and keys may have changed."""
    faults = [Fault(begin, "eavesdrop")]
    for _ in range(random.randint(1, 6)):
        time = random.randrange(begin, max(window.length_ns, begin + 1))
        arguments = (
            random.choice(window.nodes),
            random.randrange(1 << 16),
            300,
            random.randrange(4),
        )
        faults.append(
            Fault(time, "replay", (*arguments, random.choice(("", "group", "pair", "hello"))))
        )
    return faults


def _replay_after_restart(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Restart a daemon and replay packets captured before the restart to it."""
    node = random.choice(window.nodes)
    crash_time = begin + duration(random, window)
    start_time = crash_time + duration(random, window, 1.0)
    faults = [
        Fault(begin, "eavesdrop"),
        Fault(crash_time, "kill", (node,)),
        Fault(start_time, "start", (node,)),
    ]
    for _ in range(random.randint(1, 6)):
        time = start_time + duration(random, window, 2.0)
        arguments = (node, random.randrange(1 << 16), int(log_uniform(random, 10, 500)), 0)
        faults.append(Fault(time, "replay", (*arguments, random.choice(("", "group", "pair")))))
    return faults


def _forgery(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Send bursts of forged packets."""
    faults = [Fault(begin, "eavesdrop")]
    for _ in range(random.randint(1, 12)):
        time = begin + duration(random, window, LONG_TIMEOUTS)
        technique, count = random.choice(FORGERIES), int(log_uniform(random, 1, 100))
        arguments = (random.choice(window.nodes), technique, random.randrange(1 << 16), count)
        faults.append(Fault(time, "forge_packets", arguments))
    return faults


def _redirect(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Copy frames to nodes for which they were not intended."""
    return [
        Fault(begin, "redirect", (random.choice((0.05, 0.5, 1.0)),)),
        Fault(begin + duration(random, window, LONG_TIMEOUTS), "redirect", (0.0,)),
    ]


def _spoil(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Inject forged fragments alongside the real fragments of a frame."""
    return [
        Fault(begin, "spoil", (random.choice((0.05, 0.5, 1.0)),)),
        Fault(begin + duration(random, window, LONG_TIMEOUTS), "spoil", (0.0,)),
    ]


def _withhold(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Delay session packets while keys change, then replay old frames."""
    end = begin + duration(random, window, REPLAY_TIMEOUTS)
    faults = [
        Fault(begin, "eavesdrop"),
        Fault(begin, "withhold", (random.choice((0.05, 0.3, 0.7)),)),
        Fault(end, "withhold", (0.0,)),
    ]
    for _ in range(random.randint(1, 3)):
        node, time = random.choice(window.nodes), random.randrange(begin, end)
        faults += [
            Fault(time, "snapshot", (node,)),
            Fault(time, "roll_back", (node, True)),
            Fault(end + duration(random, window, REPLAY_TIMEOUTS), "replay",
                  (random.choice(window.nodes), random.randrange(1 << 16), 500, 0, "group")),
        ]  # fmt: skip
    return faults


def _flood(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Flood a node with captured HELLO packets, forcing it to demand cookies."""
    pause = int(MS * log_uniform(random, 0.2, 10))
    count = min(2_000, duration(random, window, LONG_TIMEOUTS) // pause)
    return [Fault(begin, "flood", (random.choice(window.nodes), count, pause))]


def _forged_unreachable(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Forge port-unreachable errors about nodes that are running."""
    faults = []
    for _ in range(random.randint(1, 30)):
        target, arguments = two_nodes(random, window)
        faults.append(Fault(begin, "forge_unreachable", (target, arguments, _link(random))))
        begin += int(MS * log_uniform(random, 0.01, 100))
    return faults


ATTACKS: Final[dict[str, FaultGenerator]] = {
    "link_cut": _link_cut,
    "link_flap": _link_flap,
    "link_rain": _link_degradation,
    "narrow": _narrow,
    "interface": _interface,
    "packet_sieve": _packet_loss,
    "handshake_sieve": _handshake_loss,
    "drought": _handshake_blackout,
    "rotation": _rotation,
    "half_rotation": _half_rotation,
    "other_key": _wrong_key,
    "roll_back": _roll_back,
    "restart_at_once": _quick_restart,
    "replay": _replay,
    "late_replay": _late_replay,
    "replay_to_newborn": _replay_after_restart,
    "forgery": _forgery,
    "redirect": _redirect,
    "spoil": _spoil,
    "withhold": _withhold,
    "flood": _flood,
    "hints": _forged_unreachable,
}
