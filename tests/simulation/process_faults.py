"""Fault generators for hosts and daemons, and for Byzantine behaviour.

The protocol must tolerate everything in `PROCESS_FAULTS`. `BYZANTINE_FAULTS` may break agreement,
because ring messages are not signed, but must never stop a node permanently. Compare FoundationDB's
MachineAttrition workload.
"""

from random import Random
from typing import Final

from tests.simulation.byzantine_cluster import COUNTERFEIT_KINDS
from tests.simulation.fault import (
    Fault,
    FaultGenerator,
    FaultWindow,
    duration,
    log_uniform,
    two_nodes,
)
from unisono._base.ids import MS, SECOND

EFFECTS_MAX: Final = 40
SLEEP_NS_MAX: Final = 600 * SECOND
STATES: Final = ("gather", "commit", "recovery", "recovery", "sync", "sync")
FIELD_VALUES: Final = (0, 1, 2, 30, 31, 0xFF, 0x7FFF_FFFF, 0x8000_0000, 0xFFFF_FFFF)
RING_SEQ_OFFSETS: Final = (0, 0, 0, -4, 4, 1 << 20, (1 << 32) - 1, 1 << 40, (1 << 62))
"""Offsets of a forged ring sequence from the victim's: current, stale and impossible values."""


def _with_restart(
    random: Random, window: FaultWindow, begin: int, kill: Fault, extra_ns: int = 0
) -> list[Fault]:
    """Return the `kill` fault followed by a later restart of the same node."""
    down = duration(random, window) + extra_ns
    return [kill, Fault(begin + down, "start", (kill.arguments[0],))]


