"""A machine's serial port, on which an answer does not say what it is for."""

import asyncio
import socket
from pathlib import Path

from tests.fencing.daemon.serving import TEST, UUID, Machines, Serving
from unisono._fencing.core.backend import Machine
from unisono._fencing.daemon.hypervisors.hypervisor import Stopped
from unisono._fencing.daemon.serial_listener import SerialListener
from unisono._fencing.wire.protocol import (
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


class SlowMachines(Machines):
    """Machines that take their time to stop."""

    def __init__(self, *machines: Machine) -> None:
        super().__init__(*machines)
        self.is_asked, self.goes_on = asyncio.Event(), asyncio.Event()

    async def stop(self, machine: Machine) -> Stopped:
        self.is_asked.set()
        await self.goes_on.wait()
        return await super().stop(machine)


async def test_answer_when_the_next_request_has_come_then_not_sent(tmp_path: Path) -> None:
    machines = SlowMachines(TEST)
    machines.descriptions_given = [(UUID, DESCRIPTION.format(tmp_path / "port"))]
    serving = Serving(CONFIGURATION, hypervisor=machines)
    (settings,) = serving.settings.listeners
    listener = SerialListener(settings, machines, serving.shared)
    with socket.socket(socket.AF_UNIX) as port:
        port.bind(str(tmp_path / "port"))
        port.listen(1)
        port.setblocking(False)
        listener.open()
        try:
            serving.agent, _ = await asyncio.get_running_loop().sock_accept(port)
            await serving.send(encode_serial_request(Request(OFF, "test")))
            await machines.is_asked.wait()  # then its agent gives up
            await serving.send(encode_serial_request(Request(STATUS, "absent")))
            answer = encode_serial_response(FAIL)
            assert await serving.read(len(answer)) == answer
            machines.goes_on.set()
            while serving.backend._tasks:
                await asyncio.sleep(0)
        finally:
            machines.goes_on.set()
            listener.close()
            await listener.closed()
        assert await serving.read(1) == b""
    assert machines.orders[0] == ("stop", "test")
    await serving.close()
