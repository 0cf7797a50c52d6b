"""Listener for requests on VM serial ports and channels, which end in Unix sockets on the host.

The socket identifies the VM, so no key is needed. Ports are served independently, and only the
latest request on a port is answered. Corresponds to serial.c and virt-serial.c in fence-agents'
agents/virt/server.
"""

import asyncio
import socket
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from unisono._os.linux.endpoint import peer_credentials
from unisono._os.peer_guard import PeerGuard
from unisono.fencing.core.access import Source
from unisono.fencing.core.admission import DropReason, KeyRing
from unisono.fencing.core.schema import SerialSettings
from unisono.fencing.core.serial import SerialFrames, find_devices, find_name
from unisono.fencing.daemon.hypervisors.hypervisor import HypervisorError
from unisono.fencing.daemon.hypervisors.libvirt_hypervisor import LibvirtHypervisor
from unisono.fencing.daemon.hypervisors.qemu_processes import explain_impostor
from unisono.fencing.daemon.listener import ListenerContext
from unisono.fencing.daemon.waiting import cancel_all, wait_until_set
from unisono.fencing.limits import FENCING_SEND_SECONDS_MAX
from unisono.fencing.wire.protocol import (
    SUCCESS,
    Request,
    decode_serial_request,
    encode_serial_response,
)

POLL_INTERVAL_SECONDS: Final = 5.0
"""Interval between scans for new ports. Lifecycle events trigger a scan immediately."""
READ_BYTES: Final = 4_096


class SerialListener:
    """Serves the serial ports or channels of all VMs on one hypervisor."""

    def __init__(
        self, settings: SerialSettings, hypervisor: LibvirtHypervisor, context: ListenerContext
    ) -> None:
        self.settings = settings
        self._hypervisor = hypervisor
        self._context = context
        self._ports: dict[tuple[str, str], asyncio.Task[None]] = {}
        """The task that serves each port, by (UUID, socket path)."""
        self._rescan = asyncio.Event()
        self._watch: asyncio.Task[None] | None = None
        self._closing: list[asyncio.Task[None]] = []

    def open(self) -> None:
        """Start scanning for ports."""
        self._hypervisor.watch(self._rescan.set)
        self._watch = asyncio.create_task(self._scan_loop())

    def reconfigure(self, settings: SerialSettings, _keys: KeyRing) -> None:
        """Apply new settings; only the name can differ."""
        self.settings = settings

    def close(self) -> None:
        """Cancel all tasks. Use `wait_closed` to wait for them."""
        self._closing = [*self._ports.values(), *([self._watch] if self._watch else [])]
        for task in self._closing:
            task.cancel()
        self._ports.clear()

    async def wait_closed(self) -> None:
        """Wait until all ports are closed."""
        if self._closing:
            await asyncio.wait(self._closing)

    async def _scan_loop(self) -> None:
        try:
            while True:
                self._rescan.clear()
                await self._find_ports()
                await wait_until_set(self._rescan, POLL_INTERVAL_SECONDS)
        finally:
            await self._hypervisor.close()

    async def _find_ports(self) -> None:
        try:
            descriptions = await self._hypervisor.descriptions()
        except HypervisorError:  # the driver logs connection problems
            return
        settings = self.settings
        for uuid, description in descriptions:
            for path in find_devices(description, settings.mode, settings.directory):
                if (uuid, path) not in self._ports:
                    source = Source(machine=uuid, machine_name=find_name(description))
                    task = asyncio.create_task(self._serve(source, path))
                    self._ports[uuid, path] = task
                    task.add_done_callback(partial(self._on_task_done, (uuid, path)))

    def _on_task_done(self, port: tuple[str, str], task: "asyncio.Task[None]") -> None:
        if self._ports.get(port) is task:
            del self._ports[port]

    async def _serve(self, source: Source, path: str) -> None:
        """Serve one port until the VM closes it."""
        loop = asyncio.get_running_loop()
        frames, response_tasks = SerialFrames(), set[asyncio.Task[None]]()
        with PeerGuard(source), socket.socket(socket.AF_UNIX) as port:
            port.setblocking(False)
            try:
                await loop.sock_connect(port, path)
                # The socket is the VM's only proof of identity.
                if problem := explain_impostor(peer_credentials(port).uid, Path(path).parent):
                    text = f"cannot trust {path}: {problem}"
                    self._context.drop(self.settings.name, str(source), DropReason.ADDRESS, text)
                    return
                while data := await loop.sock_recv(port, READ_BYTES):
                    for frame in frames.feed(data, self._context.clock()):
                        if (request := self._admit(frame, source)) is None:
                            continue
                        # Responses carry no request ID, so the next agent would accept a stale one.
                        await cancel_all(response_tasks)
                        response_tasks = {asyncio.create_task(self._respond(port, request, source))}
            except OSError:  # the VM is off
                return
            finally:
                await cancel_all(response_tasks)

    def _admit(self, frame: bytes, source: Source) -> Request | None:
        """Decode a frame; log the reason and return None if it is dropped."""
        context, name = self._context, self.settings.name
        if not context.admission.rates.admit(source.machine, context.clock()):
            context.drop(
                name, str(source), DropReason.RATE, "rate limit exceeded (see source_rate)"
            )
            return None
        request = decode_serial_request(frame)
        if request.has_dirty_padding:
            text = "reserved bytes in the request are not zero"
            context.drop(name, str(source), DropReason.MALFORMED, text)
            return None
        return request

    async def _respond(self, port: socket.socket, request: Request, source: Source) -> None:
        context, name = self._context, self.settings.name
        with PeerGuard(source):
            response = await context.responder.respond(request, source, name, context.clock())
            if response.result is None:
                return
            trailer = encode_serial_response(SUCCESS) if response.machines else b""
            data = encode_serial_response(response.result) + response.machines + trailer
            with suppress(OSError):  # the VM is off or is not reading
                async with asyncio.timeout(FENCING_SEND_SECONDS_MAX):
                    await asyncio.get_running_loop().sock_sendall(port, data)