def _crash(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    node = random.choice(window.nodes)
    if random.random() < 0.5:
        kill = Fault(begin, "kill_within", (node, random.randrange(EFFECTS_MAX)))
    else:
        kill = Fault(begin, "kill", (node,))
    return _with_restart(random, window, begin, kill)


def _crash_in_send(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    node = random.choice(window.nodes)
    position = (random.choice((0, 0, 1, 5)), random.randrange(1 << 16))
    return _with_restart(random, window, begin, Fault(begin, "kill_in_send", (node, *position)))


def _crash_in_state(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Crash a node during a membership change, often triggered by crashing another node."""
    node, other = two_nodes(random, window)
    state, effects = random.choice(STATES), random.choice((0, 0, 1, 2, 3, 5, 8, 13))
    within = int(window.token_ns * random.choice((1, 3, 6)))
    trap = Fault(begin, "kill_in_state", (node, state, effects, within))
    faults = [trap, Fault(begin + within + duration(random, window), "start", (node,))]
    if random.random() < 0.6:
        faults += _with_restart(random, window, begin, Fault(begin, "kill", (other,)))
    return faults


def _lost_store(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    return _without_store(random, window, begin, "start_without_store", ())


def _old_store(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Restart a node with a ring sequence that it stored several rings ago."""
    return _without_store(random, window, begin, "start_with_old_store", (random.randint(1, 8),))


def _without_store(
    random: Random, window: FaultWindow, begin: int, verb: str, extra_arguments: tuple[int, ...]
) -> list[Fault]:
    node = random.choice(window.nodes)
    # Stay down until no peer can still be forming a ring with the old sequence number.
    down = duration(random, window) + 3 * (window.token_ns + window.consensus_ns)
    return [Fault(begin, "kill", (node,)), Fault(begin + down, verb, (node, *extra_arguments))]


def _leave(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    node = random.choice(window.nodes)
    return _with_restart(random, window, begin, Fault(begin, "leave", (node,)))


def _stopped(
    random: Random, window: FaultWindow, begin: int, verb: str, length: int
) -> list[Fault]:
    node = random.choice(window.nodes)
    return [Fault(begin, verb, (node,)), Fault(begin + length, "resume", (node,))]


def _pause(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    return _stopped(random, window, begin, "pause", duration(random, window))


def _sleep(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Pause a node for between one second and ten minutes."""
    return _stopped(random, window, begin, "pause", int(log_uniform(random, SECOND, SLEEP_NS_MAX)))


def _freeze(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Pause a node together with its clock, like a suspended virtual machine."""
    return _stopped(random, window, begin, "freeze", duration(random, window))


def _leap(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Freeze a node, then jump its clock forward by up to a minute as it resumes."""
    node = random.choice(window.nodes)
    end = begin + duration(random, window, 1.0)
    ahead = int(MS * log_uniform(random, 1, 60_000))
    return [
        Fault(begin, "freeze", (node,)),
        Fault(end, "leap", (node, ahead)),
        Fault(end, "resume", (node,)),
    ]


def _drift(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    node = random.choice(window.nodes)
    rate = random.randint(-100_000, 100_000)
    return [
        Fault(begin, "drift", (node, rate)),
        Fault(begin + duration(random, window, 10.0), "drift", (node, 0)),
    ]


def _slow(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    node = random.choice(window.nodes)
    return [
        Fault(begin, "slow", (node, int(log_uniform(random, 2, 1_000)))),
        Fault(begin + duration(random, window, 5.0), "slow", (node, 1)),
    ]


def _stall_clients(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    node = random.choice(window.nodes)
    return [
        Fault(begin, "stall_clients", (node, True)),
        Fault(begin + duration(random, window), "stall_clients", (node, False)),
    ]


def _reload(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Rewrite all files, possibly making one invalid, and trigger one or two reloads."""
    node, other = two_nodes(random, window)
    values = random.choice(((50, 17, 0), (20, 5, 1000), (100, 40, 1400), (300, 300, 0)))
    broken = random.choice((0, 0, 0, other))
    faults = [
        Fault(begin, "write_files", (*values, broken)),
        Fault(begin, "reload", (node,)),
    ]
    if random.random() < 0.3:
        faults.append(Fault(begin + random.randrange(window.token_ns), "reload", (other,)))
    return faults


def _configure(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Restart a node with different timeouts or an incomplete nodelist, and later revert."""
    node, other = two_nodes(random, window)
    token_ms = random.choice((0, 150, 400, 2_000))
    omitted = (other,) if other != node and random.random() < 0.5 else ()
    restart_time = begin + duration(random, window)
    back = restart_time + duration(random, window, 5.0)
    end = random.choice(("kill", "leave"))
    return [
        Fault(begin, end, (node,)),
        Fault(begin, "configure", (node, token_ms, omitted)),
        Fault(restart_time, "start", (node,)),
        Fault(back, end, (node,)),
        Fault(back, "configure", (node, 0, ())),
        Fault(back + duration(random, window), "start", (node,)),
    ]


# -- Byzantine faults ------------------------------------------------------------------------------


def _captured_replays(random: Random, window: FaultWindow, begin: int, verb: str) -> list[Fault]:
    """Capture datagrams and replay some of them, unchanged or modified."""
    faults = [Fault(begin, "eavesdrop")]
    for _ in range(random.randint(1, 20)):
        time = begin + duration(random, window, CAPTURE_TIMEOUTS)
        arguments = [random.choice(window.nodes), random.randrange(1 << 16)]
        if verb == "tamper":
            arguments += [random.randrange(12), random.choice(FIELD_VALUES)]
        faults.append(Fault(time, verb, tuple(arguments)))
    return faults


CAPTURE_TIMEOUTS: Final = 5.0


def _echo(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    return _captured_replays(random, window, begin, "echo")


def _tamper(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    return _captured_replays(random, window, begin, "tamper")


def _forge(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Send a few forged datagrams to one node."""
    victim = random.choice(window.nodes)
    faults = []
    for _ in range(random.randint(1, 6)):
        sender, rep = random.choice(window.nodes), random.choice((0, 0, *window.nodes))
        arguments = (
            random.choice(COUNTERFEIT_KINDS),
            sender,
            rep,
            random.choice(RING_SEQ_OFFSETS),
            random.getrandbits(32),
        )
        faults.append(Fault(begin, "forge", (victim, *arguments)))
        begin += int(MS * log_uniform(random, 0.01, 100))
    return faults


def _corrupt(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    return [
        Fault(begin, "corrupt", (log_uniform(random, 0.001, 0.3),)),
        Fault(begin + duration(random, window), "corrupt", (0.0,)),
    ]


def _twin(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Run two daemons with the same node ID."""
    node = random.choice(window.nodes)
    return [
        Fault(begin, "twin", (node,)),
        Fault(begin + duration(random, window, 5.0), "end_twin", (node,)),
    ]


def _forced_store_loss(random: Random, window: FaultWindow, begin: int) -> list[Fault]:
    """Restart a node with lost or stale storage while its peers still remember its rings."""
    node = random.choice(window.nodes)
    back = random.choice((0, 1, 2, 5))
    return [
        Fault(begin, "kill", (node,)),
        Fault(begin + duration(random, window), "force_start", (node, back)),
    ]


PROCESS_FAULTS: Final[dict[str, FaultGenerator]] = {
    "crash": _crash,
    "crash_in_send": _crash_in_send,
    "crash_in_state": _crash_in_state,
    "lost_store": _lost_store,
    "old_store": _old_store,
    "leave": _leave,
    "pause": _pause,
    "sleep": _sleep,
    "freeze": _freeze,
    "leap": _leap,
    "drift": _drift,
    "slow": _slow,
    "stall_clients": _stall_clients,
    "configure": _configure,
    "reload": _reload,
}
BYZANTINE_FAULTS: Final[dict[str, FaultGenerator]] = {
    "echo": _echo,
    "tamper": _tamper,
    "forge": _forge,
    "corrupt": _corrupt,
    "twin": _twin,
    "forgetful": _forced_store_loss,
}
