"""Member: ring, services, clients and transport in the loop of a program, wired.

Corosync:    corosync exec/main.c.
Invariants:  nothing that fails here ends the program: its connections end, with the reason.
Must not:    decides who the peers are (node), carries effects out (member.driver).
"""

import asyncio
import os
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from unisono._base.config.reload_interface import SettingsChanged
from unisono._base.config.settings import Settings
from unisono._base.errors import ConfigError, ConnectionLost
from unisono._base.ids import SECOND, NodeId
from unisono._base.ipc_interface import (
    Credentials,
    DumpAsked,
    ReopenLogs,
    Service,
    ShutDown,
    StoreExpectedVotes,
)
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Leave, Left, Log, NodeDown, StoreRingSeq
from unisono._base.version import VERSION
from unisono._engine.driver.builder import build_node
from unisono._engine.embedded.loop_watch import unwatch_loop, watch_loop
from unisono._engine.embedded.program_log import ProgramLog
from unisono._engine.ipc.clients import Clients
from unisono._engine.ipc.in_process import ClientEnd, InProcessServer
from unisono._engine.limits import LEAVE_SECONDS_MAX
from unisono._engine.net.sockets.linked import LinkedTransport
from unisono._engine.totem import Start
from unisono._linux import forks
from unisono._runtime.logs.daemon_log import failure_text

if TYPE_CHECKING:
    from unisono._base.status import DaemonStatus

_MILLISECOND_NS: Final = 1_000_000


def first_ring_seq() -> int:
    """The ring sequence to begin with: later lives begin with higher ones, without a file.

    A ring takes longer to form than the milliseconds that it raises the sequence by.
    """
    return time.time_ns() // _MILLISECOND_NS


