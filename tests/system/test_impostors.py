"""Each client, run by root, against the sockets of a user that has prepared a directory in /tmp."""

import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import unisono
from tests.support import forked
from unisono import ais, blocking
from unisono._os.linux.endpoint import Endpoint
from unisono.ais.paths import ais_endpoint, ais_status_endpoint
from unisono.engine.client import discovery, qb_client
from unisono.engine.client.daemon_status import read_status
from unisono.fencing.core.hook_script import render_hook
from unisono.fencing.daemon.hypervisors.hypervisor import HypervisorError
from unisono.fencing.daemon.hypervisors.qemu_processes import explain_impostor
from unisono.fencing.daemon.hypervisors.qmp_hypervisor import Qmp
from unisono.fencing.paths import fenced_control_path, fenced_endpoint
from unisono.replication.admin import SOCKET_NAME, admin_endpoint

pytestmark = [pytest.mark.root, pytest.mark.long]

STRANGER = 61_001
UNISONO = Path(sys.executable).with_name("unisono")
SOCKETS = (
    "unisono.sock", "status.sock", "cpg", "cmap", "quorum", "votequorum", "cfg", "member.sock",
    SOCKET_NAME, "ais.sock", "ais-status.sock", "fenced-status.sock", "fenced-control.sock",
    "fenced-hosts.sock", "vm.qmp", "owner.sock",
)  # fmt: skip


class Impostor:
    """Sockets that belong to another user, and never answer."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory, self._stack = directory, stack
        self._listeners: list[socket.socket] = []
        directory.mkdir(0o755)
        os.chown(directory, STRANGER, STRANGER)
        for name in SOCKETS:
            self.listen(str(directory / name))
            os.chown(directory / name, STRANGER, STRANGER)

    def listen(self, address: str | bytes) -> None:
        listener = self._stack.enter_context(socket.socket(socket.AF_UNIX))
        listener.bind(address)
        listener.setblocking(False)
        self._listeners.append(listener)
        os.seteuid(STRANGER)  # the kernel reports the user that has called listen()
        try:
            listener.listen()
        finally:
            os.seteuid(0)

    def receive(self) -> bytes:
        """Return all that the clients have sent."""
        data = b""
        for listener in self._listeners:
            with suppress(BlockingIOError):
                while True:
                    with listener.accept()[0] as stream:
                        data += stream.recv(4_096, socket.MSG_DONTWAIT)
        return data


@pytest.fixture
def impostor(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Impostor]:
    public = tmp_path_factory.mktemp("public")
    public.chmod(0o1777)
    with ExitStack() as stack:
        yield Impostor(public / "x", stack)


def assert_refused(impostor: Impostor, text: str) -> None:
    assert impostor.receive() == b""
    assert str(impostor.directory) in text
    assert str(STRANGER) in text


@pytest.mark.parametrize(
    "command",
    [
        "status --instance {}",
        "doctor --instance {}",
        "admin reload --instance {}",
        "admin status {}",
        "admin backup {} {}.backup --timeout 1",
        "admin status --url unix:{}/member.sock",
        "auth keyring show --instance {}",
        "auth keyring show --data-dir {}",
        "data set table key value --url unix:{}/member.sock --timeout 1",
        "ais status --instance {}",
        "ais list --instance {}",
        "fence confirm host2 --yes --instance {}",
    ],
)
def test_command_refuses_impostor(impostor: Impostor, command: str) -> None:
    arguments = command.replace("{}", str(impostor.directory)).split()
    result = forked.run(UNISONO, *arguments, timeout=30)
    assert result.returncode
    assert_refused(impostor, "".join((result.stdout + result.stderr).split()))


@pytest.mark.parametrize(
    "connect",
    [
        lambda path: blocking.connect(f"unix:{path}/member.sock", timeout=1).__enter__(),
        lambda path: blocking.connect(path, protocol="stream", timeout=1).__enter__(),
        lambda path: blocking.connect(path, protocol="qb", timeout=1).__enter__(),
        lambda path: ais.blocking.connect(path, timeout=1).open(),
        lambda path: read_status(fenced_endpoint(path), 1),
    ],
    ids=["store", "stream", "qb", "ais", "fenced"],
)
def test_library_refuses_impostor(impostor: Impostor, connect: Callable[[Path], object]) -> None:
    with pytest.raises(unisono.UnisonoError) as caught:
        connect(impostor.directory)
    assert_refused(impostor, str(caught.value))


def test_abstract_socket_of_another_user_is_refused(impostor: Impostor) -> None:
    endpoint = Endpoint(str(impostor.directory))
    impostor.listen(endpoint.address)
    for connect in (discovery.connect_stream, qb_client.connect):
        with pytest.raises(unisono.ClusterError) as caught:
            connect(endpoint)
        assert_refused(impostor, str(caught.value))


def test_hook_refuses_impostor(impostor: Impostor) -> None:
    path = fenced_control_path(impostor.directory)
    script = render_hook(sys.executable, path, unused=path, package=path)
    command = "sh", "-c", script, "hook", "web", "prepare"
    result = subprocess.run(command, input="", capture_output=True, text=True, timeout=30)
    assert result.returncode == 1
    assert_refused(impostor, result.stderr)


async def test_qmp_client_refuses_impostor(impostor: Impostor) -> None:
    monitor = Qmp(impostor.directory / "vm.qmp", needs_identity=True)
    with pytest.raises(HypervisorError) as caught:
        await monitor.__aenter__()
    assert monitor.pidfd < 0
    assert_refused(impostor, str(caught.value))


def test_accounts_are_trusted_where_root_has_placed_them(
    impostor: Impostor, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = impostor.directory
    directory.parent.chmod(0o755)
    with pytest.raises(unisono.ClusterError, match="run the client as that user"):
        discovery.connect_stream(ais_endpoint(directory))
    monkeypatch.setattr("unisono.ais.paths.AIS_RUN_DIR", directory)
    discovery.connect_stream(ais_endpoint(None)).close()
    discovery.connect_stream(ais_status_endpoint(None)).close()
    admin_endpoint(directory).connect(1).close()
    with pytest.raises(unisono.Unavailable):
        blocking.connect(f"unix:{directory}/member.sock", timeout=0.2).__enter__()
    os.chown(directory, STRANGER, STRANGER + 1)
    directory.chmod(0o770)
    assert not explain_impostor(STRANGER + 2, directory)
    directory.chmod(0o1777)
    assert explain_impostor(STRANGER + 2, directory)
