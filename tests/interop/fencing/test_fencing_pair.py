"""Tests of two libvirt hosts without cluster mode, each with its own fencing device and key."""

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from uuid import uuid4

import pytest

from tests.interop.fencing.fencing_host import OURS, FencingHost
from tests.interop.fencing.libvirt_host import URI, Libvirtd, processes_of
from tests.rigs.namespaces.network import Network
from tests.rigs.processes.programs import wait_until
from unisono.fencing.commands.command import run as fence

pytestmark = pytest.mark.slow
CONFIGURATION = """fence_virtd {{ listener = "tcp"; backend = "libvirt"; }}
listeners {{ tcp {{ key_file = "{{key}}"; address = "{}"; }} }}
backends {{ libvirt {{ uri = "{}"; }} }}
"""
ON, FAILED, OFF = 0, 1, 2


class StandaloneHypervisor:
    """A libvirtd and a host daemon."""

    def __init__(self, stack: ExitStack, network: Network, number: int, directory: Path) -> None:
        directory.mkdir()
        self.address = Network.addresses(number)[0]
        self.libvirtd = stack.enter_context(Libvirtd(network.host(number), directory))
        self.virsh = self.libvirtd.virsh
        configuration = CONFIGURATION.format(self.address, URI)
        self.daemon = FencingHost(directory, configuration, OURS, network, number)
        self.daemon.key.write_bytes(os.urandom(32))
        stack.enter_context(self.daemon)

    def fence(self, name: str, *actions: str) -> list[int]:
        argv = "fence_virt", "-T", self.address, "-k", "{key}", "-n", name, "-o"
        return [self.daemon.agent(*argv, action).returncode for action in actions]

    def restart(self) -> None:
        self.daemon.stop()
        self.libvirtd.restart()
        self.daemon.start()


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[StandaloneHypervisor]]:
    directory = tmp_path_factory.mktemp("pair")
    with closing(Network(3)) as network, ExitStack() as stack:
        yield [
            StandaloneHypervisor(stack, network, number, directory / str(number))
            for number in (1, 3)
        ]


@pytest.fixture
def name(hosts: list[StandaloneHypervisor]) -> str:
    """Start a VM on the first host."""
    name = f"vm-{uuid4().hex[:8]}"
    hosts[0].libvirtd.start_guest(name)
    assert hosts[0].fence(name, "status") == [ON]
    return name


@pytest.mark.parametrize("is_seen", [True, False])
def test_source_does_not_vouch_after_restart(
    hosts: list[StandaloneHypervisor], name: str, is_seen: bool
) -> None:
    source, target = hosts
    target.daemon.stop()
    if not is_seen:
        source.daemon.stop()
    source.libvirtd.move_guest(name, target.address)
    source.restart()
    assert source.virsh("domstate", "--reason", name) == "shut off (unknown)"
    assert source.fence(name, "status", "off", "reboot", "on") == [FAILED] * 4
    target.daemon.start()
    assert target.fence(name, "off", "off", "status") == [0, 0, OFF]


def test_dead_vm_is_off_until_it_starts_elsewhere(
    hosts: list[StandaloneHypervisor], name: str
) -> None:
    first, second = hosts
    definition = first.daemon.directory / "definition.xml"
    definition.write_text(first.virsh("dumpxml", "--inactive", name))
    second.virsh("define", str(definition))
    first.daemon.stop()
    os.kill(processes_of(name)[0], signal.SIGKILL)
    first.restart()
    assert first.fence(name, "reboot", "off", "status") == [0, 0, OFF]
    assert second.fence(name, "off") == [FAILED]
    second.daemon.stop()
    second.virsh("start", name, "--paused")
    assert first.fence(name, "off") == [FAILED]
    second.daemon.start()
    assert first.fence(name, "off") == [FAILED]
    os.kill(processes_of(name)[0], signal.SIGKILL)
    wait_until(lambda: second.virsh("domstate", name) == "shut off", pause=0.1)
    first.daemon.network.partition(1)
    try:
        assert second.fence(name, "reboot") == [FAILED]
        instance = str(second.daemon.directory / "instance")
        assert fence(["retire", first.address, "--yes", "--instance", instance]) == 0
        assert second.fence(name, "reboot", "reboot") == [0, 0]
    finally:
        first.daemon.network.heal()


@pytest.mark.parametrize("is_transient", [False, True])
def test_unseen_save_is_not_off(
    hosts: list[StandaloneHypervisor], name: str, is_transient: bool
) -> None:
    host, image = hosts[0], str(hosts[0].daemon.directory / "image")
    host.daemon.stop()
    if is_transient:
        host.virsh("undefine", name)
    host.virsh("save", name, image)
    host.restart()
    assert host.fence(name, "off", "status") == [FAILED, ON]
    host.virsh("restore", image)
    assert host.fence(name, "off", "status") == [0, OFF]


def test_image_is_gone_with_its_definition(hosts: list[StandaloneHypervisor], name: str) -> None:
    host = hosts[0]
    host.libvirtd.save_guest(name)
    assert host.fence(name, "status", "status") == [ON, ON]
    host.virsh("undefine", "--managed-save", name)
    assert host.fence(name, "off", "status") == [0, OFF]
