"""Obtains and announces confirmations that a lost host has been fenced.

Confirmations come from the configured history sources or from an administrator, and are never
accepted for a host that is present. A source's timestamp is compared only with this host's clock;
the other hosts rely on the confirmation's log index. See `unisono._fencing.core.heartbeats`.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, Protocol

from unisono._base.errors import CommitUnknown, UsageError
from unisono._fencing.core.heartbeats import is_after_heartbeat
from unisono._fencing.core.operations import HostFenced
from unisono._fencing.core.records import HostRecord
from unisono._fencing.daemon.host_group import HostGroup

CHECK_SECONDS: Final = 2.0
"""Interval between polls of the history sources."""
CONFIRM_SECONDS_MAX: Final = 10.0


class Source(Protocol):
    """A source of information about when hosts were fenced."""

    name: str

    async def find_last(self, host: str, node: int) -> float | None:
        """Return the Unix time at which the host was last fenced, or None if it never was.

        Raises:
            OSError: If the history is unavailable. The message is logged.
        """


class Confirmer:
    """Polls the history sources for lost hosts and handles manual confirmations."""

    def __init__(self, group: HostGroup, sources: Sequence[Source]) -> None:
        self._group = group
        self._sources = sources
        self._known: dict[tuple[str, int], int] = {}
        """For each (source, node), the incarnation for which earlier fencings have been
        invalidated.
        """
        self._errors: dict[str, str] = {}

    async def run(self) -> None:
        """Poll the sources until cancelled; return immediately if there are none."""
        while self._sources:
            with suppress(CommitUnknown, UsageError):
                await self._check()
            await asyncio.sleep(CHECK_SECONDS)

    def explain(self, name: str) -> str:
        """Describe the consequences of confirming a host; raise UsageError if ineligible."""
        host, records = self._find(name), self._group.cluster.records
        machines = [vm.name for vm in records.machines.values() if host.node in vm.running]
        return (
            f"{name} is lost. If you confirm, requests will be answered as if no VM were running "
            f"there. VMs last seen running on it: {', '.join(machines) or 'none'}. If one of them "
            "is still running, it may be started a second time and corrupt its data."
        )

    async def confirm(self, name: str) -> None:
        """Commit an administrator's confirmation that the host is off.

        Raises:
            UsageError: If the host is not eligible, or its state changed in the meantime.
            CommitUnknown: If the outcome of the commit is unknown.
            TimeoutError: If the commit takes too long.
        """
        host = self._find(name)
        async with asyncio.timeout(CONFIRM_SECONDS_MAX):
            await self._group.commit(
                HostFenced(host.node, host.incarnation, host.lost_at, "an administrator")
            )
        if not self._group.cluster.records.hosts[host.node].is_clear:
            raise UsageError(
                f"{name} rejoined or was lost again during the confirmation: check its state again"
            )

    def _find(self, name: str) -> HostRecord:
        """Return the named host's record; raise UsageError unless it awaits confirmation."""
        cluster = self._group.cluster
        if self._group.unavailable_reason:
            raise UsageError(
                f"cannot confirm on this host at the moment: {self._group.unavailable_reason}"
            )
        hosts = [host for host in cluster.records.hosts.values() if host.name == name]
        if len(hosts) != 1:
            names = ", ".join(sorted(host.name for host in cluster.records.hosts.values()))
            raise UsageError(
                f"expected one host named {name}, found {len(hosts)}; known hosts: {names}"
            )
        host = hosts[0]
        if host.node in cluster.members:
            raise UsageError(f"cannot confirm {name}: it is an active member of the cluster")
        if host.node in cluster.ring_nodes:
            raise UsageError(
                f"cannot confirm {name}: it is up without unisono-fenced; start the daemon there"
            )
        if host.is_present:
            raise UsageError(f"the loss of {name} has not been recorded yet: try again")
        if host.is_clear:
            raise UsageError(f"{name} needs no confirmation: it is already known to run no VMs")
        return host

    async def _check(self) -> None:
        cluster = self._group.cluster
        for source in self._sources:
            await self._invalidate_old_fencings(source)
        if self._group.unavailable_reason:
            return
        for host in list(cluster.find_lost()):
            for source in self._sources:
                if self._known.get((source.name, host.node)) != host.incarnation:
                    continue
                fenced = await self._query(source, host)
                if fenced is not None and is_after_heartbeat(
                    fenced, cluster.heartbeats.get(host.node)
                ):
                    await self._group.commit(
                        HostFenced(host.node, host.incarnation, host.lost_at, source.name)
                    )
                    break

    async def _invalidate_old_fencings(self, source: Source) -> None:
        """Invalidate fencings that predate each host's current daemon, whichever clock dated them.

        A host that was lost before the source could be read is confirmed only by its next fencing.
        """
        cluster = self._group.cluster
        for node, host in list(cluster.records.hosts.items()):
            if host.incarnation and self._known.get((source.name, node)) != host.incarnation:
                fenced = await self._query(source, host)
                if source.name in self._errors:
                    return
                self._known[source.name, node] = host.incarnation
                cluster.heartbeats.record_past_fencing(node, fenced)

    async def _query(self, source: Source, host: HostRecord) -> float | None:
        try:
            found = await source.find_last(host.name, host.node)
        except OSError as reason:
            if self._errors.get(source.name) != str(reason):
                self._group.log(
                    f"cannot read the fencing history of {host.name} from {source.name}: {reason}"
                )
            self._errors[source.name] = str(reason)
            return None
        self._errors.pop(source.name, None)
        return found
