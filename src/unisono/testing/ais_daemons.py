"""The AIS daemons of a simulated cluster: the real service, on machines that are not real.

Interface:   `AisDaemons`: `start`, `kill`, `stop` the daemon of a node; `connect` is the program's
             way to it; `check` when the test has ended.
Invariants:  nodes that have applied the same operations have the same state; an error in a service
             fails the test.
"""

import asyncio
from collections.abc import Callable
from pathlib import Path
from socket import socket
from typing import TYPE_CHECKING, Any, Final, cast

from unisono._base.errors import ConnectionLost
from unisono._base.ids import SECOND, NodeId, Pid
from unisono._base.ipc_interface import Credentials
from unisono._runtime.logs.log_messages import Level
from unisono.ais._daemon.admission import Admission
from unisono.ais._daemon.host import Host
from unisono.ais._daemon.service import AisService
from unisono.ais._services.configuration import load
from unisono.ais._wire.clm import UNKNOWN_TIME, ClusterNode
from unisono.ais._wire.identity import Principal
from unisono.testing.local_socket import LocalSocket, connect
from unisono.testing.simulated_socket import Direction

if TYPE_CHECKING:
    from unisono.testing.cluster import Cluster
    from unisono.testing.process import Process

CONFIGURATION: Final = """
ais {{
    allow_insecure_ring: yes
    admit: everybody
    instance: {}
}}
"""
DAEMON: Final = Credentials(Pid(1), 0, 0)
START_SECONDS_MAX: Final = 60.0


class _Accounts:
    """Nobody has a name."""

    def user(self, _name: str) -> None: ...
    def group(self, _name: str) -> None: ...


class _Admission(Admission):
    """Programs come without a socket in a directory."""

    is_open = False

    def _listen(self, path: Path) -> Any:
        return None

    def open(self) -> None:
        """Accept programs."""
        self.is_open = True

    def close(self) -> None:
        """Nobody else comes."""
        self.is_open = False


class _Daemon:
    """Of one node."""

    def __init__(self, process: "Process") -> None:
        self.process = process
        self.service: AisService | None = None
        self.streams: list[LocalSocket] = []
        """Its ends."""


class AisDaemons:
    """Of all nodes."""

    def __init__(
        self,
        cluster: "Cluster",
        make_direction: Callable[[], Direction],
        nodes: dict[int, ClusterNode],
        sections: str,
    ) -> None:
        """`sections`: of the configuration."""
        self._cluster = cluster
        self._make_direction = make_direction
        self._nodes = nodes
        self._sections = sections
        self._daemons: dict[int, _Daemon] = {}
        self.lines: list[str] = []
        """What they have logged."""

    # -- daemons -----------------------------------------------------------------------------------

    def start(self, node: int) -> None:
        """Start the daemon, unless it runs."""
        if node not in self._daemons:
            daemon = self._daemons[node] = _Daemon(self._cluster.process(node, uid=0, gid=0))
            daemon.process.start(self._serve, (daemon,))

    async def _serve(self, _instance: "Process", daemon: _Daemon) -> None:
        text = CONFIGURATION.format(daemon.process.__fspath__()) + self._sections
        settings, _ = load(text, "unisono.testing", _Accounts())
        host = Host(
            admission=_Admission,
            boot_time=lambda: SECOND,
            read_nodes=lambda _instance: self._nodes,
            has_quorum_provider=lambda _instance: True,
        )
        tell = self._tell_of(daemon.process.node)
        daemon.service = AisService(settings, [b"key"], Path("ais.sock"), tell, host)
        await daemon.service.serve()

    def _tell_of(self, node: int) -> Callable[[Level, str, str], None]:
        def tell(level: Level, subsystem: str, text: str) -> None:
            if level != Level.DEBUG:
                self.lines.append(f"{self._cluster.now:.6f} node {node} {subsystem}: {text}")

        return tell

    def kill(self, node: int) -> None:
        """SIGKILL: nobody is told anything."""
        if daemon := self._daemons.pop(node, None):
            for stream in daemon.streams:
                stream.close()
            daemon.process.kill()

    def stop(self, node: int) -> None:
        """SIGTERM: programs are told."""
        if daemon := self._daemons.pop(node, None):
            assert daemon.process.task is not None
            daemon.process.task.cancel()

    async def until_served(self) -> None:
        """All nodes serve programs."""
        async with asyncio.timeout(START_SECONDS_MAX):
            while not all(
                each.service and each.service.status()["ais"]["serves"]
                for each in self._daemons.values()
            ):
                await asyncio.sleep(0.01)

    # -- programs ----------------------------------------------------------------------------------

    def connect(self, process: "Process") -> LocalSocket:
        """The program's end of a new connection. ConnectionLost without a daemon."""
        daemon = self._daemons.get(process.node)
        admission = daemon and daemon.service and daemon.service._admission
        if not daemon or not isinstance(admission, _Admission) or not admission.is_open:
            raise ConnectionLost(f"No unisono-aisd on node {process.node}: start it")
        who = Credentials(process.pid, process.uid, process.gid)
        program, stream = connect(who, DAEMON, self._make_direction)
        daemon.streams = [each for each in daemon.streams if not each.is_closed]
        daemon.streams.append(stream)
        principal = Principal(
            process.node, process.uid, process.gid, pid=process.pid, process=process.pid
        )
        # As a listening socket: the daemon looks at it a little later, and as itself.
        loop = asyncio.get_running_loop()
        loop.call_soon(
            admission.receive, cast("socket", stream), principal, context=daemon.process.context()
        )
        return program

    # -- the verdict -------------------------------------------------------------------------------

    def check(self) -> str:
        """What is wrong with the services; empty if nothing is."""
        states: dict[str, dict[str, str]] = {}
        for daemon in self._daemons.values():
            shared = daemon.service and daemon.service._state
            if shared and shared.replica:
                digests = shared.state.digests()
                if states.setdefault(shared.replica.order, digests) != digests:
                    return "nodes with the same operations have different AIS states"
        errors = (line for line in self.lines if "An error in the services" in line)
        return next(errors, "")

    async def close(self) -> None:
        """All end."""
        tasks = [each.process.task for each in self._daemons.values() if each.process.task]
        for node in tuple(self._daemons):
            self.kill(node)
        await asyncio.gather(*tasks, return_exceptions=True)


def describe(nodes: tuple[NodeId, ...]) -> dict[int, ClusterNode]:
    """The machines as a configuration has them."""
    return {
        node: ClusterNode(node, b"node%d" % node, (b"10.0.0.%d" % node,), False, UNKNOWN_TIME, 0)
        for node in nodes
    }
