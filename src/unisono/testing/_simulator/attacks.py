"""Fault generators that apply only to the secure transport.

They cover the threats and failure modes in docs/explanation/security.md. An attacker without keys
may replay, forge and flood packets and drop handshakes; none of this may cause a view change.
"""

from random import Random
from typing import Final

from unisono._base.ids import MS
from unisono._engine.limits import SECURE_PAYLOAD_BYTES_MIN
from unisono.testing._simulator.attacker import FORGERIES
from unisono.testing._simulator.fault import (
    Fault,
    FaultGenerator,
    FaultWindow,
    duration,
    spread,
    two,
)

LINKS_DRAWN: Final = 3
HANDSHAKES: Final = ("hello", "answer", "cookie")
LONG: Final = 5.0
LATER: Final = 20.0
"""The maximum delay before a captured packet is replayed, in token timeouts."""
NEXT_KEY: Final = 2
FOREIGN_KEY: Final = 9
_ALWAYS_HARMLESS: Final = frozenset(
    {"eavesdrop", "replay", "flood", "forge_packets", "redirect", "spoil", "hint", "rekey",
     "snapshot"}
)  # fmt: skip
"""Verbs that must not cause a view change. `rekey` qualifies only for live key rotation."""


def is_harmless(fault: Fault) -> bool:
    """Return True if the fault must not cause a view change on an established ring."""
    if fault.verb in ("sieve", "unsieve"):
        return fault.arguments[0] in HANDSHAKES
    if fault.verb == "rekey":
        return bool(fault.arguments[-1])
    return fault.verb in _ALWAYS_HARMLESS


def _pair(
    window: FaultWindow,
    random: Random,
    begin: int,
    verbs: tuple[str, str],
    arguments: tuple[object, ...],
) -> list[Fault]:
    end = begin + duration(random, window, LONG)
    return [Fault(begin, verbs[0], arguments), Fault(end, verbs[1], arguments)]


# -- links ----------------------------------------------------------------------------------------


def _link(random: Random) -> int:
    return random.randrange(LINKS_DRAWN)


