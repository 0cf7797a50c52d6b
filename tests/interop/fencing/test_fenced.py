"""Tests of unisono-fenced with real VMs, and of its parser against fence_virtd's."""

import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from uuid import uuid4

import pytest

from tests.interop.fencing.diskless_vms import start_vm
from tests.interop.fencing.fencing_host import OURS, THEIRS, FencingHost, wait_for_exit
from tests.interop.fencing.libvirt_host import URI, Libvirtd, processes_of
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.network import SECONDS_MAX, Network
from tests.rigs.processes.programs import wait_until
from unisono._base.config.grammar import ConfigErrors
from unisono._os.linux.syscalls import pidfd_open
from unisono.fencing.core.configuration import parse_syntax

HUNG, MOVER = f"hung-{os.getpid()}", f"mover-{os.getpid()}"
"""Unique VM names, because `processes_of` also sees the VMs of concurrent test runs."""
TOOLS = ("fence_xvm", "fence_virtd", "qemu-system-x86_64", "libvirtd", "virsh")
CONFIGURATION = """fence_virtd {{ listener = "multicast"; backend = "{kind}"; }}
listeners {{ multicast {{ key_file = "{{key}}"; interface = "{interface}"; }} }}
backends {{ {kind} {{ {place} }} }}
"""
ASK = ("fence_xvm", "-k", "{key}", "-t", "30", "-o")


@pytest.fixture
def network() -> Iterator[Network]:
    skip_without(*TOOLS)
    with closing(Network(3)) as created:
        yield created


def configuration(kind: str, place: str, interface: str = "eth0") -> str:
    return CONFIGURATION.format(kind=kind, place=place, interface=interface)


def count_other_descriptors(host: FencingHost) -> int:
    """Count the daemon's descriptors, less the two of a libvirt connection for each thread."""
    assert host.process is not None
    process = Path(f"/proc/{host.process.pid}")
    return len(list((process / "fd").iterdir())) - 2 * len(list((process / "task").iterdir()))


def test_qmp_backend_stops_only_the_target_vm(network: Network, tmp_path: Path) -> None:
    sockets = tmp_path / "machines"
    sockets.mkdir()
    guests = {
        name: start_vm(network.host(1), name, str(uuid4()), f"{sockets}/{name}.sock")
        for name in ("web1", "web2")
    }
    with FencingHost(tmp_path, configuration("qmp", f'path = "{sockets}";'), OURS, network) as host:
        assert host.agent(*ASK, "list").stdout.split()[::3] == ["web1", "web2"]
        assert host.agent(*ASK, "reboot", "-n", "web1").returncode == 0
        assert guests["web1"].poll() is None
        watch = pidfd_open(guests["web1"].pid)
        assert host.agent(*ASK, "off", "-n", "web1").returncode == 0
        assert wait_for_exit(watch)
        assert host.agent(*ASK, "status", "-n", "web1").returncode == 2
        assert host.agent(*ASK, "status", "-n", "web2").returncode == 0
        assert guests["web2"].poll() is None


def test_daemon_fails_fast_and_reconnects_after_libvirtd_restart(
    network: Network, tmp_path: Path
) -> None:
    pytest.importorskip("libvirt", reason="make setup, as root; not installed: libvirt-python")
    text = configuration("libvirt", f'uri = "{URI}";')
    with Libvirtd(network.host(1), tmp_path):
        host = FencingHost(tmp_path, text, OURS, network)
        host.start()
        count = count_other_descriptors(host)
    try:
        host.wait_for("connection lost")
        # The agent's timeout exceeds the test's, so only a prompt failure passes.
        ask = ("fence_xvm", "-k", "{key}", "-t", str(2 * SECONDS_MAX), "-o")
        assert host.agent(*ask, "monitor").returncode == 1
        with Libvirtd(network.host(1), tmp_path) as hypervisor:
            hypervisor.start_guest("web1")
            host.wait_for("connected(.|\n)*connected")
            assert host.agent(*ASK, "monitor").returncode == 0
            assert host.agent(*ASK, "off", "-n", "web1").returncode == 0
            wait_until(lambda: count_other_descriptors(host) <= count)  # or one has leaked
    finally:
        host.stop()


def test_request_succeeds_as_soon_as_libvirtd_has_restarted(
    network: Network, tmp_path: Path
) -> None:
    pytest.importorskip("libvirt", reason="make setup, as root; not installed: libvirt-python")
    text = configuration("libvirt", f'uri = "{URI}";')
    with (
        Libvirtd(network.host(1), tmp_path) as hypervisor,
        FencingHost(tmp_path, text, OURS, network) as host,
    ):
        count = count_other_descriptors(host)
        for _ in range(3):
            hypervisor.restart()
            assert host.agent(*ASK, "monitor").returncode == 0, host.log.read_text()
        wait_until(lambda: count_other_descriptors(host) <= count)


