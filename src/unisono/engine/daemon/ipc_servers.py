"""The daemon's IPC servers, managed as a unit.

Either all of them listen or none does. Services that do not depend on the ring keep answering
during a membership change. See cs_ipcs_service_init in Corosync's exec/ipc_glue.c.
"""

from collections.abc import Callable
from typing import Final, TypeAlias

from unisono._base.errors import ConfigError
from unisono._base.log_events import Log
from unisono._daemon.instance import Instance
from unisono.engine.client.discovery import libqb_endpoint, stream_endpoint
from unisono.engine.ipc.budget import DescriptorBudget
from unisono.engine.ipc.clients import Clients
from unisono.engine.ipc.directory import sweep
from unisono.engine.ipc.handler import Handler
from unisono.engine.ipc.qb import QbServer
from unisono.engine.ipc.stream import StreamServer
from unisono.engine.ipc_interface import CONTROL_SERVICES, Service

AnyServer: TypeAlias = QbServer | StreamServer
LIBQB_SERVICES: Final = (
    Service.CMAP,
    Service.CFG,
    Service.CPG,
    Service.QUORUM,
    Service.VOTEQUORUM,
)


class IpcServers:
    """One libqb server per Corosync service, plus the stream server."""

    __slots__ = ("_servers", "clients", "paused", "stream")

    def __init__(
        self,
        instance: Instance,
        handler: Handler,
        *,
        ipc_type: str,
        log_events: Callable[[Log], None],
    ) -> None:
        clients = self.clients = Clients(DescriptorBudget.for_process())
        """The client table shared by all servers."""
        self._servers: dict[Service, AnyServer] = {
            service: QbServer(
                service,
                libqb_endpoint(instance.directory, service.name.lower()),
                ipc_type,
                handler,
                clients=clients,
                log_events=log_events,
            )
            for service in LIBQB_SERVICES
        }
        self.stream = self._servers[Service.STREAM] = StreamServer(
            Service.STREAM,
            stream_endpoint(instance.directory),
            handler,
            clients=clients,
            log_events=log_events,
        )
        self.paused = False

    def start(self) -> None:
        """Start all servers and remove shared memory left behind by dead daemons.

        Raises:
            ConfigError: If an address cannot be bound. All servers are then closed.
        """
        try:
            for server in self._servers.values():
                server.start()
        except OSError as error:
            self.close()
            raise ConfigError(f"cannot listen for clients: {error.strerror or error}") from error
        sweep()

    def pause(self) -> None:
        """Stop reading requests until `resume`, except from VOTEQUORUM clients.

        The services may be waiting for a quorum device's vote, and each VOTEQUORUM client has at
        most one message in flight.
        """
        self.paused = True
        for service, server in self._servers.items():
            if service is not Service.VOTEQUORUM:
                server.pause()

    def answer(self) -> None:
        """Resume reading requests only for services that do not depend on the ring's state."""
        for service in CONTROL_SERVICES:
            self._servers[service].resume()

    def resume(self) -> None:
        """Resume reading all requests."""
        self.paused = False
        for server in self._servers.values():
            server.resume()

    def counts(self) -> dict[str, int]:
        """Return the number of connected clients per service."""
        return {
            service.name.lower(): len(server.connections)
            for service, server in self._servers.items()
        }

    def descriptor_usage(self) -> dict[str, int]:
        """Return the number of descriptors that clients hold, and their combined limit."""
        budget = self.clients.budget
        return {"held": budget.limit - budget.free, "limit": budget.limit}

    def close(self) -> None:
        """Stop listening and close all connections."""
        for server in self._servers.values():
            server.close()