def _link_cut(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Cut one link for all nodes, for one node, or in one direction between two nodes."""
    source, target = two(random, window)
    ends = random.choice([(0, 0), (source, 0), (source, target)])
    return _pair(window, random, begin, ("cut_link", "join_link"), (_link(random), *ends))


def _link_flap(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    link, period = _link(random), int(MS * spread(random, 5, 3_000))
    return [
        Fault(begin, "flap_link", (link, period)),
        Fault(begin + duration(random, window, LONG), "unflap_link", (link,)),
    ]


def _link_rain(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Make one link drop, duplicate, reorder or delay packets."""
    worse = {
        "loss": (0.05, 0.3, 0.9),
        "reorder": (0.1, 0.5),
        "duplicate": (0.1, 0.5),
        "delay_mean_ns": (5 * MS, 50 * MS),
    }
    name = random.choice(sorted(worse))
    link = _link(random)
    return [
        Fault(begin, "set_network_of_link", (link, (name, random.choice(worse[name])))),
        Fault(
            begin + duration(random, window, LONG),
            "set_network_of_link",
            (link, (name, getattr(window.quiet, name))),
        ),
    ]


def _narrow(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Temporarily reduce the path MTU of one link."""
    link, max_payload = _link(random), random.randint(SECURE_PAYLOAD_BYTES_MIN, 1_471)
    return [
        Fault(begin, "narrow", (link, max_payload)),
        Fault(begin + duration(random, window, LONG), "narrow", (link, 0)),
    ]


def _interface(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    node = random.choice(window.nodes)
    max_payload = random.choice((SECURE_PAYLOAD_BYTES_MIN, 1_400, 1_472, 8_972))
    return [Fault(begin, "limit_path", (node, _link(random), max_payload))]


# -- packet loss -----------------------------------------------------------------------------------


def _sieved(random: Random, window: FaultWindow, begin: int, kind: str) -> list[Fault]:
    source, target = two(random, window)
    ends = random.choice([(0, 0), (source, 0), (0, target), (source, target)])
    sieve = (kind, *ends, random.choice((0.3, 0.8, 1.0)))
    return _pair(window, random, begin, ("sieve", "unsieve"), sieve)


def _packet_sieve(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Drop session packets or group frames."""
    return _sieved(random, window, begin, random.choice(("pair", "group")))


def _handshake_sieve(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Drop handshake packets of one type."""
    return _sieved(random, window, begin, random.choice(HANDSHAKES))


def _drought(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Drop all HELLO or all ANSWER packets from now on, so that sessions cannot be renewed."""
    return [Fault(begin, "sieve", (random.choice(HANDSHAKES[:2]), 0, 0, 1.0))]


# -- keys and snapshots ----------------------------------------------------------------------------


def _rotation(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Rotate the authkey in up to three steps (add, activate, retire), with some nodes lagging."""
    steps = [(1, NEXT_KEY, 0), (NEXT_KEY, 0, 1), (NEXT_KEY, 0, 0)]
    faults = []
    for keys in steps[: random.randint(1, len(steps))]:
        pause = duration(random, window, 2.0)
        for place, node in enumerate(window.nodes):
            late = random.randrange(pause) if place else 0
            faults.append(Fault(begin + late, "rekey", (node, *keys, True)))
        begin += pause
    return faults


def _half_rotation(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Restart a node in the middle of a rotation, when only some nodes know the new key."""
    faults = []
    for node in window.nodes:
        keys = random.choice([(1, 0, 0), (1, NEXT_KEY, 0), (NEXT_KEY, 0, 1)])
        faults.append(Fault(begin, "rekey", (node, *keys, True)))
    node = random.choice(window.nodes)
    again = begin + duration(random, window)
    return [
        *faults,
        Fault(begin, "kill", (node,)),
        Fault(again, "start", (node,)),
        *_rotation(random, window, again),
    ]


def _other_key(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Restart a node with the wrong authkey, and later with the correct one."""
    node = random.choice(window.nodes)
    again = begin + duration(random, window, 1.0)
    back = again + duration(random, window, LONG)
    return [
        Fault(begin, "kill", (node,)),
        Fault(begin, "rekey", (node, FOREIGN_KEY, 0, 0, False)),
        Fault(again, "start", (node,)),
        Fault(back, "kill", (node,)),
        Fault(back, "rekey", (node, 1, 0, 0, False)),
        Fault(back + duration(random, window, 1.0), "start", (node,)),
    ]


def _roll_back(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Restore a node from a snapshot, with or without the node noticing the jump in time."""
    node = random.choice(window.nodes)
    noticed = random.random() < 0.7
    return [
        Fault(begin, "snapshot", (node,)),
        Fault(begin + duration(random, window), "roll_back", (node, noticed)),
    ]


def _restart_at_once(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Restart a daemon before its peers have detected the crash."""
    node = random.choice(window.nodes)
    return [
        Fault(begin, "kill", (node,)),
        Fault(begin + int(MS * spread(random, 0.1, 500)), "start", (node,)),
    ]


# -- the attacker ---------------------------------------------------------------------------------


def _replayed(random: Random, window: FaultWindow, begin: int, times: int) -> list[Fault]:
    faults = [Fault(begin, "eavesdrop")]
    for _ in range(times):
        time = begin + duration(random, window, LATER)
        kind = random.choice(("", "", "group", "pair", "hello", "answer"))
        count = int(spread(random, 1, 300))
        about = (random.choice(window.nodes), random.randrange(1 << 16), count, random.randrange(4))
        faults.append(Fault(time, "replay", (*about, kind)))
    return faults


def _replay(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Replay captured packets after short and long delays."""
    return _replayed(random, window, begin, random.randint(1, 12))


def _late_replay(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Replay captured packets at any later time, when sessions and keys may have changed."""
    faults = [Fault(begin, "eavesdrop")]
    for _ in range(random.randint(1, 6)):
        time = random.randrange(begin, max(window.length_ns, begin + 1))
        about = (random.choice(window.nodes), random.randrange(1 << 16), 300, random.randrange(4))
        faults.append(
            Fault(time, "replay", (*about, random.choice(("", "group", "pair", "hello"))))
        )
    return faults


def _replay_to_newborn(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Restart a daemon and replay packets captured before the restart to it."""
    node = random.choice(window.nodes)
    death = begin + duration(random, window)
    birth = death + duration(random, window, 1.0)
    faults = [
        Fault(begin, "eavesdrop"),
        Fault(death, "kill", (node,)),
        Fault(birth, "start", (node,)),
    ]
    for _ in range(random.randint(1, 6)):
        time = birth + duration(random, window, 2.0)
        about = (node, random.randrange(1 << 16), int(spread(random, 10, 500)), 0)
        faults.append(Fault(time, "replay", (*about, random.choice(("", "group", "pair")))))
    return faults


def _forgery(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Send bursts of forged packets."""
    faults = [Fault(begin, "eavesdrop")]
    for _ in range(random.randint(1, 12)):
        time = begin + duration(random, window, LONG)
        how, count = random.choice(FORGERIES), int(spread(random, 1, 100))
        about = (random.choice(window.nodes), how, random.randrange(1 << 16), count)
        faults.append(Fault(time, "forge_packets", about))
    return faults


def _redirect(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Copy frames to nodes for which they were not intended."""
    return [
        Fault(begin, "redirect", (random.choice((0.05, 0.5, 1.0)),)),
        Fault(begin + duration(random, window, LONG), "redirect", (0.0,)),
    ]


def _spoil(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Inject forged fragments alongside the real fragments of a frame."""
    return [
        Fault(begin, "spoil", (random.choice((0.05, 0.5, 1.0)),)),
        Fault(begin + duration(random, window, LONG), "spoil", (0.0,)),
    ]


def _withhold(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Delay session packets while keys change, then replay old frames."""
    end = begin + duration(random, window, LATER)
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
            Fault(end + duration(random, window, LATER), "replay",
                  (random.choice(window.nodes), random.randrange(1 << 16), 500, 0, "group")),
        ]  # fmt: skip
    return faults


def _flood(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Flood a node with captured HELLO packets, forcing it to demand cookies."""
    pause = int(MS * spread(random, 0.2, 10))
    count = min(2_000, duration(random, window, LONG) // pause)
    return [Fault(begin, "flood", (random.choice(window.nodes), count, pause))]


def _hints(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Forge port-unreachable errors about nodes that are running."""
    faults = []
    for _ in range(random.randint(1, 30)):
        target, about = two(random, window)
        faults.append(Fault(begin, "hint", (target, about, _link(random))))
        begin += int(MS * spread(random, 0.01, 100))
    return faults


ATTACKS: Final[dict[str, FaultGenerator]] = {
    "link_cut": _link_cut,
    "link_flap": _link_flap,
    "link_rain": _link_rain,
    "narrow": _narrow,
    "interface": _interface,
    "packet_sieve": _packet_sieve,
    "handshake_sieve": _handshake_sieve,
    "drought": _drought,
    "rotation": _rotation,
    "half_rotation": _half_rotation,
    "other_key": _other_key,
    "roll_back": _roll_back,
    "restart_at_once": _restart_at_once,
    "replay": _replay,
    "late_replay": _late_replay,
    "replay_to_newborn": _replay_to_newborn,
    "forgery": _forgery,
    "redirect": _redirect,
    "spoil": _spoil,
    "withhold": _withhold,
    "flood": _flood,
    "hints": _hints,
}
