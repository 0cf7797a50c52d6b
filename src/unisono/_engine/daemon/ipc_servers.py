"""IPC servers: every server of local clients that this daemon runs, as one.

Corosync:    corosync exec/ipc_glue.c (cs_ipcs_service_init).
Invariants:  all of them listen, or none; who only asks is answered, too, while the members agree.
"""

from collections.abc import Callable
from typing import Final, TypeAlias

from unisono._base.errors import ConfigError
from unisono._base.ipc_interface import ANSWERING, Service
from unisono._base.ring_interface import Log
from unisono._engine.ipc.budget import Budget
from unisono._engine.ipc.clients import Clients
from unisono._engine.ipc.directory import sweep
from unisono._engine.ipc.handler import Handler
from unisono._engine.ipc.qb import QbServer
from unisono._engine.ipc.stream import StreamServer
from unisono._runtime.instance import Instance

AnyServer: TypeAlias = QbServer | StreamServer
LIBQB_SERVICES: Final = (
    Service.CMAP,
    Service.CFG,
    Service.CPG,
    Service.QUORUM,
    Service.VOTEQUORUM,
)


class IpcServers:
    """The servers of one daemon."""

    __slots__ = ("_servers", "clients", "paused")

    def __init__(
        self,
        instance: Instance,
        handler: Handler,
        *,
        ipc_type: str,
        log_events: Callable[[Log], None],
    ) -> None:
        """Nothing listens before `start`."""
        clients = self.clients = Clients(Budget.of_process())
        """Of all servers together."""
        self._servers: dict[Service, AnyServer] = {
            service: QbServer(
                service,
                instance.endpoint(service),
                ipc_type,
                handler,
                clients=clients,
                log_events=log_events,
            )
            for service in LIBQB_SERVICES
        }
        self._servers[Service.STREAM] = StreamServer(
            Service.STREAM,
            instance.endpoint(Service.STREAM),
            handler,
            clients=clients,
            log_events=log_events,
        )
        self.paused = False

    def start(self) -> None:
        """Listen everywhere; ConfigError when an address cannot be had, and then nowhere.

        Shared memory that clients of a killed daemon had is given back.
        """
        try:
            for server in self._servers.values():
                server.start()
        except OSError as error:
            self.close()
            raise ConfigError(f"cannot listen for clients: {error.strerror or error}") from error
        sweep()

    def pause(self) -> None:
        """Read no client until `resume`, but a quorum device: the services may wait for its vote.

        Clients of VOTEQUORUM have one message under way at most.
        """
        self.paused = True
        for service, server in self._servers.items():
            if service is not Service.VOTEQUORUM:
                server.pause()

    def answer(self) -> None:
        """Read the clients of those services again that answer whatever the ring does."""
        for service in ANSWERING:
            self._servers[service].resume()

    def resume(self) -> None:
        """Read clients again."""
        self.paused = False
        for server in self._servers.values():
            server.resume()

    def counts(self) -> dict[str, int]:
        """Connected clients by service."""
        return {
            service.name.lower(): len(server.connections)
            for service, server in self._servers.items()
        }

    def descriptors(self) -> dict[str, int]:
        """File descriptors that clients hold, and may hold together."""
        budget = self.clients.budget
        return {"held": budget.limit - budget.free, "limit": budget.limit}

    def close(self) -> None:
        """Stop listening and end every client."""
        for server in self._servers.values():
            server.close()
