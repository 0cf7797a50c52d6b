"""The service: listeners, backend and settings of one daemon, and how they are replaced by others.

Invariants:  another configuration holds as a whole or not at all, and nobody is refused meanwhile;
             hypervisors and sockets that it has as well stay open.
"""

import asyncio
import errno
import os
import time
from collections.abc import Callable, Collection, Coroutine
from pathlib import Path
from typing import Any, Final

from unisono._base.errors import AddressUnavailable, ConfigError
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._base.version import VERSION
from unisono._client.discovery import confirmation_endpoint
from unisono._fencing.core.access import Access
from unisono._fencing.core.admission import Admission
from unisono._fencing.core.proof import Challenges, KeyRing
from unisono._fencing.core.rates import SourceRates
from unisono._fencing.core.replays import ServedRequests
from unisono._fencing.core.settings import (
    FencingSettings,
    ListenerSettings,
    MulticastSettings,
    SerialSettings,
    TcpSettings,
    VsockSettings,
)
from unisono._fencing.daemon.cluster_mode import ClusterMode
from unisono._fencing.daemon.config_file import Configuration
from unisono._fencing.daemon.hypervisors.hypervisor import Hypervisor
from unisono._fencing.daemon.hypervisors.libvirt_hypervisor import LibvirtHypervisor
from unisono._fencing.daemon.hypervisors.pretended import PretendedHypervisor
from unisono._fencing.daemon.hypervisors.qmp_hypervisor import QmpHypervisor
from unisono._fencing.daemon.listener import Listener, Shared
from unisono._fencing.daemon.local_backend import LocalBackend
from unisono._fencing.daemon.multicast_listener import MulticastListener
from unisono._fencing.daemon.replay_file import FILE_NAME, ReplayFile, read_marks
from unisono._fencing.daemon.responder import SUBSYSTEM, Responder
from unisono._fencing.daemon.serial_listener import SerialListener
from unisono._fencing.daemon.sessions import Sessions
from unisono._fencing.daemon.statistics import Statistics
from unisono._fencing.daemon.stream_listener import StreamListener
from unisono._fencing.limits import FENCING_ANSWER_SECONDS_MAX
from unisono._runtime.blocking_calls import BlockingCalls
from unisono._runtime.file_reload import reload_file
from unisono._runtime.logs.daemon_log import DaemonLog
from unisono._runtime.logs.log_messages import Level

Read = Callable[[], Configuration]
LOOK_SECONDS: Final = 0.02
_ADDRESS_HINTS: Final = {
    errno.EADDRINUSE: "; is fence_virtd running?",
    errno.EADDRNOTAVAIL: "; no interface of this host has the address now: see `ip address`",
}


