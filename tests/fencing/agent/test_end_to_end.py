"""End-to-end tests of the agent against unisono-fenced."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import product
from pathlib import Path

import pytest

from tests.fencing.agent.daemon import PAIRS, Daemon, running_daemon
from tests.fencing.agent.host import HANG_SECONDS, KEY, receive
from tests.support.cases import in_one_test
from unisono.fencing.agent.main import main
from unisono.fencing.wire import protocol as fv

AGENT = Path(sys.executable).with_name("unisono-fence-virt")


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    with running_daemon(tmp_path_factory.mktemp("fenced"), PAIRS) as daemon:
        yield daemon


def ask(daemon: Daemon, *arguments: str, pair: tuple[str, str] = ("sha256", "sha256")) -> list[str]:
    """Return the agent's command line for one request."""
    signature, auth = pair
    options = ["-k", str(daemon.key), "-c", signature, "-C", auth, "-p", str(daemon.ports[pair])]
    return [str(AGENT), *options, *arguments]


@in_one_test(("pair", "transport"), product(PAIRS, [("-I", "lo"), ("-T", "127.0.0.1")]))
def test_every_hash_and_auth_pair_is_served(
    daemon: Daemon,
    capsys: pytest.CaptureFixture[str],
    pair: tuple[str, str],
    transport: tuple[str, str],
) -> None:
    name, *arguments = ask(daemon, *transport, "-o", "status", "-n", "vm1", pair=pair)
    assert (main(name, arguments), *capsys.readouterr()) == (0, "Status: ON\n", "")


def test_concurrent_agents_get_their_own_responses(daemon: Daemon) -> None:
    requests = {("off", "vm2"): 0, ("status", "vm3"): 0, ("status", "unknown"): 1}
    with ExitStack() as stack:
        agents = []
        for action, name in requests:
            argv = ask(daemon, "-I", "lo", "-o", action, "-n", name)
            agents.append(stack.enter_context(subprocess.Popen(argv, stderr=subprocess.DEVNULL)))
    assert [agent.returncode for agent in agents] == [*requests.values()]
    name, *arguments = ask(daemon, "-I", "lo", "-o", "status", "-n", "vm2")
    assert main(name, arguments) == 2


@pytest.mark.long
def test_replayed_request_is_not_served(daemon: Daemon) -> None:
    request = fv.Request(fv.STATUS, "vm1", hash_type=2, random=os.urandom(6))
    data = fv.encode_request(request, KEY)

    def is_served() -> bool:
        address = ("127.0.0.1", daemon.ports["sha256", "sha256"])
        with socket.create_connection(address, HANG_SECONDS) as connection:
            connection.sendall(data)
            try:
                connection.sendall(os.urandom(fv.BLOCK_BYTES))
                return len(receive(connection, fv.BLOCK_BYTES)) == fv.BLOCK_BYTES
            except ConnectionError:
                return False

    assert [is_served(), is_served()] == [True, False]
