"""Tests that no libvirt state from which a VM can continue is reported as off."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from uuid import uuid4

import pytest

from tests.interop.fencing.fencing_host import OURS, FencingHost
from tests.interop.fencing.libvirt_host import TOOLS, URI, Libvirtd, processes_of
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.network import Network
from unisono.fencing.daemon.hypervisors.domain_set import set_directory

CONFIGURATION = f"""fence_virtd {{ listener = "multicast"; backend = "libvirt"; }}
listeners {{ multicast {{ key_file = "{{key}}"; interface = "eth0"; }} }}
backends {{ libvirt {{ uri = "{URI}"; }} }}
"""
DOMAIN = """<domain type='qemu'><name>{}</name><memory unit='MiB'>16</memory>
<os><type arch='x86_64' machine='pc'>hvm</type></os><features><acpi/></features>
<on_crash>preserve</on_crash><devices>
<controller type='usb' model='none'/><memballoon model='none'/><panic model='isa'/>
</devices></domain>"""
ON, FAILED, OFF = 0, 1, 2


class Guest:
    """A diskless VM under a libvirtd, with a host daemon that fences it."""

    def __init__(self, libvirtd: Libvirtd, host: FencingHost) -> None:
        self.name = f"vm-{uuid4().hex[:8]}"
        self.virsh, self.host = libvirtd.virsh, host
        self.file = host.directory / f"{self.name}.xml"
        self.file.write_text(DOMAIN.format(self.name))

    def start(self, *options: str) -> None:
        self.virsh("define", str(self.file))
        self.virsh("start", self.name, *options)

    def fence(self, *actions: str, timeout: int = 30) -> list[int]:
        """Send requests with Debian's agent and return its exit statuses."""
        argv = "fence_xvm", "-k", "{key}", "-t", str(timeout), "-n", self.name, "-o"
        return [self.host.agent(*argv, action).returncode for action in actions]

    def save_transient(self) -> str:
        """Start the VM without a definition, save it, and return the path of its image."""
        image = str(self.file.with_suffix(".img"))
        self.virsh("create", str(self.file), "--paused")
        self.virsh("save", self.name, image)
        return image

    @property
    def records(self) -> Path:
        """The directory in which the daemon records saved VMs."""
        directory = set_directory(self.host.directory / "instance", "saved-domains", URI)
        assert directory is not None
        return directory


@contextmanager
def inaccessible(directory: Path) -> Iterator[None]:
    """Replace a directory with a symbolic link to itself, since permissions do not stop root."""
    directory.mkdir(exist_ok=True)
    moved = directory.rename(directory.with_name(f"moved-{uuid4().hex}"))
    directory.symlink_to(directory)
    try:
        yield
    finally:
        link = directory.with_name("link")
        link.symlink_to(moved)
        link.replace(directory)  # atomically, because the daemon retries in the background


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Libvirtd, FencingHost]]:
    pytest.importorskip("libvirt", reason="make setup, as root; not installed: libvirt-python")
    skip_without(*TOOLS, "fence_xvm")
    directory: Path = tmp_path_factory.mktemp("states")
    with (
        closing(Network(2)) as network,
        Libvirtd(network.host(1), directory) as libvirtd,
        FencingHost(directory, CONFIGURATION, OURS, network) as host,
    ):
        yield libvirtd, host


@pytest.fixture
def guest(lab: tuple[Libvirtd, FencingHost]) -> Guest:
    return Guest(*lab)


@pytest.mark.parametrize("action", ["off", "reboot"])
def test_crashed_vm_loses_its_process(guest: Guest, action: str) -> None:
    guest.start()
    guest.virsh("qemu-monitor-command", guest.name, "--hmp", "o /b 0x505 1")  # report a panic
    while guest.virsh("domstate", guest.name) != "crashed":
        pass
    (process,) = processes_of(guest.name)
    assert guest.fence("status", action) == [ON, 0]
    assert process not in processes_of(guest.name)
    assert guest.fence("status", "off") == [OFF if action == "off" else ON, 0]


def test_vm_suspended_to_ram_loses_its_process(guest: Guest) -> None:
    guest.start()
    while guest.virsh("domstate", guest.name) != "pmsuspended":  # the BIOS sets the port up
        guest.virsh("qemu-monitor-command", guest.name, "--hmp", "o /w 0x604 0x2400")
    assert guest.fence("status", "off", "status") == [ON, 0, OFF]
    assert not processes_of(guest.name)


def test_off_discards_managed_save_image(guest: Guest) -> None:
    guest.start("--paused")
    guest.virsh("managedsave", guest.name)
    assert guest.fence("status", "off", "status") == [ON, 0, OFF]
    assert guest.name not in guest.virsh("list", "--all", "--with-managed-save")
    guest.host.stop()
    guest.host.start()
    assert guest.fence("status", "off") == [OFF, 0], "libvirt still gives the reason as saved"


def test_off_discards_managed_save_image_of_running_vm(guest: Guest) -> None:
    """`virsh create` boots a VM beside its image, from which the next start would resume."""
    guest.start("--paused")
    guest.file.write_text(guest.virsh("dumpxml", "--inactive", guest.name))  # with its UUID
    guest.virsh("managedsave", guest.name)
    guest.virsh("create", str(guest.file))
    assert guest.virsh("domstate", guest.name) == "running"
    assert guest.name in guest.virsh("list", "--all", "--with-managed-save")
    assert guest.fence("off") == [0]
    assert not processes_of(guest.name)
    assert guest.name not in guest.virsh("list", "--all", "--with-managed-save")


