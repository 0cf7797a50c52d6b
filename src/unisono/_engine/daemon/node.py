"""Node: one daemon without its command line: ring, services, clients and transport, wired.

Corosync:    corosync exec/main.c.
Invariants:  the stored ring sequence is raised and on disk before the ring hears of this life;
             whoever may connect is decided by services.access.
Must not:    carries effects out (turn), reads arguments or files (main).
"""

import asyncio
import errno
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

from unisono._base.config.changes import RESTART_TOGETHER, must_agree
from unisono._base.config.reload_interface import ReloadAsked, SettingsChanged
from unisono._base.config.settings import Settings
from unisono._base.errors import ConfigError
from unisono._base.ids import Nanos
from unisono._base.ipc_interface import (
    ANSWERING,
    Credentials,
    DumpAsked,
    DumpReport,
    KeysChanged,
    ReopenLogs,
    Service,
    ShutDown,
    StoreExpectedVotes,
)
from unisono._base.limits import MIB
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Leave, Left, Log, StoreRingSeq
from unisono._base.version import VERSION
from unisono._engine.daemon.absent_nodes import AbsentNodes
from unisono._engine.daemon.blackbox_control import BlackboxControl
from unisono._engine.daemon.client_statistics import ClientStatistics, PauseStatistics
from unisono._engine.daemon.expected_votes_file import ExpectedVotesFile
from unisono._engine.daemon.host_monitor import RESOURCES
from unisono._engine.daemon.host_watch import HostWatch
from unisono._engine.daemon.ipc_servers import IpcServers
from unisono._engine.daemon.ring_id_file import RingIdFile, RingSeqWriter
from unisono._engine.driver.builder import build_node
from unisono._engine.driver.config_reloader import Load, nothing_to_read
from unisono._engine.limits import LEAVE_SECONDS_MAX
from unisono._engine.services import Role, is_allowed
from unisono._engine.services.cmap import RingStatistics
from unisono._engine.totem import Reconfigure, Start
from unisono._runtime.daemon import EXIT_FATAL_ERROR
from unisono._runtime.instance import Instance
from unisono._runtime.logs.counters import Counters
from unisono._runtime.logs.daemon_log import DaemonLog, failure_text

if TYPE_CHECKING:
    from unisono._base.status import ClientBacklog, DaemonStatus

UNREAD_TOLD: Final = MIB
"""Unread bytes from which on the status names a client."""
UNREAD_TOLD_MAX: Final = 16
"""How many it names."""
EXIT_RING_ID_FILE = 21
"""Exit status when the ring sequence cannot be stored at the start, as Corosync's."""


def _with_listener(
    listener: Callable[[Log], None], take: Callable[[Log], None]
) -> Callable[[Log], None]:
    def on_log(entry: Log) -> None:
        listener(entry)
        take(entry)

    return on_log


