"""In-process listeners and an in-memory hypervisor for the daemon tests."""

import asyncio
import errno
import os
import socket
from collections.abc import Callable, Sequence
from typing import Any

from unisono._base.config.log_settings import LoggingSettings
from unisono._daemon.logs import DaemonLog
from unisono.fencing.core.access import Access
from unisono.fencing.core.admission import (
    Admission,
    Challenges,
    Key,
    KeyRing,
    RateLimiter,
    ReplayCache,
)
from unisono.fencing.core.backend import Inventory, Machine
from unisono.fencing.core.configuration import load
from unisono.fencing.core.schema import MulticastSettings, SerialSettings
from unisono.fencing.daemon.hypervisors.hypervisor import Ending, HypervisorError, Stopped
from unisono.fencing.daemon.listener import ListenerContext, Sessions, StreamListener
from unisono.fencing.daemon.multicast_listener import MulticastListener
from unisono.fencing.daemon.responder import Responder, Statistics
from unisono.fencing.daemon.standalone import StandaloneBackend
from unisono.fencing.wire.protocol import BLOCK_BYTES, answer_challenge

KEY = b"unisono-throwaway-test-key-0032!"
UUID = "6695eb01-f6a4-8304-79aa-97f2502e193f"
TEST = Machine("test", UUID, is_on=True)


def loop_time_ns() -> int:
    """Return the event loop's time, which tests can control, in nanoseconds."""
    return int(asyncio.get_running_loop().time() * 1e9)


class FakeHypervisor:
    """An in-memory hypervisor. With `obeys` cleared, power operations have no effect."""

    error_message = ""
    can_overlap = False

    def __init__(self, *machines: Machine, location: str = "memory") -> None:
        self.location = location
        self.vms = {vm.name: vm for vm in machines}
        self.operations: list[tuple[str, str]] = []
        self.obeys = True
        self.fault = ""
        self.scans = 0
        self.left: set[str] = set()
        self.elsewhere: set[str] = set()
        self.ending = Ending.HERE
        self.saved: frozenset[str] = frozenset()
        self.migrating: frozenset[str] = frozenset()
        self.domain_xml: list[tuple[str, str]] = []

    async def inventory(self, focus: object = None) -> Inventory:
        self.scans += 1
        if self.fault:
            raise HypervisorError(self.fault)
        return Inventory(tuple(self.vms.values()), (), self.saved, self.migrating)

    async def stop(self, machine: Machine) -> Stopped:
        self._order("stop", machine, is_on=False)
        return Stopped()

    async def start(self, machine: Machine, stopped: Stopped | None = None) -> None:
        self._order("start", machine, is_on=True)

    async def find_ending(self, machine: Machine) -> Ending:
        return Ending.MIGRATED if machine.name in self.left else self.ending

    def mark_running_elsewhere(self, uuid: str) -> None:
        self.elsewhere.add(uuid)

    def recall(self, machine: Machine) -> None:
        pass

    async def reset(self, machine: Machine) -> bool:
        return False

    async def descriptions(self) -> list[tuple[str, str]]:
        return self.domain_xml

    def watch(self, changed: Callable[[], None]) -> None:
        self.changed = changed

    async def close(self) -> None:
        self.operations.append(("close", ""))

    def _order(self, operation: str, machine: Machine, *, is_on: bool) -> None:
        self.operations.append((operation, machine.name))
        if self.obeys:
            self.vms[machine.name] = machine._replace(is_on=is_on)


class Harness:
    """The listeners of a configuration, connected to a scripted agent by a socket pair."""

    def __init__(
        self,
        configuration: str,
        *machines: Machine,
        keys: Sequence[Key] = (Key("", KEY),),
        random: Callable[[int], bytes] = os.urandom,
        clock: Callable[[], int] = loop_time_ns,
        hypervisor: Any = None,
    ) -> None:
        loaded = load(configuration, "fence_virt.conf")
        self.settings = settings = loaded.settings
        self.machines = hypervisor or FakeHypervisor(*machines)
        self.lines: list[str] = []
        self.log = DaemonLog(LoggingSettings(to_stderr=False, to_syslog=False))
        self.log.listener = lambda _level, _subsystem, text: self.lines.append(text)
        self.backend = StandaloneBackend([self.machines])
        self.backend.start_on_reboot = settings.start_on_reboot
        self.backend.shares_requests = settings.unknown == "silent"
        statistics = self.statistics = Statistics()
        access = Access(settings.groups)
        self.context = ListenerContext(
            Admission(RateLimiter(settings.source_rate), ReplayCache()),
            Sessions(settings.requests_max, settings.source_requests_max),
            Challenges(random),
            Responder(self.backend, access, settings.unknown, self.log, statistics, clock),
            statistics,
            lambda entry: self.lines.append(entry.text),
            clock,
        )
        self.keys = KeyRing(keys)
        self.called: list[tuple[str, int]] = []
        self.unreachable: set[str] = set()
        self.agent: socket.socket | None = None
        self.connected = asyncio.Event()

    @property
    def multicast(self) -> MulticastListener:
        """A multicast listener for the first section, whose callbacks all reach `agent`."""
        (settings, *_) = self.settings.listeners
        assert isinstance(settings, MulticastSettings)
        return MulticastListener(settings, self.keys, self.context, connect=self._connect)

    @property
    def stream(self) -> StreamListener:
        """A stream listener for the first section."""
        (settings, *_) = self.settings.listeners
        assert not isinstance(settings, MulticastSettings | SerialSettings)
        return StreamListener(settings, self.keys, self.context)  # type: ignore[arg-type]  # as asserted

    async def _connect(self, address: str, port: int) -> socket.socket:
        self.called.append((address, port))
        if address in self.unreachable:
            raise OSError(errno.EHOSTUNREACH, "No route to host")
        return self.connection()

    def connection(self) -> socket.socket:
        """Create a connection, store the agent's end in `agent` and return the daemon's end."""
        if self.agent is not None:
            self.agent.close()
        self.agent, ours = socket.socketpair()
        self.agent.setblocking(False)
        ours.setblocking(False)
        self.connected.set()
        return ours

    async def read(self, size: int) -> bytes:
        """Read `size` bytes as the agent, or fewer if the connection closes."""
        assert self.agent is not None
        data = b""
        while len(data) < size:
            try:
                chunk = await asyncio.get_running_loop().sock_recv(self.agent, size - len(data))
            except ConnectionResetError:  # closed with unread data
                chunk = b""
            if not chunk:
                break
            data += chunk
        return data

    async def send(self, data: bytes) -> None:
        """Send data as the agent."""
        assert self.agent is not None
        await asyncio.get_running_loop().sock_sendall(self.agent, data)

    async def authenticate(self, key: bytes = KEY, auth_type: int = 2) -> bool:
        """Run the agent's handshake and return True if the daemon has the same key."""
        challenge = os.urandom(BLOCK_BYTES)
        await self.send(challenge)
        is_right = await self.read(BLOCK_BYTES) == answer_challenge(auth_type, key, challenge)
        theirs = await self.read(BLOCK_BYTES)
        if len(theirs) == BLOCK_BYTES:
            await self.send(answer_challenge(auth_type, key, theirs))
        return is_right

    async def close(self) -> None:
        await self.context.sessions.close()
        await self.backend.close()
        if self.agent is not None:
            self.agent.close()
        self.log.close()
