"""Suspension of the default failover timeout under cluster managers that fence."""

from dataclasses import replace

import pytest

from tests.engine.services.bus import Bus, Node, settings
from tests.engine.services.libvotequorum import VotequorumClient
from unisono._base.config.reload_interface import FailoverSuspended
from unisono._base.config.settings import Failover
from unisono._base.ids import MS
from unisono._base.log_events import LogEvent
from unisono._base.wire.ipc import votequorum
from unisono._engine.services import ServiceManager
from unisono._engine.services.failover import FailoverPolicy

DEFAULT = Failover(400 * MS, "the default")
EXPLICIT = replace(DEFAULT, is_explicit=True)


def cluster(*ring: int, failover: Failover = DEFAULT) -> Bus:
    bus = Bus(
        Node(node, ServiceManager(replace(settings(node, 3), failover=failover)))
        for node in (1, 2, 3)
    )
    bus.form(ring or bus.nodes)
    bus.settle()
    return bus


def timeouts(bus: Bus) -> list[int]:
    bus.settle()
    return [node.engine.status()["failover_timeout_ms"] for node in bus.nodes.values()]


@pytest.mark.parametrize("group", [b"crmd\0", b"sbd:cluster\0", b"dlm:controld\0", b"pve_dcdb_v1"])
def test_manager_on_one_node_suspends_failover_on_all(group: bytes) -> None:
    bus = cluster()
    first, second = bus.libcpg(1), bus.libcpg(1)
    first.join(group)
    second.join(b"stonith-ng\0")
    assert timeouts(bus) == [0, 0, 0]
    second.die()
    assert timeouts(bus) == [0, 0, 0]
    first.die()
    assert timeouts(bus) == [400, 400, 400]
    for node in bus.nodes.values():
        switches = [each for each in node.effects if isinstance(each, FailoverSuspended)]
        assert switches == [FailoverSuspended(True), FailoverSuspended(False)]
        assert len(node.logged(LogEvent.FAILOVER_SUSPENDED)) == 1


def test_late_joiner_learns_of_the_manager() -> None:
    bus = cluster(1, 2)
    bus.libcpg(1).join(b"crmd\0")
    assert timeouts(bus) == [0, 0, 400]
    bus.form(bus.nodes)
    assert timeouts(bus) == [0, 0, 0]


@pytest.mark.parametrize(("failover", "group"), [(DEFAULT, b"orders"), (EXPLICIT, b"crmd\0")])
def test_plain_clients_and_explicit_timeouts_keep_failover(
    failover: Failover, group: bytes
) -> None:
    bus = cluster(failover=failover)
    bus.libcpg(1).join(group)
    assert timeouts(bus) == [400, 400, 400]


def test_registered_quorum_device_suspends_failover() -> None:
    bus = cluster()
    request = votequorum.encode_device_name(votequorum.Request.QDEVICE_REGISTER, b"device")
    VotequorumClient(bus, 2).ask(request)
    assert timeouts(bus) == [0, 0, 0]


def test_reload_can_opt_in_and_out_under_a_manager() -> None:
    switches: list[FailoverSuspended] = []
    policy = FailoverPolicy(DEFAULT, switches.append, lambda *_: None)
    policy.on_group(b"crmd\0", exists=True)
    policy.reconfigure(EXPLICIT)
    assert policy.effective == EXPLICIT
    policy.reconfigure(DEFAULT)
    assert [each.is_suspended for each in switches] == [True, False, True]