class FencingService:
    """One running host daemon. `read` reads the configuration again, in a thread."""

    def __init__(
        self,
        configuration: Configuration,
        state_dir: Path,
        log: DaemonLog,
        read: Read,
        instance: Path | None = None,
    ) -> None:
        """OSError when the memory of served requests cannot be read."""
        self._loop = asyncio.get_running_loop()
        self._configuration = configuration
        self._log = log
        self._read = read
        self._begun = time.monotonic()
        self._reloads = BlockingCalls("reload", 1)
        self._tasks: set[asyncio.Task[None]] = set()
        """What goes on in the background: the first look at hypervisors, reloads."""
        self._hypervisors: dict[tuple[str, str], Hypervisor] = {}
        self._listeners: dict[tuple[object, ...], Listener] = {}
        """By their place."""
        self._backend = LocalBackend(())
        self._cluster = self._make_cluster(configuration.settings, instance)
        self._backend.is_alone = self._cluster is None
        self._replays = ReplayFile(state_dir / FILE_NAME, self._warn)
        served = ServedRequests(read_marks(state_dir / FILE_NAME), self._replays.add)
        settings = configuration.settings
        self._statistics = Statistics()
        self._shared = Shared(
            Admission(SourceRates(settings.source_rate), served),
            Sessions(settings.requests_max, settings.source_requests_max, self._on_failure),
            Challenges(os.urandom),
            self._make_responder(settings),
            self._statistics,
            log.on_log,
            time.monotonic_ns,
        )
        self.stopped: asyncio.Future[int] = self._loop.create_future()
        self.ready: asyncio.Future[str] = self._loop.create_future()

    def start(self) -> None:
        """Open everything. AddressUnavailable, ConfigError."""
        self._apply(self._configuration)
        if self._cluster is not None:
            self._cluster.start()
        self._spawn(self._await_hypervisors())

    def stop(self, reason: str, *, status: int = 0, clean: bool = True) -> None:
        """Take no more requests; `close` does the rest.

        Not `clean` is an error that nobody foresaw. It is in the log already and has ended what it
        came from: the other requests have nothing to do with it.
        """
        if clean and not self.stopped.done():
            self._log.write(Level.NOTICE, "MAIN", "Stopping")
            self.stopped.set_result(status)

    async def close(self) -> None:
        """End what is served; what is being switched comes to its end first."""
        for listener in self._listeners.values():
            listener.close()
            await listener.closed()
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        if self._cluster is not None:
            await self._cluster.close()
        await self._backend.close()
        await self._shared.sessions.close()
        await self._replays.close()
        self._reloads.close()

    def hang_up(self) -> None:
        """SIGHUP: open the log files again, and read the configuration again."""
        self._log.reopen()
        self._spawn(reload_file(self._log, self._reloads, self._read, self._replace))

    def status(self) -> dict[str, Any]:
        """What the daemon tells of itself."""
        uptime, statistics = time.monotonic() - self._begun, self._statistics
        fencing = {
            "sessions": len(self._shared.sessions),
            "listeners": len(self._listeners),
            "hypervisors": {place: not e.problem for (_, place), e in self._hypervisors.items()},
            "requests": {name: dict(each) for name, each in statistics.requests.items()},
            "seconds": dict(statistics.seconds),
            "dropped": dict(statistics.dropped),
        }
        if self._cluster is not None:
            fencing["cluster"] = self._cluster.status()
        return {"daemon": {"version": VERSION, "uptime_seconds": uptime}, "fencing": fencing}

    def work(self) -> int:
        """Requests so far, answered or dropped."""
        return self._statistics.count()

    # -- configuration -----------------------------------------------------------------------------

    def _replace(self, configuration: Configuration) -> None:
        """Go on with another configuration. ConfigError, AddressUnavailable."""
        logging = self._configuration.settings.logging
        self._apply(configuration)
        if configuration.settings.logging != logging:
            self._log.configure(configuration.settings.logging)

    def _apply(self, configuration: Configuration) -> None:
        """Open all that is new, and only then change what is there and close what is not needed."""
        settings = configuration.settings
        if settings.cluster != self._configuration.settings.cluster:
            raise ConfigError("section cluster has changed: restart unisono-fenced, host by host")
        before, self._listeners = self._listeners, self._open_new(configuration)
        for each in settings.listeners:
            if each.place in before:
                self._listeners[each.place] = listener = before.pop(each.place)
                listener.change(each, _ring(each, configuration))
        for listener in before.values():
            listener.close()
        self._change_hypervisors(settings)
        shared, sessions = self._shared, self._shared.sessions
        if settings.source_rate != self._configuration.settings.source_rate:
            shared.admission.rates = SourceRates(settings.source_rate)
        sessions.total_max, sessions.source_max = (
            settings.requests_max,
            settings.source_requests_max,
        )
        shared.responder = self._make_responder(settings)
        self._configuration = configuration
        for warning in configuration.warnings:
            self._warn(warning)

    def _open_new(self, configuration: Configuration) -> dict[tuple[object, ...], Listener]:
        """Listeners at places that are new; if one cannot be had, all is as before."""
        wanted = {each.place: each for each in configuration.settings.listeners}
        opened: dict[tuple[object, ...], Listener] = {}
        paused: list[Listener] = []
        for place, settings in wanted.items():
            if place in self._listeners:
                continue
            for other in self._find_in_the_way(settings, wanted):
                other.close()
                paused.append(other)
            try:
                opened[place] = self._open_listener(settings, configuration)
            except OSError as error:
                for listener in opened.values():
                    listener.close()
                for listener in paused:
                    listener.open()
                raise AddressUnavailable(_address_text(settings, error)) from error
        return opened

    def _find_in_the_way(
        self, settings: ListenerSettings, wanted: Collection[tuple[object, ...]]
    ) -> list[Listener]:
        """Those that have the same TCP port at another address, and are not needed any more."""
        return [
            each
            for place, each in self._listeners.items()
            if isinstance(settings, TcpSettings)
            and isinstance(each.settings, TcpSettings)
            and place not in wanted
            and each.settings.port == settings.port
        ]

    def _open_listener(self, settings: ListenerSettings, configuration: Configuration) -> Listener:
        listener: Listener
        keys = _ring(settings, configuration)
        match settings:
            case MulticastSettings():
                listener = MulticastListener(settings, keys, self._shared)
            case TcpSettings() | VsockSettings():
                listener = StreamListener(settings, keys, self._shared)
            case SerialSettings():
                hypervisor = LibvirtHypervisor(settings.uri, self._tell)
                listener = SerialListener(settings, hypervisor, self._shared)
            case _:
                raise AssertionError(f"no listener for {settings}")
        listener.open()
        return listener

    def _change_hypervisors(self, settings: FencingSettings) -> None:
        wanted = [(each.kind, place) for each in settings.backends for place in each.places]
        before = self._hypervisors
        self._hypervisors = {key: before.get(key) or self._connect(*key) for key in wanted}
        # In a cluster, all hosts have to know first that it is off.
        self._backend.start_on_reboot = settings.start_on_reboot and self._cluster is None
        self._spawn(self._backend.replace(list(self._hypervisors.values())))

    def _connect(self, kind: str, place: str) -> Hypervisor:
        if kind == "libvirt":
            return LibvirtHypervisor(place, self._tell)
        return QmpHypervisor(place) if kind == "qmp" else PretendedHypervisor(place)

    def _make_responder(self, settings: FencingSettings) -> Responder:
        access, shared = Access(settings.groups), (self._log, self._statistics, time.monotonic_ns)
        if self._cluster is None:
            return Responder(self._backend, access, settings.unknown, *shared)
        self._cluster.backend.unknown_is_off = settings.unknown == "off"
        self._cluster.backend.start_on_reboot = settings.start_on_reboot
        return Responder(self._cluster.backend, access, settings.unknown, *shared)

    def _make_cluster(self, settings: FencingSettings, instance: Path | None) -> ClusterMode | None:
        if settings.cluster is None:
            return None
        endpoint = confirmation_endpoint(instance)
        return ClusterMode(self._backend, settings.cluster, endpoint, self._tell)

    async def _await_hypervisors(self) -> None:
        """Be ready when each of them has answered, or has had its time to."""
        end = self._loop.time() + FENCING_ANSWER_SECONDS_MAX
        while any(each.problem for each in self._hypervisors.values()) and self._loop.time() < end:
            await asyncio.sleep(LOOK_SECONDS)
        names = ", ".join(each.name for each in self._configuration.settings.listeners)
        machines = len((await self._backend.inventory()).machines)
        text = f"Serving {machines} machines over {names}"
        self._log.write(Level.NOTICE, "MAIN", text)
        self.ready.set_result(text)

    # -- telling -----------------------------------------------------------------------------------

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_end)

    def _on_end(self, task: "asyncio.Task[None]") -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._on_failure(error)

    def _on_failure(self, error: BaseException) -> None:
        """An error that nobody foresaw has ended one request, and nothing else."""
        self._log.failure(SUBSYSTEM, error)

    def _warn(self, text: str) -> None:
        self._log.write(Level.WARNING, "MAIN", text)

    def _tell(self, text: str) -> None:
        self._log.on_log(Log(LogEvent.HYPERVISOR_TOLD, text=text))


def _ring(settings: ListenerSettings, configuration: Configuration) -> KeyRing:
    return KeyRing(configuration.keys.get(settings.name, ()))


def _address_text(settings: ListenerSettings, error: OSError) -> str:
    hint = _ADDRESS_HINTS.get(error.errno or 0, "")
    where = " ".join(str(part) for part in settings.place[1:] if part)
    return f"listener {settings.name}: cannot listen at {where}: {error.strerror}{hint}"
