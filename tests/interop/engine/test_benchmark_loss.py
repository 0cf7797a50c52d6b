"""The benchmarks' packet loss must treat senders with and without GSO alike."""

import shutil
import socket
from contextlib import closing, suppress

import pytest

from tests.interop.engine.attacker import UDP_SEGMENT
from tests.rigs.namespaces.network import Network, add_loss, inside

pytestmark = pytest.mark.root


@pytest.mark.skipif(not shutil.which("nft"), reason="nft is not installed")
def test_datagrams_of_one_batch_are_lost_independently() -> None:
    with closing(Network(2)) as network:
        add_loss(network, 0.5)
        with inside(network.host(1).pid):
            sender = socket.socket(type=socket.SOCK_DGRAM)
        with inside(network.host(2).pid):
            receiver = socket.socket(type=socket.SOCK_DGRAM)
        received = 0
        with sender, receiver, suppress(TimeoutError):
            receiver.bind((network.addresses(2)[0], 0))
            receiver.settimeout(5)
            sender.setsockopt(socket.SOL_UDP, UDP_SEGMENT, 100)
            sender.sendto(bytes(40 * 100), receiver.getsockname())
            while receiver.recv(100):
                received += 1
                receiver.settimeout(0.1)
    assert 0 < received < 40
