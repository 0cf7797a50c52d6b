"""Hosts with different releases, on a simulated cluster."""

import asyncio
from itertools import permutations

import pytest

from tests.fencing.core.simulation import Simulation
from tests.support.cases import in_one_test
from unisono._base.errors import WireError
from unisono._base.levels import Levels
from unisono._base.version import VERSION
from unisono.fencing.core.backend import Outcome
from unisono.fencing.core.versions import GROUP_LEVELS, HostVersion, Roster
from unisono.fencing.wire.protocol import REBOOT

LEVEL = GROUP_LEVELS.high
THIS = HostVersion()
NEXT = HostVersion("8.0", Levels(LEVEL, LEVEL + 1))
DISTANT = HostVersion("9.0", Levels(LEVEL + 1, LEVEL + 2))


def roster_of(simulation: Simulation, number: int) -> Roster:
    group = simulation.hosts[number].group
    assert group is not None
    return group.cluster.roster


async def install(simulation: Simulation, number: int, version: HostVersion) -> None:
    simulation.hosts[number].kill()
    simulation.hosts[number].version = version
    simulation.start_daemon(number)
    await asyncio.sleep(1.2)


@pytest.mark.long
def test_hosts_upgrade_and_roll_back_one_at_a_time() -> None:
    """The older release returns after the level has risen, and must not meet it in the log."""
    simulation = Simulation(1, hosts=3, machines=1)
    (machine,) = simulation.world.machines

    async def main() -> None:
        simulation.repair()
        await asyncio.sleep(0.5)
        steps = [(number, version) for version in (NEXT, THIS) for number in simulation.hosts]
        for number, version in steps:
            await install(simulation, number, version)
            result = await simulation.request(REBOOT, machine.name, [number])
            assert result is not None and result.outcome is Outcome.DONE
            installed = {n: host.version for n, host in simulation.hosts.items()}
            level = min(each.levels.high for each in installed.values())
            for roster in (roster_of(simulation, n) for n in simulation.hosts):
                assert (roster.level, roster.versions) == (level, installed)
        assert not [line for line in simulation.lines if "mismatch" in line]

    simulation.cluster.run(main())


@pytest.mark.long
def test_incompatible_host_may_run_any_vm() -> None:
    """The host had an active hook and no VMs, which would otherwise count as evidence."""
    simulation = Simulation(1, hosts=3, machines=1)
    (machine,) = simulation.world.machines
    simulation.install_hooks([3])
    machine.instances.clear()

    async def main() -> None:
        simulation.repair()
        await asyncio.sleep(1.5)
        await simulation.stop_daemon(3)
        assert await simulation.explain(machine.name, 1) is Outcome.IS_OFF
        await install(simulation, 3, DISTANT)
        assert f"node 1 (release {VERSION})" in roster_of(simulation, 3).refusal
        assert await simulation.explain(machine.name, 1) is Outcome.FAILED
        words = "host1: version mismatch", "node 3 (release 9.0)", f"(release {VERSION})"
        assert any(all(each in line for each in words) for line in simulation.lines)
        simulation.hosts[3].kill()
        await asyncio.sleep(0.2)
        assert await simulation.explain(machine.name, 1) is Outcome.FAILED
        await install(simulation, 3, THIS)
        assert await simulation.explain(machine.name, 1) is Outcome.IS_OFF

    simulation.cluster.run(main())


def negotiate(own: HostVersion, *others: HostVersion, absent: int = 0) -> Roster:
    roster = Roster(own)
    roster.expect(range(1 + len(others) + absent))
    roster.on_view([(node, 1) for node in range(1 + len(others))])
    for node, version in enumerate((own, *others)):
        roster.on_announcement(node, version)
    return roster


def test_level_rises_only_if_no_host_is_absent() -> None:
    assert negotiate(NEXT, NEXT).level == LEVEL + 1
    assert negotiate(NEXT, NEXT, absent=1).level == LEVEL
    assert negotiate(NEXT, DISTANT, absent=1).level == LEVEL + 1  # the only common one


@in_one_test("versions", [(THIS, DISTANT), (THIS, NEXT, DISTANT), (THIS, THIS, DISTANT)])
def test_all_hosts_agree_which_one_stays_out(versions: tuple[HostVersion, ...]) -> None:
    for own, *others in permutations(versions):
        roster = negotiate(own, *others)
        assert bool(roster.refusal) == (own is DISTANT)
        assert roster.incompatible


@in_one_test("data", [b"", b"{}", b"7", b'["1"]', b'["1", [2, 1]]', b'["1", [0, 0]]', b"[" * 9999])
def test_malformed_announcement_raises_wire_error(data: bytes) -> None:
    with pytest.raises(WireError):
        HostVersion.decode(data)


def test_daemon_counts_itself_before_its_own_announcement_arrives() -> None:
    roster = Roster(THIS)
    roster.on_view([(1, 1), (2, 1)])
    roster.on_announcement(2, NEXT)
    assert (roster.refusal, roster.incompatible) == ("", {})
