"""Serial listener: machines ask over serial ports or channels that end in sockets of this host.

Corosync:    fence-agents agents/virt/server/serial.c, virt-serial.c.
Invariants:  who asks is known by the socket, so that no key is needed; a port is answered for its
             newest request only, and holds up no other port.
"""

import asyncio
import socket
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from typing import Final

from unisono._fencing.core.access import Source
from unisono._fencing.core.admission import Why
from unisono._fencing.core.proof import KeyRing
from unisono._fencing.core.serial_devices import find_devices, find_name
from unisono._fencing.core.serial_frames import SerialFrames
from unisono._fencing.core.settings import SerialSettings
from unisono._fencing.daemon.hypervisors.hypervisor import HypervisorError
from unisono._fencing.daemon.hypervisors.libvirt_hypervisor import LibvirtHypervisor
from unisono._fencing.daemon.listener import Shared
from unisono._fencing.limits import FENCING_SEND_SECONDS_MAX
from unisono._fencing.wire.protocol import (
    SUCCESS,
    Request,
    decode_serial_request,
    encode_serial_response,
)

LOOK_SECONDS: Final = 5.0
"""Between two looks for machines that have come since; events come earlier."""
READ_BYTES: Final = 4_096


class SerialListener:
    """The ports of all machines of one hypervisor."""

    def __init__(
        self, settings: SerialSettings, hypervisor: LibvirtHypervisor, shared: Shared
    ) -> None:
        self.settings = settings
        self._hypervisor = hypervisor
        self._shared = shared
        self._ports: dict[tuple[str, str], asyncio.Task[None]] = {}
        """By UUID and path."""
        self._look = asyncio.Event()
        self._watch: asyncio.Task[None] | None = None
        self._ending: list[asyncio.Task[None]] = []

    def open(self) -> None:
        """Look for ports from now on."""
        self._hypervisor.watch(self._look.set)
        self._watch = asyncio.create_task(self._keep_looking())

    def change(self, settings: SerialSettings, _keys: KeyRing) -> None:
        """Another name."""
        self.settings = settings

    def close(self) -> None:
        """Leave all ports; `closed` waits for that."""
        self._ending = [*self._ports.values(), *([self._watch] if self._watch else [])]
        for task in self._ending:
            task.cancel()
        self._ports.clear()

    async def closed(self) -> None:
        """Return when all ports are left."""
        if self._ending:
            await asyncio.wait(self._ending)

    async def _keep_looking(self) -> None:
        try:
            while True:
                self._look.clear()
                await self._find_ports()
                try:
                    async with asyncio.timeout(LOOK_SECONDS):
                        await self._look.wait()
                except TimeoutError:
                    continue
        finally:
            await self._hypervisor.close()

    async def _find_ports(self) -> None:
        try:
            descriptions = await self._hypervisor.descriptions()
        except HypervisorError:  # it tells of that itself
            return
        settings = self.settings
        for uuid, description in descriptions:
            for path in find_devices(description, settings.mode, settings.directory):
                if (uuid, path) not in self._ports:
                    source = Source(machine=uuid, machine_name=find_name(description))
                    task = asyncio.create_task(self._serve(source, path))
                    self._ports[uuid, path] = task
                    task.add_done_callback(partial(self._on_end, (uuid, path)))

    def _on_end(self, port: tuple[str, str], task: "asyncio.Task[None]") -> None:
        if self._ports.get(port) is task:
            del self._ports[port]
        self._tell_failure(task)

    def _tell_failure(self, task: "asyncio.Task[None]") -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._shared.sessions.on_failure(error)

    async def _serve(self, source: Source, path: str) -> None:
        """Serve one port until the machine has ended."""
        loop = asyncio.get_running_loop()
        frames, answering = SerialFrames(), set[asyncio.Task[None]]()
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as port:
            try:
                await loop.sock_connect(port, path)
                while data := await loop.sock_recv(port, READ_BYTES):
                    for frame in frames.feed(data, self._shared.clock()):
                        if (request := self._admit(frame, source)) is None:
                            continue
                        # An answer does not say what it is for: the next agent would take it.
                        await _end(answering)
                        task = asyncio.create_task(self._answer(port, request, source))
                        task.add_done_callback(self._tell_failure)
                        answering = {task}
            except OSError:  # the machine is off
                return
            finally:
                await _end(answering)

    def _admit(self, frame: bytes, source: Source) -> Request | None:
        """The request in a frame; None when it was dropped."""
        shared, name = self._shared, self.settings.name
        if not shared.admission.rates.admit(source.machine, shared.clock()):
            shared.drop(name, str(source), Why.RATE, "it sends too many requests (source_rate)")
            return None
        request = decode_serial_request(frame)
        if request.unused:
            text = "bytes that have to be zero are not"
            shared.drop(name, str(source), Why.MALFORMED, text)
            return None
        return request

    async def _answer(self, port: socket.socket, request: Request, source: Source) -> None:
        shared, name = self._shared, self.settings.name
        answer = await shared.responder.answer(request, source, name, shared.clock())
        if answer.result is None:
            return
        end = encode_serial_response(SUCCESS) if answer.machines else b""
        data = encode_serial_response(answer.result) + answer.machines + end
        with suppress(OSError):  # the machine is off, or does not read
            async with asyncio.timeout(FENCING_SEND_SECONDS_MAX):
                await asyncio.get_running_loop().sock_sendall(port, data)


async def _end(answering: Collection[asyncio.Task[None]]) -> None:
    """Nobody waits for these answers any more."""
    for task in answering:
        task.cancel()
    if answering:
        await asyncio.wait(answering)
