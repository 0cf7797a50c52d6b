"""Tests for the probes that tell an exited daemon from a silent one."""

import asyncio
import socket
from functools import partial

from unisono._base.ids import NodeId
from unisono.engine.net.sockets.datagrams import Endpoint, PeerAddresses
from unisono.engine.net.sockets.link import PortCheck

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


async def test_probe_is_repeated_if_it_gets_no_error() -> None:
    """A host limits its ICMP errors, and the link's own pings use up most of them."""
    loop = asyncio.get_running_loop()
    closed = asyncio.Event()
    with socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as peer:
        peer.bind((LOCAL, 0))
        peers = PeerAddresses(LOCAL, 0, {NodeId(2): Endpoint(LOCAL, peer.getsockname()[1])})
        check = PortCheck(LOCAL, peers, loop)
        check.check(NodeId(2), closed.set)
        assert await loop.sock_recv(peer, 1) == b""
    try:
        await asyncio.wait_for(closed.wait(), 10)
    finally:
        check.close()
