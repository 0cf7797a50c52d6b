"""The agent and unisono-fenced: every pair of hashes, requests at once, and the same one twice."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.fencing.agent.daemon import PAIRS, Daemon, running_daemon
from tests.fencing.agent.host import KEY, receive
from tests.support.cases import one_in
from unisono._fencing.wire import protocol as fv

AGENT = Path(sys.executable).with_name("unisono-fence-virt")


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    with running_daemon(tmp_path_factory.mktemp("fenced")) as daemon:
        yield daemon


def ask(daemon: Daemon, *words: str, pair: tuple[str, str] = ("sha256", "sha256")) -> list[str]:
    """The command line of one request."""
    signature, auth = pair
    options = ["-k", str(daemon.key), "-c", signature, "-C", auth, "-p", str(daemon.ports[pair])]
    return [str(AGENT), *options, *words]


@pytest.mark.parametrize("transport", [("-I", "lo"), ("-T", "127.0.0.1")])
@pytest.mark.parametrize("pair", one_in(4, PAIRS))
def test_hashes_when_both_ends_have_the_same_then_requests_are_served(
    daemon: Daemon, pair: tuple[str, str], transport: tuple[str, str]
) -> None:
    argv = ask(daemon, *transport, "-o", "status", "-n", "vm1", pair=pair)
    done = subprocess.run(argv, capture_output=True, text=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, "Status: ON\n", "")


def test_requests_when_made_at_once_then_each_gets_its_own_answer(daemon: Daemon) -> None:
    requests = {("off", "vm2"): 0, ("status", "vm3"): 0, ("status", "unknown"): 1}
    agents = [
        subprocess.Popen(
            ask(daemon, "-I", "lo", "-o", action, "-n", name), stderr=subprocess.DEVNULL
        )
        for action, name in requests
    ]
    assert [agent.wait(20) for agent in agents] == [*requests.values()]
    assert subprocess.run(ask(daemon, "-I", "lo", "-o", "status", "-n", "vm2")).returncode == 2


def test_request_when_it_comes_a_second_time_then_is_not_served(daemon: Daemon) -> None:
    request = fv.Request(fv.STATUS, "vm1", hash_type=2, random=os.urandom(6))
    data = fv.encode_request(request, KEY)

    def is_served() -> bool:
        address = ("127.0.0.1", daemon.ports["sha256", "sha256"])
        with socket.create_connection(address, 5) as connection:
            connection.sendall(data)
            try:
                connection.sendall(os.urandom(fv.BLOCK_BYTES))
                return len(receive(connection, fv.BLOCK_BYTES)) == fv.BLOCK_BYTES
            except ConnectionError:
                return False

    assert [is_served(), is_served()] == [True, False]
