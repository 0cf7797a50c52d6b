"""A host daemon's listeners in this process, with machines that are numbers in memory."""

import asyncio
import errno
import os
import socket
import time
from collections.abc import Callable, Sequence
from typing import Any

from unisono._base.config.settings import LoggingSettings
from unisono._fencing.core.access import Access
from unisono._fencing.core.admission import Admission
from unisono._fencing.core.backend import Inventory, Machine
from unisono._fencing.core.configuration import load
from unisono._fencing.core.proof import Challenges, Key, KeyRing
from unisono._fencing.core.rates import SourceRates
from unisono._fencing.core.replays import ServedRequests
from unisono._fencing.core.settings import MulticastSettings, SerialSettings
from unisono._fencing.daemon.hypervisors.hypervisor import HypervisorError, Stopped
from unisono._fencing.daemon.listener import Shared
from unisono._fencing.daemon.local_backend import LocalBackend
from unisono._fencing.daemon.multicast_listener import MulticastListener
from unisono._fencing.daemon.responder import Responder
from unisono._fencing.daemon.sessions import Sessions
from unisono._fencing.daemon.statistics import Statistics
from unisono._fencing.daemon.stream_listener import StreamListener
from unisono._fencing.wire.protocol import BLOCK_BYTES, answer_challenge
from unisono._runtime.logs.daemon_log import DaemonLog

KEY = b"unisono-throwaway-test-key-0032!"
UUID = "6695eb01-f6a4-8304-79aa-97f2502e193f"
TEST = Machine("test", UUID, is_on=True)


class Machines:
    """A hypervisor that does as it is told, unless `obeys` is taken from it."""

    problem = ""

    def __init__(self, *machines: Machine, place: str = "memory") -> None:
        self.place = place
        self.there = {each.name: each for each in machines}
        self.orders: list[tuple[str, str]] = []
        self.obeys = True
        self.fault = ""
        self.readings = 0
        self.left: set[str] = set()
        self.descriptions_given: list[tuple[str, str]] = []

    async def inventory(self) -> Inventory:
        self.readings += 1
        if self.fault:
            raise HypervisorError(self.fault)
        return Inventory(tuple(self.there.values()))

    async def stop(self, machine: Machine) -> Stopped:
        self._order("stop", machine, is_on=False)
        return Stopped()

    async def start(self, machine: Machine, stopped: Stopped | None = None) -> None:
        self._order("start", machine, is_on=True)

    async def has_left(self, machine: Machine) -> bool:
        return machine.name in self.left

    async def reset(self, machine: Machine) -> bool:
        return False

    async def descriptions(self) -> list[tuple[str, str]]:
        return self.descriptions_given

    def watch(self, changed: Callable[[], None]) -> None:
        self.changed = changed

    async def close(self) -> None:
        self.orders.append(("close", ""))

    def _order(self, what: str, machine: Machine, *, is_on: bool) -> None:
        self.orders.append((what, machine.name))
        if self.obeys:
            self.there[machine.name] = machine._replace(is_on=is_on)


class Serving:
    """The listeners of a configuration, without sockets; `close` it."""

    def __init__(
        self,
        configuration: str,
        *machines: Machine,
        keys: Sequence[Key] = (Key("", KEY),),
        random: Callable[[int], bytes] = os.urandom,
        clock: Callable[[], int] = time.monotonic_ns,
        hypervisor: Any = None,
    ) -> None:
        loaded = load(configuration, "fence_virt.conf")
        self.settings = settings = loaded.settings
        self.machines = hypervisor or Machines(*machines)
        self.lines: list[str] = []
        self.failures: list[BaseException] = []
        self.log = DaemonLog(LoggingSettings(to_stderr=False, to_syslog=False))
        self.log.listener = lambda _level, _subsystem, text: self.lines.append(text)
        self.backend = LocalBackend([self.machines], start_on_reboot=settings.start_on_reboot)
        statistics = self.statistics = Statistics()
        access = Access(settings.groups)
        self.shared = Shared(
            Admission(SourceRates(settings.source_rate), ServedRequests()),
            Sessions(settings.requests_max, settings.source_requests_max, self.failures.append),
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
        """The first listener; it connects to `agent`, wherever it should."""
        (settings, *_) = self.settings.listeners
        assert isinstance(settings, MulticastSettings)
        return MulticastListener(settings, self.keys, self.shared, connect=self._connect)

    @property
    def stream(self) -> StreamListener:
        """The first listener, for connections."""
        (settings, *_) = self.settings.listeners
        assert not isinstance(settings, MulticastSettings | SerialSettings)
        return StreamListener(settings, self.keys, self.shared)  # type: ignore[arg-type]  # as asserted

    async def _connect(self, address: str, port: int) -> socket.socket:
        self.called.append((address, port))
        if address in self.unreachable:
            raise OSError(errno.EHOSTUNREACH, "No route to host")
        return self.connection()

    def connection(self) -> socket.socket:
        """The daemon's end of a new connection; the agent's is `agent`."""
        if self.agent is not None:
            self.agent.close()
        self.agent, ours = socket.socketpair()
        self.agent.setblocking(False)
        ours.setblocking(False)
        self.connected.set()
        return ours

    async def read(self, size: int) -> bytes:
        """What the agent gets, until there is as much or the connection ends."""
        assert self.agent is not None
        data = b""
        while len(data) < size:
            try:
                chunk = await asyncio.get_running_loop().sock_recv(self.agent, size - len(data))
            except ConnectionResetError:  # it ended with something unread
                chunk = b""
            if not chunk:
                break
            data += chunk
        return data

    async def send(self, data: bytes) -> None:
        """Let the agent send."""
        assert self.agent is not None
        await asyncio.get_running_loop().sock_sendall(self.agent, data)

    async def prove(self, key: bytes = KEY, auth_type: int = 2) -> bool:
        """Let the agent prove its key; whether the daemon has proved the same one."""
        challenge = os.urandom(BLOCK_BYTES)
        await self.send(challenge)
        is_right = await self.read(BLOCK_BYTES) == answer_challenge(auth_type, key, challenge)
        theirs = await self.read(BLOCK_BYTES)
        if len(theirs) == BLOCK_BYTES:
            await self.send(answer_challenge(auth_type, key, theirs))
        return is_right

    async def close(self) -> None:
        await self.shared.sessions.close()
        await self.backend.close()
        if self.agent is not None:
            self.agent.close()
        self.log.close()
        assert not self.failures
