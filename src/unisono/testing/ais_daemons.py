"""The AIS daemons of a simulated cluster.

Each daemon runs the real `AisService` on a simulated node. A test fails if a service raises an
internal error, or if two nodes that have applied the same operations end up with different states.
`Cluster` imports this module only for a test that uses AIS, because it loads the whole daemon.
"""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Callable
from pathlib import Path
from socket import socket
from typing import Any, Final, cast

from unisono._base.conditions import Code, condition_of
from unisono._base.errors import ConnectionLost
from unisono._base.ids import SECOND, Credentials, NodeId, Pid
from unisono._base.log_events import Level
from unisono.ais.daemon.admission import Admission
from unisono.ais.daemon.facilities import Facilities
from unisono.ais.daemon.service import AisService
from unisono.ais.services.configuration import load
from unisono.ais.wire.clm import UNKNOWN_TIME, ClusterNode
from unisono.ais.wire.objects import Principal
from unisono.testing.ipc_server import Direction
from unisono.testing.process import LocalSocket, Process, ProcessState, socket_pair

CONFIGURATION: Final = """
ais {{
    allow_insecure_ring: yes
    admit: everybody
    instance: {}
}}
"""
DAEMON: Final = Credentials(Pid(1), 0, 0)
START_SECONDS_MAX: Final = 60.0


class AisDaemons:
    """The AIS daemons of all nodes."""

    def __init__(
        self,
        create_process: Callable[[int], ProcessState],
        clock: Callable[[], float],
        create_direction: Callable[[], Direction],
        nodes: dict[int, ClusterNode],
        sections: str,
    ) -> None:
        """Prepare the daemons. `sections` is appended to each daemon's configuration."""
        self._create_process = create_process
        self._clock = clock
        self._create_direction = create_direction
        self._nodes = nodes
        self._sections = sections
        self._daemons: dict[int, _Daemon] = {}
        self._stopping: dict[int, asyncio.Task[object]] = {}
        self._directory = tempfile.TemporaryDirectory(prefix="unisono-ais-")
        """The parent of each node's state directory."""
        self.lines: list[str] = []
        """The log output of all daemons."""
        self._internal_error = ""

    # -- daemons -----------------------------------------------------------------------------------

    def start(self, node: int) -> None:
        """Start the node's daemon unless it is already running."""
        if node not in self._daemons:
            daemon = self._daemons[node] = _Daemon(self._create_process(node))
            daemon.process.start(self._serve, (daemon,))

    async def _serve(self, _instance: Process, daemon: _Daemon) -> None:
        if (previous := self._stopping.get(daemon.process.node)) and not previous.done():
            await asyncio.wait([previous])  # it still owns the state directory
        text = CONFIGURATION.format(daemon.process.handle.__fspath__()) + self._sections
        settings, _ = load(text, "unisono.testing", _Accounts())
        facilities = Facilities(
            admission=_Admission,
            boot_time=lambda: SECOND,
            is_running=lambda _pid, _process: False,
            read_nodes=lambda _instance: self._nodes,
        )
        log = self._logger_for(daemon.process.node)
        path = Path(self._directory.name, f"node{daemon.process.node}", "ais.sock")
        daemon.service = AisService(settings, [b"key"], path, log, facilities)
        await daemon.service.serve()

    def _logger_for(self, node: int) -> Callable[[Level, str, str], None]:
        def log(level: Level, subsystem: str, text: str) -> None:
            if level != Level.DEBUG:
                self.lines.append(f"{self._clock():.6f} node {node} {subsystem}: {text}")
                if condition_of(text).code is Code.INTERNAL_ERROR:
                    self._internal_error = self._internal_error or self.lines[-1]

        return log

    def kill(self, node: int) -> None:
        """Kill the node's daemon without notifying its clients (SIGKILL)."""
        if daemon := self._daemons.pop(node, None):
            for stream in daemon.streams:
                stream.close()
            daemon.process.kill()

    def stop(self, node: int) -> None:
        """Shut down the node's daemon cleanly, notifying its clients (SIGTERM)."""
        if daemon := self._daemons.pop(node, None):
            assert daemon.process.task is not None
            daemon.process.task.cancel()
            if daemon.service is not None:
                self._stopping[node] = daemon.process.task

    async def wait_until_serving(self) -> None:
        """Wait until every running daemon accepts client requests."""
        async with asyncio.timeout(START_SECONDS_MAX):
            while not all(
                entry.service and entry.service.status()["ais"]["serves"]
                for entry in self._daemons.values()
            ):
                await asyncio.sleep(0.01)

    # -- clients -----------------------------------------------------------------------------------

    def connect(self, process: ProcessState) -> LocalSocket:
        """Connect `process` to its node's daemon and return the client's socket.

        Raises:
            ConnectionLost: If the daemon is not accepting connections.
        """
        daemon = self._daemons.get(process.node)
        admission = daemon and daemon.service and daemon.service._admission
        if not daemon or not isinstance(admission, _Admission) or not admission.is_open:
            raise ConnectionLost(
                f"unisono-aisd is not running on node {process.node}: call "
                f"`start_ais({process.node})`"
            )
        credentials = Credentials(process.pid, process.uid, process.gid)
        client, stream = socket_pair(credentials, DAEMON, self._create_direction)
        daemon.streams = [entry for entry in daemon.streams if not entry.is_closed]
        daemon.streams.append(stream)
        principal = Principal(
            process.node, process.uid, process.gid, pid=process.pid, process=process.pid
        )
        # Like a real listening socket, accept in a later iteration and in the daemon's context.
        loop = asyncio.get_running_loop()
        loop.call_soon(
            admission.receive, cast("socket", stream), principal, context=daemon.process.context()
        )
        return client

    # -- final checks ------------------------------------------------------------------------------

    def check(self) -> str:
        """Return a description of the first problem found in the services, or "" if none."""
        states: dict[object, dict[str, str]] = {}
        for daemon in self._daemons.values():
            shared = daemon.service and daemon.service._state
            if shared and shared.position:
                digests = shared.state.digests()
                if states.setdefault(shared.position, digests) != digests:
                    return "AIS state has diverged between nodes that applied the same operations"
        return self._internal_error

    async def close(self) -> None:
        """Kill all daemons and wait for their tasks to finish."""
        tasks = [entry.process.task for entry in self._daemons.values() if entry.process.task]
        for node in tuple(self._daemons):
            self.kill(node)
        await asyncio.gather(*tasks, return_exceptions=True)
        self._directory.cleanup()


def describe(nodes: tuple[NodeId, ...]) -> dict[int, ClusterNode]:
    """Return the cluster membership records of the simulated nodes."""
    return {
        node: ClusterNode(node, b"node%d" % node, (b"10.0.0.%d" % node,), False, UNKNOWN_TIME, 0)
        for node in nodes
    }


class _Daemon:
    """The AIS daemon of one node."""

    def __init__(self, process: ProcessState) -> None:
        self.process = process
        self.service: AisService | None = None
        self.streams: list[LocalSocket] = []
        """The daemon's ends of its client connections."""


class _Admission(Admission):
    """An `Admission` that accepts simulated connections instead of listening on a socket."""

    is_open = False

    def _listen(self, path: Path) -> Any:
        return None

    def open(self) -> None:
        self.is_open = True

    def close(self) -> None:
        self.is_open = False


class _Accounts:
    """An account database with no users or groups."""

    def user(self, _name: str) -> None: ...
    def group(self, _name: str) -> None: ...
