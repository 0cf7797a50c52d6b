"""Obtains and announces confirmations that a lost host has been fenced.

Confirmations come from the configured history sources or from an administrator, and are never
accepted for a host that is present. A source's timestamp is compared only with this host's clock;
the other hosts rely on the confirmation's log index. See `unisono._fencing.core.heartbeats`.

A confirmation shows that the host was off at one moment. It ends when the host may have booted
again: after a fixed time, or as soon as the host's address responds.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final, Protocol

from unisono._base.errors import CommitUnknown, UnisonoError, UsageError
from unisono._base.ids import SECOND
from unisono._fencing.core.heartbeats import is_after_heartbeat
from unisono._fencing.core.operations import ConfirmationEnded, HostFenced, HostRetired
from unisono._fencing.core.records import HostRecord
from unisono._fencing.daemon.host_group import SYNCHRONIZING, HostGroup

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

    def __init__(
        self,
        group: HostGroup,
        sources: Sequence[Source],
        seconds: int,
        is_reachable: Callable[[int], Awaitable[bool]],
    ) -> None:
        """Create a confirmer. `seconds` is the validity; `is_reachable` takes a node ID."""
        self._seconds = seconds
        self._probe = is_reachable
        self._group = group
        self._sources = sources
        self._known: dict[tuple[str, int], int] = {}
        """For each (source, node), the incarnation for which earlier fencings have been
        invalidated.
        """
        self._outdated: dict[tuple[str, int], float] = {}
        """For each (source, node), the time of the fencing that was last logged as too early."""
        self._errors: dict[str, str] = {}
        self._probe_errors: dict[int, str] = {}

    async def run(self) -> None:
        """Poll the sources and the confirmed hosts until cancelled."""
        while True:
            with suppress(CommitUnknown, UsageError):
                await self._check()
            await asyncio.sleep(CHECK_SECONDS)

    def explain(self, name: str, *, is_retiring: bool = False) -> str:
        """Describe the consequences of confirming a host; raise UsageError if ineligible."""
        machines = self._group.cluster.records.machines.list_on(self._find(name).node)
        duration = " until it rejoins the cluster" if is_retiring else ""
        return (
            f"{name} is lost. If you confirm, requests will be answered as if no VM were running "
            f"there{duration}. VMs last seen running on it: {', '.join(machines) or 'none'}. If a "
            "VM runs there nevertheless, it may be started a second time and corrupt its data."
        )

    async def confirm(self, name: str) -> str:
        """Commit an administrator's confirmation that the host is off, and describe its effect.

        Raises:
            UsageError: If the host is not eligible, or its state changed in the meantime.
            CommitUnknown: If the outcome of the commit is unknown.
            TimeoutError: If the commit takes too long.
        """
        confirmation = await self._fenced(self._find(name), self._seconds)
        host = await self._commit(name, confirmation)
        text = f"{name} is confirmed as off"
        if not self._group.cluster.is_guarded(host):
            text += (
                f" for {self._seconds} s. No libvirt hook keeps it from "
                f"starting VMs after that; if it will stay off, run `unisono fence retire {name}`"
            )
        return f"{text}. Warning: its address still responds" if host.was_reachable else text

    async def retire(self, name: str) -> str:
        """Commit an administrator's promise that the host will stay off. See `confirm`."""
        host = self._find(name)
        await self._commit(name, HostRetired(host.node, host.incarnation, host.lost_at))
        return f"{name} is retired until it rejoins the cluster"

    async def check_for_returns(self) -> None:
        """End the confirmation of each unguarded host that has become reachable again.

        Raises:
            UsageError: If such a host cannot be probed, so that its confirmation is in doubt.
        """
        cluster = self._group.cluster
        reports = [
            ConfirmationEnded(host.node, host.fenced, is_up=True)
            for host in cluster.records.hosts.values()
            if host.is_confirmed
            and not (host.is_retired or host.was_reachable or cluster.is_guarded(host))
        ]
        found = await asyncio.gather(*(self._is_reachable(report.node) for report in reports))
        if returned := [report for report, is_up in zip(reports, found, strict=True) if is_up]:
            await self._group.commit(*returned)
            for report in returned:
                self._group.log(f"node {report.node} responds again: its confirmation has ended")

    async def _is_reachable(self, node: int) -> bool:
        try:
            is_up = await self._probe(node)
        except (UnisonoError, OSError, RuntimeError) as reason:  # RuntimeError: no thread can start
            text = f"cannot check whether node {node} is up: {reason}"
            if self._probe_errors.get(node) != text:
                self._probe_errors[node] = text
                self._group.log(text)
            raise UsageError(text) from reason
        self._probe_errors.pop(node, None)
        return is_up

    async def _fenced(self, host: HostRecord, seconds: float) -> HostFenced:
        """Prepare a confirmation, which the caller must commit immediately.

        Raises:
            UsageError: If the group is not ready, or the host cannot be probed or may be back.
        """
        group, cluster = self._group, self._group.cluster
        loop = asyncio.get_running_loop()
        ends_at = loop.time() + seconds
        loss = host.node, host.incarnation, host.lost_at  # the record may change while we wait
        last_alive = cluster.heartbeats.get(host.node)
        with suppress(TimeoutError):
            async with asyncio.timeout(CONFIRM_SECONDS_MAX):
                while group.is_available and not cluster.can_confirm:
                    await group.next_message(CHECK_SECONDS)
        is_reachable = await self._is_reachable(host.node)
        if not cluster.can_confirm:
            reason = group.unavailable_reason or SYNCHRONIZING
            raise UsageError(f"cannot confirm on this host at the moment: {reason}")
        if cluster.heartbeats.get(host.node) != last_alive:
            raise UsageError(f"{host.name} may have returned meanwhile: check it and try again")
        return HostFenced(*loss, max(0, round((ends_at - loop.time()) * 1000)), is_reachable)

    async def _commit(self, name: str, operation: HostFenced | HostRetired) -> HostRecord:
        async with asyncio.timeout(CONFIRM_SECONDS_MAX):
            await self._group.commit(operation)
        cluster = self._group.cluster
        host = cluster.records.hosts[operation.node]
        is_late = isinstance(operation, HostFenced) and not cluster.has_accepted(operation)
        if is_late or host.lost_at != operation.lost_at:
            raise UsageError(f"the state of {name} changed meanwhile: check it and try again")
        return host

    def _find(self, name: str) -> HostRecord:
        """Return the named host's record; raise UsageError unless it is lost."""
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
        return host

    async def _check(self) -> None:
        cluster = self._group.cluster
        for source in self._sources:
            await self._invalidate_old_fencings(source)
        if self._group.unavailable_reason:
            return
        await self.check_for_returns()
        for host in list(cluster.find_lost()):
            for source in self._sources:
                if await self._confirm_from(source, host):
                    break

    async def _confirm_from(self, source: Source, host: HostRecord) -> bool:
        """Confirm a host if the source has fenced it since its last heartbeat."""
        cluster = self._group.cluster
        if self._known.get((source.name, host.node)) != host.incarnation:
            return False
        fenced = await self._query(source, host)
        heartbeat = cluster.heartbeats.get(host.node)
        if fenced is None:
            return False
        if not is_after_heartbeat(fenced, heartbeat):
            if self._outdated.get((source.name, host.node)) != fenced:
                self._outdated[source.name, host.node] = fenced
                self._group.log(
                    f"ignoring the last fencing of {host.name} in {source.name}: the host has been "
                    "up since then, or may have returned while this host was partitioned"
                )
            return False
        remaining = self._seconds - max(0, self._group.wall_time() / SECOND - fenced)
        if remaining <= 0 and not host.is_guarded:
            return False
        confirmation = await self._fenced(host, remaining)
        if confirmation.was_reachable:  # it has booted again, or only its storage was cut off
            self._group.log(f"{source.name} has fenced {host.name}, but its address still responds")
            cluster.heartbeats.record_past_fencing(host.node, fenced + 1)
            return False
        await self._group.commit(confirmation)
        if cluster.has_accepted(confirmation):
            self._group.log(f"{source.name} confirms that {host.name} was fenced")
        return True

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
        except (OSError, RuntimeError) as reason:  # on Python 3.11, a subprocess needs a thread
            if self._errors.get(source.name) != str(reason):
                self._group.log(
                    f"cannot read the fencing history of {host.name} from {source.name}: {reason}"
                )
            self._errors[source.name] = str(reason)
            return None
        self._errors.pop(source.name, None)
        return found