class Node:
    """One node of the ring, in the running loop. `start` it, await `stopped`, `close` it."""

    __slots__ = (
        "_absence",
        "_core",
        "_driver",
        "_engine",
        "_host",
        "_ipc",
        "_leaving",
        "_log",
        "_loop",
        "_network",
        "_pauses",
        "_reading",
        "_ring_seq",
        "_settings",
        "_status",
        "_totem",
        "counters",
        "formed",
        "on_log",
        "recording",
        "stopped",
        "submit",
        "submitted",
    )  # fmt: skip

    def __init__(
        self,
        settings: Settings,
        instance: Instance,
        log: DaemonLog,
        *,
        config_file: Path = Path(),
        load: Load = nothing_to_read,
        clock: Callable[[], int] = time.monotonic_ns,
        listener: Callable[[Log], None] | None = None,
    ) -> None:
        """Load and raise the stored ring sequence; RingStoreError when it cannot be kept.

        `config_file` is where `settings` came from: it may hold a key; `load` reads it again.
        `listener` is told of every log event before it is made.
        """
        self._settings = settings
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._leaving = False
        self._status = 0
        self.counters = Counters()
        self._pauses = PauseStatistics()
        self._ipc = IpcServers(instance, self, ipc_type=settings.ipc_type, log_events=self._on_log)
        self.recording = BlackboxControl(
            settings.logging,
            settings.node_id,
            Path(instance.state_dir(settings)),
            on_log=self._on_log,
            report=self._on_dumped,
            loop=self._loop,
        )
        """Records from its `open` on."""
        take = self.recording.shortcut(self.counters.counts, log.told, self._tell)
        self.on_log = take if listener is None else _with_listener(listener, take)
        """Count, record and log what is noteworthy."""
        log.listener = self.recording.listener
        log.later = self._loop.call_later
        self.stopped: asyncio.Future[int] = self._loop.create_future()
        """The exit status, once the node has ended."""
        self.formed: asyncio.Future[str] = self._loop.create_future()
        """The members in words, once the first configuration is agreed upon."""
        store = RingIdFile(instance.state_dir(settings), settings.node_id)
        self._ring_seq = RingSeqWriter(store, self._on_log, self._loop)
        ring_seq = self._next_ring_seq(store)
        tracks = settings.quorum.expected_votes_tracking
        votes_file = ExpectedVotesFile(instance.state_dir(settings), self._on_log)
        components = build_node(
            lambda: self._settings,
            self._ipc,
            ring_seq=ring_seq,
            get_status=self.facts,
            on_log=self.on_log,
            on_failure=self._on_failure,
            clock=clock,
            highest_expected_votes=votes_file.load() if tracks else 0,
            config_file=config_file,
            load=load,
        )
        self._totem = components.totem
        self._engine = components.services
        self._core = components.core
        self._driver = components.driver
        self._network = components.network
        self._reading = components.reloader
        statistics = self._engine.cmap.statistics.sources
        statistics["totem"] = RingStatistics(lambda: self._totem.statistics(Nanos(clock())))
        statistics["ipc"] = ClientStatistics(self._ipc.clients)
        statistics["schedmiss"] = self._pauses
        self._host = HostWatch(
            settings.watchdog,
            on_log=self.on_log,
            on_measured=lambda: self._driver.submit(KeysChanged(RESOURCES)),
            clock=clock,
            loop=self._loop,
        )
        self._engine.cmap.provide(RESOURCES, self._host.monitor.cmap_keys)
        # As the handler of local clients; methods of their own would cost each message a call.
        self.submit = self._driver.requested
        self.submitted = self._driver.requests_end
        self._driver.register_handler(self._on_end, Left, ShutDown)
        self._driver.register_handler(lambda each: self._ring_seq.store(each.seq), StoreRingSeq)
        self._driver.register_handler(votes_file.store, StoreExpectedVotes)
        self._driver.register_handler(self.recording.asked, DumpAsked)
        self._absence = AbsentNodes(
            lambda: self._settings, lambda: self._totem.members, on_log=self.on_log, loop=self._loop
        )
        self._driver.register_handler(self._on_settings, SettingsChanged)
        self._driver.register_handler(self._on_reopen, ReopenLogs)

    # -- life --------------------------------------------------------------------------------------

    def start(self) -> None:
        """Open network and IPC servers, and begin; ConfigError if something is in the way."""
        self._ipc.pause()  # until the core says otherwise
        try:
            self._network.open(self._settings)
            if self._network.statistics is not None:
                self._engine.cmap.statistics.sources["knet"] = self._network.statistics
            self._ipc.start()
        except ConfigError:
            self.close()
            raise
        self._absence.start()
        self._host.start()
        self.formed.add_done_callback(self._on_formed)
        self._driver.submit(Start())

    def stop(self, reason: str, *, status: int = 0, clean: bool = True) -> None:
        """Leave the ring (when `clean`), then resolve `stopped` with `status`."""
        if self.stopped.done() or (clean and self._leaving):
            return
        self.on_log(Log(LogEvent.STOPPING, status, text=reason))
        self._status = status
        if not clean or self._network.transport is None:
            self._finish()
            return
        self._leaving = True
        self._loop.call_later(LEAVE_SECONDS_MAX, self._say_farewell)
        self._driver.submit(Leave())

    def close(self) -> None:
        """Close everything at once, without a goodbye. Twice is harmless."""
        self._driver.stop()
        self._host.close(clean=self._status != EXIT_FATAL_ERROR)
        self._reading.close()
        self._absence.close()
        self._ipc.close()
        self._network.close()
        self._ring_seq.close()
        self.recording.close(clean=self._status != EXIT_FATAL_ERROR)
        self._finish()

    def _say_farewell(self) -> None:
        """The ring's goodbye is said, or has taken too long: the transport's own, then the end."""
        if not self.stopped.done():
            self._network.farewell()
        self._finish()

    def _finish(self) -> None:
        if not self.stopped.done():
            self.stopped.set_result(self._status)

    def _on_formed(self, formed: "asyncio.Future[str]") -> None:
        if not (formed.cancelled() or self.stopped.done()):
            self._host.joined()

    def _next_ring_seq(self, store: RingIdFile) -> int:
        """The stored sequence plus one, stored: no two lives of this node share a ring id."""
        if store.is_damaged:
            text = f"{store.path} is damaged; beginning with ring sequence 0"
            self.on_log(Log(LogEvent.RING_SEQ_UNREADABLE, text=text))
        seq = store.load() + 1
        store.store(seq)
        return seq

    def _on_end(self, effect: Left | ShutDown) -> None:
        match effect:
            case Left():
                self._say_farewell()
            case ShutDown():
                # A later turn: the answer that announces it may still be on its way to a client.
                self._loop.call_soon(
                    lambda: self.stop(effect.reason, status=effect.status, clean=effect.clean)
                )

    def _on_failure(self, error: BaseException) -> None:
        """Something that no machine could foresee: stop at once; the others carry on."""
        self._log.failure("MAIN", error)
        self.stop(f"Stopping: {failure_text(error)}", status=EXIT_FATAL_ERROR, clean=False)

    # -- changes while it runs ---------------------------------------------------------------------

    def hang_up(self) -> None:
        """SIGHUP: open the log files again, and read the configuration again on the whole ring."""
        self._reopen_logs()
        self._driver.submit(ReloadAsked())

    def _reopen_logs(self) -> None:
        self._log.reopen()
        self.on_log(Log(LogEvent.LOGS_REOPENED))

    def _on_reopen(self, _effect: ReopenLogs) -> None:
        self._reopen_logs()

    def _on_dumped(self, report: DumpReport) -> None:
        self._driver.submit(report)  # which is made after the recorder

    def _on_settings(self, effect: SettingsChanged) -> None:
        """Other settings hold from here on; the services have them already."""
        changes = effect.changes
        settings = self._settings = changes.settings
        for change in changes.applied:
            self.on_log(Log(LogEvent.SETTING_CHANGED, text=change.words))
        for change in changes.refused:
            advice = f"; {RESTART_TOGETHER}" if must_agree(change.directive) else ""
            self.on_log(Log(LogEvent.SETTING_KEPT, text=change.words + advice))
        if changes.applied:
            self._log.configure(settings.logging)
            nodes = [node.node_id for node in settings.nodes]
            self._driver.submit(Reconfigure(settings.ring, nodes))
            self._network.reconfigure(settings)

    # -- the handler of local clients --------------------------------------------------------------

    def admit(self, service: Service, credentials: Credentials) -> int:
        """0, or the errno to refuse with: the ring is changing, or this user may not."""
        if not is_allowed(credentials, service, Role.READ, self._engine.access, os.geteuid()):
            return errno.EACCES
        answers = service in ANSWERING and self._core.has_agreed
        return 0 if answers or self._engine.accepting else errno.EAGAIN

    # -- facts -------------------------------------------------------------------------------------

    def _on_log(self, entry: Log) -> None:
        self.on_log(entry)  # which is not yet there when the first parts are made

    def _tell(self, entry: Log) -> None:
        if entry.event is LogEvent.MEMBERS_AGREED and not self.formed.done():
            self.formed.set_result(entry.text)
        if entry.event is LogEvent.PAUSE_DETECTED:
            self._pauses.note(entry.a)
        self.recording.record(entry)
        if entry.event is not LogEvent.SOURCE_DIFFERS or self._absence.is_new(entry.a, entry.b):
            self._log.on_log(entry)

    def facts(self) -> "DaemonStatus":
        """What the daemon knows, for the status: plain values only."""
        totem = self._totem
        return {
            "version": VERSION,
            "pid": os.getpid(),
            "node_id": self._settings.node_id,
            "cluster_name": self._settings.cluster_name,
            "quorum_device": self._settings.quorum.device_model,
            "nodelist": {
                str(node.node_id): list(filter(None, node.addresses))
                for node in self._settings.nodes
            },
            "ports": self._ports(),
            "uptime_seconds": round(self.counters.uptime_seconds, 3),
            "state": totem.state.value,
            "ring": str(totem.ring),
            "members": list(totem.members),
            "all_unisono": totem.all_unisono,
            "queue_level": round(totem.queue_level, 4),
            "multicasts_refused": self._core.refused,
            "clients_paused": self._ipc.paused,
            "ring_slowed": self._core.readers.level > 0,
            "unread": self._unread(),
            "clients": self._ipc.counts(),
            "client_descriptors": self._ipc.descriptors(),
            "ring_counters": dict(totem.counters),
            "transport": {
                "kind": self._settings.transport.kind,
                "reason": self._settings.transport.reason,
                **self._network.status(),
            },
            "recorder": self.recording.status(),
            "ring_seq_trouble": self._ring_seq.trouble,
            "log_lines_lost": self._log.lost_lines(),
            "log_events": self.counters.snapshot(),
        }

    def _ports(self) -> list[int]:
        """UDP ports on which the nodes talk to each other."""
        transport = self._settings.transport
        if transport.linked is None:
            return [transport.port]
        return sorted({link.port for link in transport.linked.links})

    def _unread(self) -> "list[ClientBacklog]":
        """The clients that leave much unread, the worst first."""
        behind = [
            each
            for each in self._ipc.clients.connections.values()
            if each.output_bytes > UNREAD_TOLD
        ]
        asleep = self._core.readers.asleep
        return [
            {
                "client": each.client,
                "who": self._engine.describe(each.client),
                "bytes": each.output_bytes,
                "reads": each.client not in asleep,
            }
            for each in sorted(behind, key=lambda each: -each.output_bytes)[:UNREAD_TOLD_MAX]
        ]

    def work(self) -> int:
        """Reads made so far: the collector's measure of how busy the node is."""
        return self._network.reads
