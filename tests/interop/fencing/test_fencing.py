"""Checks that our agent and daemon behave like Debian's on every transport."""

import re
import shutil
import xml.etree.ElementTree as ET
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import TypeAlias

import pytest

from tests.interop.fencing import libvirt_host
from tests.interop.fencing.agents import AGENT_TOOLS, Agents
from tests.interop.fencing.fencing_host import OURS, THEIRS, FencingHost
from tests.interop.fencing.hypervisor import Hypervisor, describe_guests, snapshot
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.network import Network

Start: TypeAlias = Callable[..., Agents]
HOSTS = {"fence_virtd": THEIRS, "unisono-fenced": OURS}
UUID = "6695eb01-f6a4-8304-79aa-97f2502e193f"
REQUESTS = (
    ("status", "test", 0),
    ("status", UUID, 0),
    ("status", "Test", 2),
    ("list", "", 0),
    ("off", "test", 0),
    ("status", "test", 2),
    ("list-status", "", 0),
    ("off", "test", 0),
    ("reboot", "test", 0),
    ("status", "test", 2),
    ("on", "test", 0),
    ("on", "test", 0),
    ("status", "test", 0),
    ("monitor", "", 0),
    ("null", "test", 1),
    ("off", "unknown", 1),
    ("status", "n" * 63, 2),
)
"""A sequence of (action, VM, expected exit status)."""
GUEST_REQUESTS = (
    ("status", "vm-a", 0),
    ("list", "", 0),
    ("monitor", "", 0),
    ("null", "vm-a", 1),
    ("off", "vm-b", 3),
    ("off", "vm-a", 0),
)
OWN_GROUP = """groups { group { name = "a";
uuid = "11111111-1111-4111-8111-111111111111"; uuid = "vm-a"; } }"""
OTHERS_GROUP = 'groups { group { name = "a"; ip = "192.0.2.1"; uuid = "test"; } }'


def configuration(kind: str, listener: str, uri: str = "test:///default", groups: str = "") -> str:
    """Return a one-listener configuration that makes our daemon behave like fence_virtd."""
    like_theirs = 'unknown = "off"; insecure = "yes";'
    return (
        f'fence_virtd {{ listener = "{kind}"; backend = "libvirt"; {like_theirs} }}\n'
        f'listeners {{ {kind} {{ key_file = "{{key}}"; {listener} }} }}\n'
        f'backends {{ libvirt {{ uri = "{uri}"; }} }}\n{groups}'
    )


def starting(directory: Path, program: Sequence[str]) -> Iterator[Start]:
    """Yield a function that starts a host daemon, stopping the previous one first."""
    skip_without(*AGENT_TOOLS)
    with ExitStack() as stack:

        def start(*arguments: str) -> Agents:
            stack.close()
            host = stack.enter_context(FencingHost(directory, configuration(*arguments), program))
            shutil.rmtree(directory / "links", ignore_errors=True)
            return Agents(host, directory)

        yield start


@pytest.fixture(params=HOSTS.values(), ids=HOSTS)
def program(request: pytest.FixtureRequest) -> Sequence[str]:
    """Return the command of each host daemon in turn."""
    if request.param is OURS:
        pytest.importorskip("libvirt", reason="make setup, as root; not installed: libvirt-python")
    return request.param  # type: ignore[no-any-return]  # one of HOSTS


@pytest.fixture
def start(tmp_path: Path, program: Sequence[str]) -> Iterator[Start]:
    yield from starting(tmp_path, program)


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agents]:
    """Yield agents with a shared daemon, for tests that change no VM state."""
    for start in starting(tmp_path_factory.mktemp("fence"), THEIRS):
        yield start("multicast", 'interface = "eth0";')


def ask_all(
    agents: Agents, name: str, requests: tuple[tuple[str, str, int], ...], *options: str
) -> None:
    """Send each request with both agents and check the exit status."""
    for action, machine, status in requests:
        target = ("-n", machine) if machine else ()
        assert agents.compare(name, action, *target, *options) == status


@pytest.mark.parametrize("family", ["ipv4", "ipv6"])
def test_agents_agree_over_multicast(start: Start, family: str) -> None:
    agents = start("multicast", f'interface = "eth0"; family = "{family}";')
    ask_all(agents, "fence_xvm", REQUESTS, "-i", family)


def test_agents_agree_over_tcp(start: Start) -> None:
    ask_all(start("tcp", 'address = "10.77.0.1";'), "fence_virt", REQUESTS, "-T", "10.77.0.1")


@pytest.mark.parametrize("mode", ["serial", "vmchannel"])
def test_agents_agree_over_serial_port_and_channel(
    program: Sequence[str], mode: str, tmp_path: Path
) -> None:
    skip_without(*AGENT_TOOLS, *libvirt_host.TOOLS)
    sockets = tmp_path / "sockets"
    sockets.mkdir()
    uri, guests = libvirt_host.SIMULATED_URI, describe_guests(sockets)
    # fence_virtd closes a VM's port when it sees the VM stop, which races with its response to
    # "off vm-a". Its listener, which only looks for ports, must therefore not see that event.
    ports_uri = snapshot(tmp_path, guests) if program is THEIRS else uri
    listener = f'uri = "{ports_uri}"; path = "{sockets}"; mode = "{mode}";'
    text = configuration("serial", listener, uri, OWN_GROUP)
    with (
        closing(Network(2)) as network,
        libvirt_host.Libvirtd(network.host(1), tmp_path) as libvirtd,
        libvirtd.simulating_guests(guests),
        Hypervisor(sockets / mode) as hypervisor,
        FencingHost(tmp_path, text, program, network) as host,
    ):
        agents = Agents(host, tmp_path)
        agents.is_outside = True
        options = {
            "serial": ("-D", hypervisor.terminal),
            "vmchannel": ("-A", "127.0.0.1", "-p", str(hypervisor.port)),
        }[mode]
        ask_all(agents, "fence_virt", GUEST_REQUESTS, *options)
        assert network.host(1).run("virsh", "-c", uri, "list", "--name").stdout.split() == ["vm-b"]


