"""End-to-end tests of the secure transport on real sockets."""

import asyncio
import contextlib
import os

import pytest

from tests.engine.net.sockets.stub_machine import secure_transport
from tests.engine.net.sockets.test_contract import Inbox
from tests.support.loopback import LOOP
from unisono._base.crypto import derive
from unisono._base.errors import UsageError
from unisono._base.ids import NodeId
from unisono._base.limits import SECURE_FRAME_BYTES_MAX
from unisono.engine.config.settings import NodeSettings, Settings
from unisono.engine.net.sockets.secure_factory import SecureOwner, open_secure_transport
from unisono.engine.net.sockets.udp import open_transport
from unisono.engine.net.ust.authkeys import Keyring
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.sender_keys import CIPHERS

PORT = 25605
ONE_LINK = tuple((f"{LOOP}.4.{last}",) for last in (1, 2, 3))
TWO_LINKS = tuple((f"{LOOP}.4.{last}", f"{LOOP}.5.{last}") for last in (1, 2, 3))
NAMESPACE = tuple((f"10.77.0.{last}", f"fd77::{last}") for last in (1, 2, 3))
SECONDS_MAX = 30
AUTHKEY = bytes(range(256))
HELLO = b"hello"


class NodeUnderTest(Inbox):
    def __init__(self, node, addresses, authkey=AUTHKEY):
        super().__init__()
        self.gone = []
        self.failures = []
        ports = (PORT, PORT + 1)[: len(addresses[0])]
        settings = Settings(
            node_id=NodeId(node),
            nodes=tuple(
                NodeSettings(NodeId(number), f"n{number}", item)
                for number, item in enumerate(addresses, 1)
            ),
            transport=secure_transport(*ports),
        )
        context = Context(
            NodeId(node),
            "test",
            Keyring(derive(authkey, "test")),
            CIPHERS["aes256"],
            os.urandom,
            os.urandom(16),
        )
        self.transport = open_secure_transport(
            settings,
            self.receive,
            on_log=self.log_events.append,
            loop=asyncio.get_running_loop(),
            owner=SecureOwner(
                context, self.gone.append, lambda _effect: None, self.failures.append
            ),
        )

    def peers(self):
        return self.transport.status()["peers"]

    def genuine(self, source):
        return [data for data in self.payloads(source) if data != HELLO]

    def close(self):
        self.transport.close()
        assert self.failures == []


async def open_ready(addresses, enter=contextlib.nullcontext):
    """Open three nodes and wait until each has received a frame from both others."""
    with enter():
        nodes = [NodeUnderTest(node, addresses) for node in range(1, len(addresses) + 1)]
    async with asyncio.timeout(SECONDS_MAX):
        while any(len({node for node, _ in end.received}) < 2 for end in nodes):
            for end in nodes:
                end.transport.send_all([HELLO])
            await asyncio.sleep(0.01)
    return nodes


def close(nodes):
    for end in nodes:
        end.close()


@pytest.mark.parametrize(
    "addresses",
    [TWO_LINKS, pytest.param(NAMESPACE, marks=pytest.mark.root)],
    ids=["lo", "veth"],
)
async def test_frames_of_every_size_arrive_intact_and_in_order(request, addresses):
    enter = request.getfixturevalue("enter") if addresses is NAMESPACE else contextlib.nullcontext
    sizes = [1, 1200, 9_000, SECURE_FRAME_BYTES_MAX, 40, SECURE_FRAME_BYTES_MAX]
    frames = [bytes([number]) * size for number, size in enumerate(sizes)]
    nodes = await open_ready(addresses, enter)
    with contextlib.ExitStack() as stack:
        stack.callback(close, nodes)
        for turn in range(1, 21):
            nodes[0].transport.send_all(frames)
            async with asyncio.timeout(SECONDS_MAX):
                while any(len(end.genuine(1)) < turn * len(frames) for end in nodes[1:]):
                    await asyncio.sleep(0)
        for end in nodes[1:]:
            assert end.genuine(1) == frames * 20


async def test_peer_shutdown_is_noticed_immediately():
    nodes = await open_ready(ONE_LINK)
    with contextlib.ExitStack() as stack:
        stack.callback(close, nodes)
        nodes[2].transport.announce_shutdown()
        nodes[2].close()
        async with asyncio.timeout(SECONDS_MAX):
            while not (nodes[0].gone == nodes[1].gone == [3]):
                await asyncio.sleep(0.001)


async def test_closed_port_of_a_silent_peer_is_only_counted():
    nodes = await open_ready(ONE_LINK)
    with contextlib.ExitStack() as stack:
        stack.callback(close, nodes)
        nodes[2].close()
        nodes[0].transport.send_to(NodeId(3), b"token")
        async with asyncio.timeout(SECONDS_MAX):
            while not nodes[0].transport.counters.port_closed:
                await asyncio.sleep(0.01)
        assert nodes[0].gone == []


async def test_plain_factory_rejects_secure_transport():
    settings = Settings(NodeId(1), (), secure_transport(PORT))
    with pytest.raises(UsageError, match="keys"):
        open_transport(
            settings, lambda *_: None, on_log=lambda _: None, loop=asyncio.get_running_loop()
        )
