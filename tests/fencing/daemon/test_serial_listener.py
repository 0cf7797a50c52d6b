"""Tests for the serial listener, whose responses carry no request ID."""

import asyncio
import os
import socket
from pathlib import Path

import pytest

from tests.fencing.daemon.harness import TEST, UUID, FakeHypervisor, Harness
from unisono.fencing.core.backend import Machine
from unisono.fencing.daemon.hypervisors.hypervisor import Stopped
from unisono.fencing.daemon.serial_listener import SerialListener
from unisono.fencing.wire.protocol import (
    FAIL,
    OFF,
    STATUS,
    Request,
    encode_serial_request,
    encode_serial_response,
)

CONFIGURATION = """
fence_virtd { listener = "serial"; backend = "null"; }
groups { group { uuid = "test"; uuid = "absent"; } }
"""
DESCRIPTION = """<domain><name>test</name><devices>
  <serial type='unix'><source mode='bind' path='{}'/></serial>
</devices></domain>"""


class SlowHypervisor(FakeHypervisor):
    """A hypervisor whose `stop` blocks until it is released."""

    def __init__(self, *machines: Machine) -> None:
        super().__init__(*machines)
        self.stop_called, self.resume = asyncio.Event(), asyncio.Event()

    async def stop(self, machine: Machine) -> Stopped:
        self.stop_called.set()
        await self.resume.wait()
        return await super().stop(machine)


@pytest.mark.usefixtures("virtual_time")
async def test_superseded_serial_request_gets_no_response(tmp_path: Path) -> None:
    machines = SlowHypervisor(TEST)
    machines.domain_xml = [(UUID, DESCRIPTION.format(tmp_path / "port"))]
    harness = Harness(CONFIGURATION, hypervisor=machines)
    (settings,) = harness.settings.listeners
    listener = SerialListener(settings, machines, harness.context)
    with socket.socket(socket.AF_UNIX) as port:
        port.bind(str(tmp_path / "port"))
        port.listen(1)
        port.setblocking(False)
        listener.open()
        try:
            harness.agent, _ = await asyncio.get_running_loop().sock_accept(port)
            await harness.send(encode_serial_request(Request(OFF, "test")))
            await machines.stop_called.wait()  # the first agent now gives up
            await harness.send(encode_serial_request(Request(STATUS, "absent")))
            answer = encode_serial_response(FAIL)
            assert await harness.read(len(answer)) == answer
            machines.resume.set()
            while harness.backend._tasks:
                await asyncio.sleep(0)
            listener.close()
            await listener.wait_closed()
            assert await harness.read(1) == b""
        finally:
            machines.resume.set()
            listener.close()
            await listener.wait_closed()
            await harness.close()
    assert machines.operations[0] == ("stop", "test")


@pytest.mark.root
@pytest.mark.usefixtures("virtual_time")
async def test_port_that_any_user_could_have_created_is_not_served(tmp_path: Path) -> None:
    machines = FakeHypervisor(TEST)
    machines.domain_xml = [(UUID, DESCRIPTION.format(tmp_path / "port"))]
    harness = Harness(CONFIGURATION, hypervisor=machines)
    (settings,) = harness.settings.listeners
    listener = SerialListener(settings, machines, harness.context)
    tmp_path.chmod(0o1777)  # noqa: ASYNC240  # blocking is harmless in this test
    with socket.socket(socket.AF_UNIX) as port:
        port.bind(str(tmp_path / "port"))
        os.seteuid(61_001)
        try:
            port.listen(1)
        finally:
            os.seteuid(0)
        port.setblocking(False)
        listener.open()
        try:
            harness.agent, _ = await asyncio.get_running_loop().sock_accept(port)
            async with asyncio.timeout(60):
                assert await harness.read(1) == b""
            assert harness.context.statistics.dropped["address"] == 1
        finally:
            listener.close()
            await listener.wait_closed()
            await harness.close()
