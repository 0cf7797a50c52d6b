"""Runs the commands of the fencing how-to guides on a QEMU host and a node in its network."""

import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from tests.interop.fencing.libvirt_host import TOOLS, Libvirtd
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.network import Namespace, Network
from tests.rigs.namespaces.ring import BIN

GUIDES = Path(__file__).parents[3] / "docs" / "how-to"
HOST, MACHINE = 1, 2
PLACES = {
    "1. On the host": HOST,
    "2. In each VM": MACHINE,
    "Use Unisono's agent": MACHINE,
    "Fence by hand": MACHINE,
}
"""The sections whose commands are run, and the host on which each runs."""
STEPS = {
    "1. Check the configuration": HOST,
    "2. Change over": HOST,
    "3. Try it from a VM": MACHINE,
}
KEY = "/etc/cluster/fence_xvm.key"
OWN_FILES = """set -e
cp -a /etc /run/etc; rm -rf /run/etc/cluster /run/etc/fence_virt.conf; mount --bind /run/etc /etc
"""
"""Gives a host a private /etc, so that the guide's paths can be used unchanged."""


def commands(page: str, places: dict[str, int] = PLACES) -> Iterator[tuple[int, str, str]]:
    """Yield (host, command, documented output) for each command in the given sections."""
    for section in re.split(r"\n#{2,3} ", page)[1:]:
        place = places.get(section.partition("\n")[0])
        for block in re.findall(r"```console\n(.*?)```", section, re.DOTALL) if place else ():
            for command in re.findall(r"^# (.*\n(?:(?!# ).*\n)*)", block, re.MULTILINE):
                line, _, output = command.partition("\n")
                yield place, line, output


def matches_documented(shown: str, output: str) -> bool:
    """Return True if the output matches the documented text, in which `...` is a wildcard."""
    return re.fullmatch(re.escape(shown).replace(r"\.\.\.", ".*"), output) is not None


def run(place: Namespace, command: str) -> str:
    """Run a shell command in a namespace and return its output."""
    return place.check("env", f"PATH={BIN}:/usr/sbin:/usr/bin:/bin", "sh", "-c", command)


@contextmanager
def daemon(host: Namespace) -> Iterator[None]:
    """Run unisono-fenced during the block, in place of systemd."""
    run(host, "mkdir -p /run/state && mount -t tmpfs lab /var/lib && mkdir /var/lib/unisono-fenced")
    argv = host.command(str(BIN / "unisono-fenced"), "-F")
    process = subprocess.Popen(argv, stderr=subprocess.PIPE, text=True)
    assert process.stderr is not None
    try:
        for line in process.stderr:
            if "Serving 2 VMs" in line:
                break
        yield
    finally:
        process.terminate()
        process.communicate(timeout=20)


@pytest.mark.slow
def test_setup_guide_commands_produce_documented_output(tmp_path: Path) -> None:
    skip_without(*TOOLS, "fence_xvm")
    pytest.importorskip("libvirt", reason="pip install '.[libvirt]'")
    with closing(Network(2)) as network:
        host, machine = network.host(HOST), network.host(MACHINE)
        host.ip("link set eth0 down\nlink set eth0 name virbr0\nlink set virbr0 up")
        for place in (host, machine):
            run(place, OWN_FILES)
        with Libvirtd(host, tmp_path) as hypervisor:
            for name in ("web1", "web2"):
                hypervisor.start_guest(name)
            follow(host, machine)


def follow(host: Namespace, machine: Namespace) -> None:
    """Run the guide's commands and compare their output."""
    places = {HOST: host, MACHINE: machine}
    ran = 0
    with ExitStack() as stack:
        for place, command, shown in commands((GUIDES / "fence-one-host.md").read_text()):
            if command.startswith("systemctl"):
                assert command == "systemctl enable --now unisono-fenced"
                stack.enter_context(daemon(host))
            elif command.startswith("scp"):
                machine.write(KEY, host.path(KEY).read_bytes(), 0o400)
            elif command.startswith("apt"):
                assert command == "apt install fence-virt"
            else:
                if "link-tools" in command:  # the guide links our agent in place of the package
                    run(machine, "mkdir /run/sbin; mount --bind /run/sbin /usr/sbin")
                output = run(places[place], command)
                assert matches_documented(shown, output), f"{command}\n{output}"
            ran += 1
    assert ran == 11


@pytest.mark.slow
def test_replacing_fence_virtd_is_transparent_to_agents(
    tmp_path: Path,
) -> None:
    skip_without(*TOOLS, "fence_virtd")
    pytest.importorskip("libvirt", reason="make setup, as root; not installed: libvirt-python")
    with closing(Network(2)) as network:
        host, machine = network.host(HOST), network.host(MACHINE)
        host.ip("link set eth0 down\nlink set eth0 name virbr0\nlink set virbr0 up")
        with Libvirtd(host, tmp_path) as hypervisor, ExitStack() as stack:
            for name in ("web1", "web2"):
                hypervisor.start_guest(name)
            before = host.start("fence_virtd", "-F", "-p", "/run/pid")
            answers = []
            page = (GUIDES / "replace-fence-virtd.md").read_text()
            for place, command, shown in commands(page, STEPS):
                if command == "systemctl disable --now fence_virtd":
                    answers.append(run(machine, "fence_xvm -k /etc/fence_virt.key -o list"))
                    before.terminate()
                    before.wait()
                elif command.startswith("systemctl"):
                    stack.enter_context(daemon(host))
                else:
                    answers.append(run({HOST: host, MACHINE: machine}[place], command))
                    assert matches_documented(re.sub("  +", " ... ", shown), answers[-1]), command
    _, theirs, ours = answers
    # Unlike our daemon, fence_virtd lists a paused VM as off.
    assert ours == theirs.replace(" off\n", " on\n")