class Member:
    """One member in the running loop. `start` it, await `formed`, `connect`; `stop` it."""

    def __init__(
        self,
        settings: Settings,
        *,
        log: ProgramLog,
        clock: Callable[[], int] = time.monotonic_ns,
    ) -> None:
        self._settings = settings
        self._log = log
        log.peers = {node.node_id: node.name for node in settings.nodes}
        self._loop = loop = asyncio.get_running_loop()
        self._made_at = time.monotonic()
        self.clients = Clients()
        self._server = InProcessServer(self, self.clients, log_events=self._take_log)
        self.formed: asyncio.Future[None] = loop.create_future()
        """Done when the first configuration is agreed upon."""
        self.stopped: asyncio.Future[str] = loop.create_future()
        """Why the member has ended, once it has."""
        self._is_watched = False
        """Whether somebody looks if the loop stands still."""
        self._goodbye: asyncio.TimerHandle | None = None
        components = build_node(
            lambda: self._settings,
            self,
            ring_seq=first_ring_seq(),
            get_status=self._facts,
            on_log=self._take_log,
            on_failure=self._on_failure,
            clock=clock,
            are_clients_apart=False,
        )
        self._totem = components.totem
        self._engine = components.services
        self._driver = components.driver
        self._network = components.network
        self._reading = components.reloader
        # As the handler of clients; methods of their own would cost each message a call.
        self.submit = self._driver.requested
        self.submitted = self._driver.requests_end
        self._driver.register_handler(self._on_end, Left, ShutDown)
        self._driver.register_handler(
            self._keep_nothing,
            StoreRingSeq,
            StoreExpectedVotes,
            DumpAsked,
            ReopenLogs,
            SettingsChanged,
        )

    # -- life --------------------------------------------------------------------------------------

    def start(self) -> None:
        """Open the sockets and begin; ConfigError if something is in the way."""
        self.pause()  # until the core says otherwise
        try:
            self._network.open(self._settings)
        except ConfigError:
            self.close("it could not start")
            raise
        forks.watch(self)
        watch_loop(self.hang_seconds_max)
        self._is_watched = True
        self._driver.submit(Start())

    async def stop(self) -> None:
        """Leave the ring, so that the others see no failure, and close everything."""
        if not self.stopped.done() and self._goodbye is None:
            self._goodbye = self._loop.call_later(LEAVE_SECONDS_MAX, self._say_farewell)
            self._driver.submit(Leave())
        try:
            await asyncio.shield(self.stopped)
        except asyncio.CancelledError:  # the loop ends, and with it the chance for a goodbye
            self.close("it was stopped")
            raise

    def close(self, reason: str) -> None:
        """Close everything at once, without a goodbye. Twice is harmless."""
        if self._goodbye is not None:
            self._goodbye.cancel()
        if self._is_watched:
            self._is_watched = False
            unwatch_loop()
        self._driver.stop()
        self._reading.close()
        self._server.close()
        self._network.close()
        if not self.stopped.done():
            self.stopped.set_result(reason)

    def disown(self) -> None:
        """This process was forked from the member's: there it goes on, here it has ended."""
        self._driver.stop()
        self._network.disown()
        if not self.stopped.done():
            self.stopped.set_result("this process was forked from the member's")

    def connect(self) -> ClientEnd:
        """A new connection to this member; ConnectionLost once it has ended."""
        if self.stopped.done():
            raise ConnectionLost(f"The embedded member has ended: {self.stopped.result()}")
        return self._server.connect()

    def reconfigure(self, settings: Settings) -> None:
        """Peers have other addresses from now on."""
        self._settings = settings
        self._log.peers = {node.node_id: node.name for node in settings.nodes}
        self._network.reconfigure(settings)

    @property
    def hang_seconds_max(self) -> float:
        """See running_member.RunningMember."""
        ring = self._settings.ring
        return (ring.token_timeout_ns + ring.consensus_ns) / SECOND

    @property
    def ring_size(self) -> int:
        """How many members the ring has."""
        return len(self._totem.members)

    @property
    def awaited(self) -> list[NodeId]:
        """For whom the ring waits while it forms."""
        return self._totem.awaited

    def give_up(self, node: NodeId) -> None:
        """Form the ring without this one."""
        self._driver.submit(NodeDown(node))

    @property
    def transport(self) -> LinkedTransport:
        """The way to the others, once it is started."""
        transport = self._network.transport
        assert isinstance(transport, LinkedTransport)
        return transport

    def _facts(self) -> "DaemonStatus":
        """For the status, by the names that they have in a daemon's."""
        return {
            "version": VERSION,
            "pid": os.getpid(),
            "node_id": self._settings.node_id,
            "nodelist": {str(node.node_id): [node.name] for node in self._settings.nodes},
            "uptime_seconds": round(time.monotonic() - self._made_at, 3),
            "state": self._totem.state.value,
            "ring_counters": dict(self._totem.counters),
            "transport": {"kind": self._settings.transport.kind, **self._network.status()},
        }

    # -- clients, for the driver -------------------------------------------------------------------

    def pause(self) -> None:
        """Serve no requests until `resume`."""
        self._server.pause()

    def answer(self) -> None:
        """No client of this process speaks to the services that could answer."""

    def resume(self) -> None:
        """Serve requests again."""
        self._server.resume()

    def admit(self, service: Service, credentials: Credentials) -> int:
        """The program itself may always connect."""
        del service, credentials
        return 0

    # -- effects -----------------------------------------------------------------------------------

    def _on_end(self, effect: Left | ShutDown) -> None:
        if isinstance(effect, Left):
            self._say_farewell()
        else:
            self._loop.call_soon(self.close, effect.reason)

    def _say_farewell(self) -> None:
        """The ring's goodbye is said, or has taken too long: the transport's own, then the end."""
        self._network.farewell()
        self._loop.call_soon(self.close, "it was stopped")  # effects may follow this one

    def _keep_nothing(self, _effect: object) -> None:
        """There is no file to keep it in, nor anybody who could have asked."""

    def _take_log(self, entry: Log) -> None:
        if entry.event is LogEvent.MEMBERS_AGREED and not self.formed.done():
            self.formed.set_result(None)
        self._log.on_log(entry)

    def _on_failure(self, error: Exception) -> None:
        """Something that no machine could foresee: this member ends, the others carry on."""
        self._log.failure(error)
        self.close(failure_text(error))
