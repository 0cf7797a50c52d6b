"""Random traffic under random faults, and seeded bugs that this search must find."""

import pytest

from tests.mutants.mutant import Mutant
from tests.replication.links.world import LinkedProcesses, Process
from tests.support.cases import fuzzed
from unisono._base.ids import MS, SECOND, NodeId
from unisono.replication.link_protocol import HEADER_BYTES, Inbound, Link, Outbound
from unisono.replication.links import Links

SEEDS = range(25)
SIZES = (4, 5, 30, 100, 1_094, 1_095, 3_000, 11_258, 40_000, 150_000)


def send(world: LinkedProcesses, process: Process, other: Process) -> None:
    random, peers = world.random, tuple(node for node in world.processes if node != process.node)
    messages = [(random.choice([peers, (other.node,)]), random.choice(SIZES)) for _ in range(3)]
    if not process.is_hung:
        world.send(process.node, *messages[: random.randint(1, 3)])


def cut(world: LinkedProcesses, process: Process, other: Process) -> None:
    world.network.cut_one_way(process.node, other.node)


def heal(world: LinkedProcesses, *_processes: Process) -> None:
    world.network.heal()


def hang(world: LinkedProcesses, process: Process, _other: Process) -> None:
    process.is_hung = True
    world.scheduler.after(world.random.randrange(SECOND), process.resume)


def miss_multicasts(world: LinkedProcesses, process: Process, _other: Process) -> None:
    process.misses_multicasts = True
    world.scheduler.after(world.random.randrange(300 * MS), world.install_ring)


def restart(world: LinkedProcesses, process: Process, other: Process) -> None:
    """Restart with the same PID, without the others seeing it leave."""
    process.start()
    other.see(*world.processes)
    send(world, other, process)  # in the old session
    for node in world.processes:
        world.forgive(process.node, node)
    process.see(*world.processes)
    send(world, process, other)
    rejoin(world)


def see_leave(world: LinkedProcesses, process: Process, other: Process) -> None:
    process.see(*(node for node in world.processes if node != other.node))
    world.forgive(process.node, other.node)
    rejoin(world)


def rejoin(world: LinkedProcesses) -> None:
    """Wait for one round of multicasts, as a view change does."""
    for process in world.processes.values():
        process.resume()
    world.install_ring()
    world.run(world.group_ns)


def replay(world: LinkedProcesses, *_processes: Process) -> None:
    for source, target, data in world.random.sample(world.datagrams, min(20, len(world.datagrams))):
        world.network.send(NodeId(source), NodeId(target), data)
        world.network.send(NodeId(target), NodeId(source), data)


def garble(world: LinkedProcesses, process: Process, other: Process) -> None:
    noise = world.random.randbytes(world.random.randrange(2 * HEADER_BYTES))
    process.links.receive_multicast(b"\xc1\x01\x00" + noise, other.me)
    process.links.on_datagram(noise, other.me)


def run(seed: int) -> LinkedProcesses:
    world = LinkedProcesses(seed, without_channel=(seed % 9,), delay_min_ns=seed % 4 * 3 * MS)
    random = world.random
    rates = {name: random.choice([0, 0.03, 0.3]) for name in ("loss", "duplicate", "reorder")}
    world.network.change(**rates, reorder_ns=random.choice([MS, 300 * MS]))
    faults = [cut, heal, hang, miss_multicasts, restart, see_leave, replay, garble]
    actions = [send] * 12 + random.sample(faults, random.randint(2, len(faults)))
    for _ in range(50):
        random.choice(actions)(world, *random.sample(list(world.processes.values()), 2))
        world.run(random.choice([0, 0, 1, 10, 200]) * MS)
    world.settle(300 * SECOND)  # the faults of the direct path remain
    world.run(60 * SECOND)
    assert not world.scheduler.waiting, "never falls silent"
    assert not world.count("link_restarts")
    for process in world.processes.values():
        for link in process.links._links.values():
            outbound, inbound = link.outbound, link._inbound
            assert not (outbound._flight_bytes or outbound.relayed or inbound._early_bytes), "leak"
    return world


@pytest.mark.parametrize("seed", fuzzed(SEEDS))
def test_messages_arrive_once_and_in_order(seed: int) -> None:
    run(seed)


def test_run_is_deterministic() -> None:
    assert run(0).datagrams == run(0).datagrams


BUGS = {
    "stale-datagram": (Link, "receive", "session != self._peer_session", "False"),
    "stale-multicast": (Link, "receive_relayed", "session != self._peer_session", "False"),
    "same-nonce": (Links, "_create_link", "next(self._nonces)", "self._me[0]"),
    "stream-survives-restart": (Link, "_on_hello", "if self._peer_nonce:", "if False:"),
    "first-hello-discards": (Link, "_on_hello", "if self._peer_nonce:", "if True:"),
    "view-discards": (Links, "on_members", "known.get(peer) or ", ""),
    "no-fallback": (Link, "receive_relayed", "self._fall_back()", "pass"),
    "group-is-trusted": (Link, "receive_relayed", "outbound.abandon_relayed(echo)", "pass"),
    "overlap-is-kept": (Inbound, "_reorder", "segment[end - start :]", "segment"),
    "duplicate-is-kept": (Inbound, "_reorder", "data[self.received - offset :]", "data"),
    "range-hides-gap": (Inbound, "encode_ranges", " and offset <= ranges[-1][1]", ""),
    "tail-is-stuck": (Inbound, "add", "self._missing > 0", "self._missing >= 0"),
    "split-offset": (Outbound, "_take_lost", "offset + size", "offset"),
    "range-too-wide": (Outbound, "acknowledge_ranges", "end - len(data)", "end"),
    "window-leaks": (Outbound, "abandon_flight", "self._flight_bytes = 0", "pass"),
}


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_search_finds_seeded_bug(name: str) -> None:
    with Mutant(name, name, *BUGS[name]).applied(), pytest.raises(AssertionError):
        all(map(run, SEEDS))
