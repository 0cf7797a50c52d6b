"""Cluster mode: all that runs beside the listeners when several hosts answer as one.

Interface:   `backend` is what listeners ask; `start`, `close`, `status`.
"""

import asyncio
import os
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

from unisono._base.errors import UnisonoError
from unisono._fencing.core.backend import Backend
from unisono._fencing.core.settings import ClusterSettings
from unisono._fencing.daemon.cluster import ClusterBackend
from unisono._fencing.daemon.confirmation import Confirmer, Source
from unisono._fencing.daemon.confirmation_server import ConfirmationServer
from unisono._fencing.daemon.fencing_sources import Command, PacemakerHistory
from unisono._fencing.daemon.host_group import HostGroup
from unisono._fencing.daemon.virtd_peer import VirtdPeer
from unisono._linux.listen_socket import ListenError
from unisono._linux.qb.endpoint import Endpoint

CLOSE_SECONDS_MAX: Final = 5.0


class ClusterMode:
    """This host's part in a cluster of hosts."""

    def __init__(
        self,
        local: Backend,
        settings: ClusterSettings,
        endpoint: Endpoint,
        tell: Callable[[str], None],
    ) -> None:
        """`endpoint`: for confirmations; `tell` takes lines for the log."""
        name = settings.host_name or os.uname().nodename
        settings = replace(settings, host_name=name)
        self._instance = settings.instance or None
        self._tell = tell
        assert endpoint.path is not None
        self._socket = endpoint.path
        self._group = HostGroup(local, settings, tell)
        self._confirmer = Confirmer(self._group, _make_sources(settings))
        self._tasks: list[asyncio.Task[None]] = []
        self._server: ConfirmationServer | None = None
        name = settings.fence_virtd_group
        self._virtd = VirtdPeer(local, name, tell) if name else None
        self.backend = ClusterBackend(local, self._group, self._virtd)

    def start(self) -> None:
        """Join the other hosts, and go on trying until that is possible."""
        works = [self._group.run(self._instance), self._confirmer.run()]
        if self._virtd is not None:
            works.append(self._virtd.run(self._instance))
        try:
            self._socket.parent.mkdir(mode=0o755, exist_ok=True)
            self._server = ConfirmationServer(self._socket, self._confirmer)
            works.append(self._server.run())
        except (OSError, ListenError) as reason:
            self._tell(f"nobody can confirm here that a host is off: {reason}")
        self._tasks = [asyncio.create_task(each) for each in works]
        for task in self._tasks:
            task.add_done_callback(self._on_end)

    async def close(self) -> None:
        """Say goodbye to the other hosts."""
        await self.backend.close()
        if self._tasks:
            await asyncio.wait(self._tasks[:1], timeout=CLOSE_SECONDS_MAX)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._server is not None:
            self._server.close()

    def status(self) -> dict[str, Any]:
        """Numbers of the cluster, without names."""
        hosts = self._group.cluster.records.hosts.values()
        return {
            "answers": self._group.answers,
            "hosts": sum(host.is_there for host in hosts),
            "hosts_lost": sum(not (host.is_there or host.is_clear) for host in hosts),
        }

    def _on_end(self, task: "asyncio.Task[None]") -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            text = str(error) if isinstance(error, UnisonoError) else repr(error)
            self._tell(f"cluster mode has ended, restart the daemon: {text}")


def _make_sources(settings: ClusterSettings) -> list[Source]:
    sources: list[Source] = []
    if settings.uses_pacemaker and PacemakerHistory.is_there():
        sources.append(PacemakerHistory())
    if settings.confirm_command:
        sources.append(Command(settings.confirm_command))
    return sources