def test_hung_libvirt_vm_is_stopped_despite_pending_query(network: Network, tmp_path: Path) -> None:
    pytest.importorskip("libvirt", reason="make setup, as root; not installed: libvirt-python")
    text = configuration("libvirt", f'uri = "{URI}";')
    with (
        Libvirtd(network.host(1), tmp_path) as hypervisor,
        FencingHost(tmp_path, text, OURS, network) as host,
    ):
        hypervisor.start_guest(HUNG)
        (guest,) = processes_of(HUNG)
        os.kill(guest, signal.SIGSTOP)
        argv = network.host(1).command("virsh", "-c", URI, "dommemstat", HUNG)
        with subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
            time.sleep(0.5)  # let libvirt block on the guest
            # libvirt waits 10 s before it sends SIGKILL.
            done = host.agent("fence_xvm", "-k", "{key}", "-t", "50", "-o", "off", "-n", HUNG)
        assert done.returncode == 0, host.log.read_text()
        assert not processes_of(HUNG)


def test_migration_source_does_not_report_vm_off(network: Network, tmp_path: Path) -> None:
    pytest.importorskip("libvirt", reason="make setup, as root; not installed: libvirt-python")
    text = configuration("libvirt", f'uri = "{URI}";')
    there = tmp_path / "there"
    there.mkdir()
    with (
        Libvirtd(network.host(1), tmp_path) as source,
        Libvirtd(network.host(2), there),
        FencingHost(tmp_path, text, OURS, network) as host,
    ):
        source.start_guest(MOVER)
        source.move_guest(MOVER, network.addresses(2)[0])
        ask = ("fence_xvm", "-k", "{key}", "-t", "2", "-n", MOVER, "-o")
        assert [host.agent(*ask, action).returncode for action in ("status", "off")] == [1, 1]
        host.wait_for(f"Not responding to off of {MOVER}: the VM has migrated to another host")
        assert len(processes_of(MOVER)) == 1


def test_migration_destination_does_not_report_vm_off(network: Network, tmp_path: Path) -> None:
    pytest.importorskip("libvirt", reason="make setup, as root; not installed: libvirt-python")
    text = configuration("libvirt", f'uri = "{URI}";')
    there = tmp_path / "there"
    there.mkdir()
    with (
        Libvirtd(network.host(1), tmp_path) as target,
        Libvirtd(network.host(3), there) as source,  # the agent needs a link that is not throttled
        FencingHost(tmp_path, text, OURS, network) as host,
    ):
        source.start_guest(MOVER)
        with source.moving_guest(MOVER, network.addresses(1)[0]):
            wait_until(lambda: target.is_paused(MOVER), pause=0.1)
            assert host.agent(*ASK, "off", "-n", MOVER).returncode == 1
        assert f"off of {MOVER} via multicast: unknown: the VM has migrated" in host.log.read_text()
        assert len(processes_of(MOVER)) == 1


def test_listener_picks_up_new_interface(network: Network, tmp_path: Path) -> None:
    text = configuration("null", 'machines = "web1";', "br9")
    with FencingHost(tmp_path, text, OURS, network) as host:
        host.wait_for("waiting for interface br9, and uses all interfaces")
        assert host.agent(*ASK, "status", "-n", "web1").returncode == 0
        network.host(1).ip("link set eth0 down\nlink set eth0 name br9\nlink set br9 up")
        host.wait_for("listening on br9")
        assert host.agent(*ASK, "status", "-n", "web1").returncode == 0


@pytest.mark.parametrize(
    "text",
    [
        "", "# only", 'a = "";', 'a = "x', 'a b = "x";', 'a = "x"\n\nb = "y";', "a { };", "a = b;",
        'a {\n b = "1";\n\n c = d;\n}\n', 'a { b = "1";\n', '= "x";', "a = {}",
        'a.b/c@d[1] = "x\ny"; q{}', 'a="x # no"; # yes\n#c="d";\ne="f";', 'a#b = "x";', "a {} #",
        'a = "x" { } b = "z" { c="1";}', 'a { b { c { d = "1"; } } }', '"a" = "x";', 'a = "x";;',
    ],
)  # fmt: skip
def test_parser_agrees_with_fence_virtd(text: str, tmp_path: Path) -> None:
    skip_without("fence_virtd")
    file = tmp_path / "conf"
    file.write_text(text, newline="")
    file.chmod(0o600)
    argv = [*THEIRS, "-F", "-f", str(file), "-p", str(tmp_path / "pid")]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=20)
    theirs = re.findall(r"syntax error on line (\d+)", done.stdout + done.stderr)
    try:
        parse_syntax(text, "f")
        ours = []
    except ConfigErrors as error:
        ours = re.findall(r"^f:(\d+): ", error.errors[0])
    assert bool(ours) == bool(theirs)
    assert ours == theirs
