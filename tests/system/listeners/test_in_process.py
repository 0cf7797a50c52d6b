"""Exceptions in the listeners that a real program opens only on a hypervisor or in a cluster."""

import asyncio
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from tests.fencing.daemon.harness import TEST, UUID, FakeHypervisor, Harness
from tests.fencing.daemon.test_serial_listener import CONFIGURATION, DESCRIPTION
from unisono._os import peer_guard
from unisono._os.peer_guard import PEER_KEY, PeerGuard
from unisono.engine.driver.driver import NodeDriver
from unisono.fencing.daemon import serial_listener
from unisono.fencing.daemon.report_exchange import ReportChannel
from unisono.fencing.wire import protocol as fence
from unisono.testing import Cluster

Reports = asyncio.Queue[dict[str, Any]]


@pytest.fixture
async def reports() -> AsyncIterator[Reports]:
    found = Reports()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(peer_guard, "_limits", {})
        patch.setattr(asyncio.get_running_loop(), "call_exception_handler", found.put_nowait)
        yield found


@pytest.mark.parametrize("function", ["decode_serial_request", "encode_serial_response"])
async def test_serial_port_is_served_again_after_an_exception(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, reports: Reports, function: str
) -> None:
    """A failure to read closes the port, whereas a failure to respond costs only that request."""
    machines, loop = FakeHypervisor(TEST), asyncio.get_running_loop()
    machines.domain_xml = [(UUID, DESCRIPTION.format(tmp_path / "port"))]
    harness = Harness(CONFIGURATION, hypervisor=machines)
    listener = serial_listener.SerialListener(
        *harness.settings.listeners, machines, harness.context
    )
    request = fence.encode_serial_request(fence.Request(fence.STATUS, "test"))
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as port:
        port.bind(str(tmp_path / "port"))
        port.listen(1)
        monkeypatch.setattr(serial_listener, "POLL_INTERVAL_SECONDS", 0.01)
        listener.open()
        try:
            harness.agent, _ = await loop.sock_accept(port)
            with monkeypatch.context() as patch:
                patch.setattr(serial_listener, function, Mock(side_effect=KeyError))
                await harness.send(request)
                assert "test" in (await reports.get())[PEER_KEY]
            if function == "decode_serial_request":
                assert await harness.read(1) == b""
                harness.agent.close()
                harness.agent, _ = await loop.sock_accept(port)
            await harness.send(request)
            assert await harness.read(5) == fence.encode_serial_response(fence.SUCCESS)
        finally:
            listener.close()
            await listener.wait_closed()
            await harness.close()


async def test_exception_in_one_report_does_not_cost_the_next(reports: Reports) -> None:
    channel = ReportChannel()
    channel.receiver = receiver = Mock(side_effect=[KeyError, None])
    datagrams = [(b"bad", ("192.0.2.1", 1229)), (b"good", ("192.0.2.2", 1229)), BlockingIOError]
    channel._on_readable(Mock(recvfrom=Mock(side_effect=datagrams)))
    receiver.assert_called_with(b"good", "192.0.2.2")
    assert reports.get_nowait()[PEER_KEY] == "192.0.2.1"


async def test_exception_in_the_transport_of_a_relayed_datagram_stops_the_ring(
    reports: Reports,
) -> None:
    on_failure, error, loop = Mock(), KeyError(), asyncio.get_running_loop()
    driver = NodeDriver(Mock(), Mock(), on_log=Mock(), on_failure=on_failure, clock=int, loop=loop)
    driver.transport = Mock(send_to=Mock(side_effect=error))
    with PeerGuard("client"):
        driver.send_direct(2, b"packet")
    on_failure.assert_called_once_with(error)
    assert reports.empty()


def test_confined_exception_fails_a_simulation() -> None:
    async def main() -> None:
        with PeerGuard("client"):
            raise ZeroDivisionError
        await asyncio.sleep(1)

    with pytest.raises(ZeroDivisionError):
        Cluster(1).run(main())