def test_off_terminates_qemu_process(tmp_path: Path, program: Sequence[str]) -> None:
    skip_without(*AGENT_TOOLS, *libvirt_host.TOOLS)
    text = configuration("multicast", 'interface = "eth0";', libvirt_host.URI)
    with (
        closing(Network(2)) as network,
        libvirt_host.Libvirtd(network.host(1), tmp_path) as hypervisor,
    ):
        hypervisor.start_guest("guest")
        (process,) = libvirt_host.processes_of("guest")
        with FencingHost(tmp_path, text, program, network) as host:
            agents = Agents(host, tmp_path)
            arguments = ("fence_xvm", "-k", str(host.key), "-n", "guest", "-o")
            assert agents.ask(*arguments, "status") == (0, "Status: ON\n", "")
            assert agents.ask(*arguments, "off") == (0, "", "")
            assert libvirt_host.processes_of("guest") == []
            assert agents.ask(*arguments, "status") == (2, "Status: OFF\n", "")
            assert agents.ask(*arguments, "on") == (0, "", "")
            assert libvirt_host.processes_of("guest") != [process]


@pytest.mark.parametrize("auth", ["none", "sha1", "sha256", "sha512"])
@pytest.mark.slow
def test_agents_agree_for_all_hash_combinations(start: Start, auth: str) -> None:
    for signature in ("none", "sha1", "sha256", "sha512"):
        agents = start("multicast", f'interface = "eth0"; hash = "{signature}"; auth = "{auth}";')
        options = ("-n", "test", "-c", signature, "-C", auth)
        assert agents.compare("fence_xvm", "status", *options) == 0


@pytest.mark.slow
def test_agents_agree_on_rejected_requests(start: Start, tmp_path: Path) -> None:
    agents = start("multicast", 'interface = "eth0";', "test:///default", OTHERS_GROUP)
    assert agents.compare("fence_xvm", "off", "-n", "test") == 3
    key, other = tmp_path / "key", tmp_path / "other"
    other.write_bytes(b"another key")
    other.chmod(0o600)
    for options in (("-k", str(other)), ("-c", "sha1"), ("-C", "sha1")):
        arguments = ("-k", str(key), "-o", "status", "-n", "test", "-t", "2", "-r", "10", *options)
        theirs = agents.ask("/usr/sbin/fence_xvm", *arguments)
        ours = agents.ask("fence_xvm", *arguments)
        assert ours[0] == theirs[0] == 1
        assert ours[2].splitlines()[:2] == theirs[1].splitlines()[-2:], options


@pytest.mark.parametrize(
    "lines",
    [
        "action=status\nplug=test",
        "option=status\nport=test\nipport=1229\nnodename=a",
        "action=STATUS\ndomain=test\t# a comment\nunknown=1\n\n# no=1",
        "action=monitor\nretrans=5",
        "action=off\nplug=test\nport=test",
        "action=stop\nplug=test",
        "action=status",
        "action=status\nplug=test\nipport=0",
        "action=status\nplug=test\ntimeout=0",
        "action=status\nplug=test\nauth=md5",
        "action=status\nplug=test\nkey_file=/nowhere",
        "action=validate-all\nplug=test",
        "action=validate-all",
        "action=metadata",
    ],
)
def test_agents_agree_on_stdin_options(agents: Agents, lines: str) -> None:
    if "key_file" not in lines:
        lines = f"key_file={agents.links.parent / 'key'}\n{lines}"
    theirs = agents.ask("/usr/sbin/fence_xvm", text=lines)
    ours = agents.ask("fence_xvm", text=lines)
    assert ours[0] == theirs[0]
    if ours[0] == 0 and "metadata" not in lines:
        assert ours[1] == theirs[1]


def parameters(text: str) -> list[tuple[object, ...]]:
    """Return the metadata's parameters without their descriptions."""
    return [
        (dict(parameter.attrib), [dict(part.attrib) for part in parameter])
        for parameter in ET.fromstring(text).iter("parameter")
    ]


@pytest.mark.parametrize("name", ["fence_xvm", "fence_virt"])
def test_metadata_extends_that_of_fence_virt(agents: Agents, name: str) -> None:
    theirs = agents.ask(f"/usr/sbin/{name}", "-o", "metadata")[1]
    ours = agents.ask(name, "-o", "metadata")[1]
    assert parameters(ours)[: len(parameters(theirs))] == parameters(theirs)
    actions = re.compile('<action name="([^"]+)"')
    assert actions.findall(ours) == actions.findall(theirs)
