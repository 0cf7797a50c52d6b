"""Assembles and runs the components of cluster mode."""

import asyncio
import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from unisono._fencing.core.decision import Presence
from unisono._fencing.core.settings import ClusterSettings
from unisono._fencing.daemon.cluster import ClusterBackend
from unisono._fencing.daemon.confirmation import Confirmer, Source
from unisono._fencing.daemon.control_server import ControlServer
from unisono._fencing.daemon.fencing_sources import Command, PacemakerHistory
from unisono._fencing.daemon.hook_monitor import HookMonitor
from unisono._fencing.daemon.hook_service import HookService
from unisono._fencing.daemon.host_group import HostGroup
from unisono._fencing.daemon.host_keys import HostKeys
from unisono._fencing.daemon.link_probe import may_probe
from unisono._fencing.daemon.local_backend import LocalBackend
from unisono._fencing.daemon.node_list import read_addresses
from unisono._fencing.daemon.placement_file import PlacementFile
from unisono._fencing.daemon.reachability import is_reachable
from unisono._fencing.daemon.virtd_peer import VirtdPeer
from unisono._linux.listen_socket import ListenError

CLOSE_SECONDS_MAX: Final = 5.0


class ClusterMode:
    """Owns the host group, the cluster backend, the hook, confirmations and the virtd peer."""

    def __init__(
        self,
        local: LocalBackend,
        settings: ClusterSettings,
        keys: HostKeys,
        control_socket: Path,
        state_dir: Path,
        log: Callable[[str], None],
    ) -> None:
        """Create the components. `log` takes log lines."""
        name = settings.host_name or os.uname().nodename
        settings = replace(settings, host_name=name)
        self._instance = settings.instance or None
        self._log_message = log
        self._socket = control_socket
        self.hook = HookMonitor(log)
        self._group = HostGroup(local, settings, keys, log, hook=self.hook.active_version)
        self.hook.on_change = self._group.local.is_stale.set
        self._confirmer = Confirmer(
            self._group, _make_sources(settings), settings.confirmation_seconds, self._is_reachable
        )
        self._placement = PlacementFile(state_dir, self._group)
        self._tasks: list[asyncio.Task[None]] = []
        self._server: ControlServer | None = None
        name = settings.fence_virtd_group
        self._virtd = VirtdPeer(self._group, name) if name else None
        self.backend = ClusterBackend(self._group, self._confirmer, self._virtd)

    async def _is_reachable(self, node: int) -> bool:
        return await is_reachable(await read_addresses(node, self._instance))

    def start(self) -> None:
        """Start the background tasks, which keep trying until they can join the group."""
        if not may_probe():
            self._log_message(
                "cannot send ARP requests, so a fenced host that boots again may go unnoticed: "
                "allow CAP_NET_RAW and AF_PACKET, or run `unisono fence hook install` on all hosts"
            )
        coroutines = [self._group.run(self._instance), self._confirmer.run()]
        coroutines += [self.hook.run(), self._placement.run()]
        if self._virtd is not None:
            coroutines.append(self._virtd.run(self._instance, self.backend))
        try:
            self._socket.parent.mkdir(mode=0o755, exist_ok=True)
            hook_service = HookService(self._group, self.hook)
            self._server = ControlServer(self._socket, self._confirmer, hook_service)
            coroutines.append(self._server.run())
        except (OSError, ListenError) as reason:
            self._log_message(
                "cannot open the control socket; `unisono fence confirm` and the libvirt hook will "
                f"not work here: {reason}"
            )
        self._tasks = [asyncio.create_task(coroutine) for coroutine in coroutines]
        for task in self._tasks:
            task.add_done_callback(self._on_end)

    async def close(self) -> None:
        """Leave the group cleanly and stop all tasks."""
        await self.backend.close()
        if self._tasks:
            await asyncio.wait(self._tasks[:1], timeout=CLOSE_SECONDS_MAX)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self.hook.close()
        await self._placement.save()
        if self._server is not None:
            self._server.close()

    def status(self) -> dict[str, Any]:
        """Return availability and host counts for the status report, without any names."""
        hosts = self._group.cluster.records.hosts.values()
        known = self.backend.known_hosts().values()
        return {
            "answers": self._group.is_available,
            "reason": self._group.unavailable_reason,
            "hosts": sum(host.is_present for host in hosts),
            "hosts_lost": sum(map(self._group.cluster.is_blocking, hosts)),
            "hosts_guarded": sum(map(self._group.cluster.is_guarded, hosts)),
            "hosts_without_daemon": sum(host.presence is Presence.NO_DAEMON for host in known),
            "hosts_unaccounted": sum(
                host.presence in (Presence.NO_DAEMON, Presence.LOST) and not host.is_guarded
                for host in known
            ),
            "unauthenticated": self._group.authentication_warning,
            "trusts_fence_virtd": self._virtd is not None,
            "hook": {"is_installed": self.hook.is_installed, "problem": self.hook.problem},
            "versions": self._describe_versions(),
        }

    def _describe_versions(self) -> dict[str, Any]:
        roster = self._group.cluster.roster
        versions = {f"node{node}": each for node, each in sorted(roster.versions.items())}
        return {
            "format_level": roster.level,
            "supported_levels": [*roster.own.levels],
            "nodes": {node: [*each.levels] for node, each in versions.items()},
            "releases": {node: each.release for node, each in versions.items()},
            "mismatches": self._group.mismatches,
        }

    def _on_end(self, task: "asyncio.Task[None]") -> None:
        """Stop the daemon if a component has failed, so that the service manager restarts it."""
        if not task.cancelled() and (error := task.exception()) is not None:
            context = {"message": "cluster mode failed", "exception": error}
            task.get_loop().call_exception_handler(context)


def _make_sources(settings: ClusterSettings) -> list[Source]:
    sources: list[Source] = []
    if settings.uses_pacemaker and PacemakerHistory.is_installed():
        sources.append(PacemakerHistory())
    if settings.confirm_command:
        sources.append(Command(settings.confirm_command))
    return sources
