"""Tests for the single probe that tells an exited daemon from a silent one."""

import asyncio
import socket
from functools import partial

from unisono._base.ids import NodeId
from unisono._engine.net.sockets.peer_addresses import Endpoint, PeerAddresses
from unisono._engine.net.sockets.port_probe import PortCheck

LOCAL = "127.0.0.1"


async def test_only_a_closed_port_is_reported() -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as hung:
        with socket.socket(type=socket.SOCK_DGRAM) as exited:
            hung.bind((LOCAL, 0))
            exited.bind((LOCAL, 0))
            ports = {NodeId(2): hung.getsockname()[1], NodeId(3): exited.getsockname()[1]}
        peers = PeerAddresses(LOCAL, 0, {node: Endpoint(LOCAL, ports[node]) for node in ports})
        check = PortCheck(LOCAL, peers, asyncio.get_running_loop())
        closed: asyncio.Queue[int] = asyncio.Queue()
        for node in ports:
            check.check(node, partial(closed.put_nowait, node))
        try:
            assert await asyncio.wait_for(closed.get(), 30) == 3
            assert closed.empty()
        finally:
            check.close()