@pytest.mark.parametrize(("action", "state"), [("on", "paused"), ("reboot", "running")])
def test_only_on_resumes_managed_save_image(guest: Guest, action: str, state: str) -> None:
    guest.start("--paused")
    guest.virsh("managedsave", guest.name)
    assert guest.fence(action) == [0]
    assert guest.virsh("domstate", guest.name) == state
    assert guest.fence("off") == [0]


def test_vm_saved_to_file_is_not_off(guest: Guest) -> None:
    image = str(guest.file.with_suffix(".img"))
    guest.start("--paused")
    guest.file.write_text(guest.virsh("dumpxml", "--inactive", guest.name))  # with its UUID
    guest.virsh("save", guest.name, image)
    assert guest.fence("status", "off", "reboot") == [ON, FAILED, FAILED]
    guest.host.wait_for("`virsh restore` can resume it")
    guest.host.stop()
    guest.virsh("undefine", guest.name)  # libvirtd forgets the reason, as it does on restart
    guest.virsh("define", str(guest.file))
    guest.host.start()
    assert guest.virsh("domstate", "--reason", guest.name) == "shut off (unknown)"
    assert guest.fence("status", "off") == [ON, FAILED]
    guest.virsh("restore", image)  # libvirt now reports it as paused for migration
    assert guest.fence("off", "status") == [0, OFF]


def test_transient_vm_saved_to_file_is_not_off(guest: Guest) -> None:
    image = guest.save_transient()
    assert guest.name not in guest.virsh("list", "--all")
    assert guest.fence("status", "off") == [ON, FAILED]
    guest.host.stop()
    guest.host.start()
    assert guest.fence("status", "off") == [ON, FAILED]
    guest.virsh("restore", image)
    assert guest.fence("off", "status") == [0, OFF]


def test_saved_vm_is_not_off_while_its_record_is_unreadable(guest: Guest) -> None:
    image = str(guest.file.with_suffix(".img"))
    guest.virsh("create", str(guest.file), "--paused")
    guest.file.write_text(guest.virsh("dumpxml", "--inactive", guest.name))  # with its UUID
    guest.virsh("save", guest.name, image)
    assert guest.fence("status") == [ON]
    guest.host.stop()
    guest.virsh("define", str(guest.file))  # libvirt reports it as shut off
    with inaccessible(guest.records):
        guest.host.start()
        assert guest.fence("status", "off", timeout=2) == [FAILED, FAILED]
        guest.host.wait_for(f"cannot read {guest.records}")
        offset = guest.host.log.stat().st_size
    guest.host.wait_for(": connected", offset)
    assert guest.fence("status", "off") == [ON, FAILED]
    guest.virsh("restore", image)
    assert guest.fence("off", "status") == [0, OFF]


@pytest.mark.parametrize("retry", ["request", "shutdown"])
def test_failed_write_of_a_record_is_retried(guest: Guest, retry: str) -> None:
    offset = guest.host.log.stat().st_size
    with inaccessible(guest.records):
        image = guest.save_transient()
        assert guest.fence("status") == [ON]
        guest.host.wait_for(f"cannot update {guest.records}", offset)
    if retry == "request":
        assert guest.fence("status") == [ON]
        guest.host.wait_for("is up to date again", offset)
    guest.host.stop()
    guest.host.start()
    assert guest.fence("status", "off") == [ON, FAILED]
    guest.virsh("restore", image)
    assert guest.fence("off") == [0]


def test_unknown_names_are_not_off_if_a_record_has_lost_its_name(guest: Guest) -> None:
    image = guest.save_transient()
    assert guest.fence("status") == [ON]
    guest.host.stop()
    (record,) = (path for path in guest.records.iterdir() if path.read_text() == guest.name)
    record.write_text("")  # as after a write to a full disk
    guest.host.start()
    try:
        assert guest.fence("status", "off", timeout=2) == [FAILED, FAILED]
        guest.host.wait_for(f"the name of the saved domain {record.name} has been lost")
    finally:
        guest.virsh("restore", image)
    assert guest.fence("off", "status") == [0, OFF]


def test_new_vm_takes_over_name_of_saved_transient_vm(guest: Guest) -> None:
    guest.save_transient()
    assert guest.fence("status") == [ON]
    guest.virsh("create", str(guest.file), "--paused")  # with a new UUID
    assert guest.fence("off", "status") == [0, OFF]


def test_transient_vm_is_off_after_off(guest: Guest) -> None:
    guest.virsh("create", str(guest.file), "--paused")
    assert guest.fence("off", "status", "off", "on") == [0, OFF, 0, 0]
    assert len(processes_of(guest.name)) == 1
    assert guest.fence("off") == [0]
    guest.virsh("create", str(guest.file), "--paused")  # with a new UUID
    assert guest.fence("status") == [ON]
    guest.virsh("destroy", guest.name)
    assert guest.fence("status", "off") == [OFF, 0]


def test_vm_that_never_ran_needs_single_host(guest: Guest) -> None:
    guest.virsh("define", str(guest.file))
    assert guest.fence("status", "off", "on") == [FAILED] * 3
    guest.host.wait_for('has not seen it run; .* set single_host = "yes"')
