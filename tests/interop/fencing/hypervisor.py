"""Relays a guest's serial port or channel to a Unix socket, as a hypervisor does.

The socket corresponds to a libvirt character device with mode='bind'. The host daemon connects to
it, and `terminal` and `port` are the guest's ends.
"""

import os
import select
import socket
import threading
from contextlib import suppress
from pathlib import Path
from typing import Self


class Hypervisor:
    """Copies bytes between the host daemon's connection and the guest's port or channel."""

    def __init__(self, path: Path) -> None:
        self._host = socket.socket(socket.AF_UNIX)
        self._host.bind(str(path))
        self._host.listen()
        self._channel = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._channel.getsockname()[1]
        self._master, self._slave = os.openpty()
        self.terminal = os.ttyname(self._slave)
        self._has_channel = False
        self._stop, self._stopped = os.pipe()
        self.is_connected = threading.Event()
        self._thread = threading.Thread(target=self._copy)
        self._thread.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        os.write(self._stopped, b".")
        self._thread.join(10)
        for descriptor in (self._master, self._slave, self._stop, self._stopped):
            os.close(descriptor)
        self._host.close()
        self._channel.close()

    def _copy(self) -> None:
        host: socket.socket | None = None
        guest: socket.socket | None = None
        while True:
            sources = [self._stop, self._host, self._channel, self._master, host, guest]
            ready, _, _ = select.select(
                [endpoint for endpoint in sources if endpoint is not None], [], []
            )
            if self._stop in ready:
                break
            if self._host in ready:
                host, _ = self._host.accept()
                self.is_connected.set()
            if self._channel in ready:
                if guest is not None:
                    guest.close()
                guest, _ = self._channel.accept()
                self._has_channel = True
            if host is not None and host in ready:
                data = host.recv(4096)
                self._to_guest(guest, data)
                if not data:
                    host.close()
                    host = None
            if host is not None and self._master in ready:
                host.sendall(os.read(self._master, 4096))
            if guest is not None and guest in ready:
                data = receive(guest)
                if data and host is not None:
                    host.sendall(data)
                else:
                    guest.close()
                    guest = None
        for endpoint in (host, guest):
            if endpoint is not None:
                endpoint.close()

    def _to_guest(self, guest: socket.socket | None, data: bytes) -> None:
        """Forward data to the guest. As in QEMU, data for a closed channel is discarded."""
        if guest is not None:
            with suppress(ConnectionError):
                guest.sendall(data)
        elif not self._has_channel:
            os.write(self._master, data)


def receive(connection: socket.socket) -> bytes:
    """Return received data, or b"" if the connection was closed or reset."""
    try:
        return connection.recv(4096)
    except ConnectionError:
        return b""


def describe_guests(sockets: Path) -> dict[str, str]:
    """Return the XML of two test driver VMs, by name; vm-a's devices are in `sockets`."""
    devices = f"""
        <serial type='unix'><source mode='bind' path='{sockets}/serial'/></serial>
        <channel type='unix'><source mode='bind' path='{sockets}/vmchannel'/>
          <target type='guestfwd' address='10.0.2.179' port='1229'/></channel>"""
    guests = {}
    for digit, name, parts in (("1", "vm-a", devices), ("2", "vm-b", "")):
        uuid = "-".join((digit * 8, digit * 4, f"4{digit * 3}", f"8{digit * 3}", digit * 12))
        guests[name] = (
            f"<domain type='test'><name>{name}</name><uuid>{uuid}</uuid><memory>8192</memory>"
            f"<os><type>hvm</type></os><devices>{parts}</devices></domain>"
        )
    return guests


def snapshot(directory: Path, guests: dict[str, str]) -> str:
    """Return a URI at which each connection has a private copy of `guests`, all running."""
    for name, description in guests.items():
        (directory / name).write_text(description)
    files = "".join(f'<domain file="{directory}/{name}"/>' for name in guests)
    (directory / "node.xml").write_text(f"<node>{files}</node>")
    return f"test://{directory}/node.xml"
