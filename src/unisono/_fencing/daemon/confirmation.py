"""Obtains and announces confirmations that a lost host has been fenced.

Confirmations come from the configured history sources or from an administrator, and are never
accepted for a host that is present. A source's timestamp is compared only with this host's clock;
see `unisono._fencing.core.heartbeats`.

A confirmation ends the host's recorded runs for good. The host also counts as off, until it is in
the ring again or its address responds.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from itertools import product
from typing import Final

from unisono._base.errors import CommitUnknown, UnisonoError, UsageError
from unisono._base.ids import MS, SECOND
from unisono._fencing.core.decision import Presence
from unisono._fencing.core.heartbeats import is_after_heartbeat
from unisono._fencing.core.operations import ConfirmationEnded, HostFenced
from unisono._fencing.core.records import HostRecord
from unisono._fencing.daemon.host_group import HostGroup
from unisono._linux.fencing_sources import FenceAgents, Source

CHECK_SECONDS: Final = 2.0
"""Interval between polls of the history sources."""
CONFIRM_SECONDS_MAX: Final = 10.0
SKEW_SECONDS_MAX: Final = 5.0
"""A fencing that lies further in the future was dated before the clock was set back."""


class Confirmer:
    """Polls the history sources for lost hosts and handles manual confirmations."""

    def __init__(
        self,
        group: HostGroup,
        sources: Sequence[Source],
        seconds: int,
        is_reachable: Callable[[int], Awaitable[bool]],
    ) -> None:
        """Create a confirmer. `seconds` is for the strict rule; `is_reachable` takes a node ID."""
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
        self._was_silent: dict[int, tuple[int, int]] = {}
        """The stamp with which each host last failed to answer a probe."""
        self._errors: dict[tuple[str, int], str] = {}
        self._probe_errors: dict[int, str] = {}

    async def run(self) -> None:
        """Poll the sources and the confirmed hosts until cancelled. No poll delays another."""
        polls: dict[tuple[int, Source | None], asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                while self._group.unavailable_reason:
                    await self._group.next_change(CHECK_SECONDS)
                polls = {key: task for key, task in polls.items() if not task.done()}
                for key in product(self._group.cluster.records.hosts, (None, *self._sources)):
                    polls[key] = polls.get(key) or tasks.create_task(self._poll(*key))
                await asyncio.sleep(CHECK_SECONDS)

    def explain(self, name: str, *, is_retiring: bool = False) -> str:
        """Describe the consequences of confirming a host; raise UsageError if ineligible."""
        machines = self._group.cluster.records.machines.list_on(self._find(name).node)
        images = " or saved" if is_retiring else ""
        return (
            f"{name} is lost. If you confirm, requests will be answered as if no VM were running"
            f"{images} there. VMs last seen running on it: {', '.join(machines) or 'none'}. If a "
            "VM runs there nevertheless, it may be started a second time and corrupt its data."
        )

    async def confirm(self, name: str) -> str:
        """Commit an administrator's confirmation that the host is off, and describe its effect.

        Raises:
            UsageError: If the host is not eligible, or its state changed in the meantime.
            CommitUnknown: If the outcome of the commit is unknown.
            TimeoutError: If the commit takes too long.
        """
        host = self._find(name)
        expires = self._group.cluster.is_strict and not host.is_guarded
        duration = (
            f"for {self._seconds} s; if it will stay off, run `unisono fence retire {name}`"
            if expires
            else "until it returns"
        )
        warning = await self._vouch(host, is_retired=host.is_retired)
        return f"{name} is confirmed as off {duration}{warning}"

    async def retire(self, name: str) -> str:
        """Commit an administrator's promise that the host will stay off. See `confirm`."""
        warning = await self._vouch(self._find(name), is_retired=True)
        return f"{name} is retired until it returns{warning}"

    async def _vouch(self, host: HostRecord, *, is_retired: bool) -> str:
        """Commit and store an administrator's word, and return a warning to append."""
        group, node, version = self._group, host.node, host.version
        ring, last_alive = group.cluster.ring, group.cluster.last_alive(host)
        off_at = (
            max(group.wall_time(), last_alive + MS) / SECOND
        )  # the clock may have been set back
        is_up = await self._is_reachable(node)
        async with asyncio.timeout(CONFIRM_SECONDS_MAX):
            stamp = version, self._find(host.name).changes  # a source may have been faster
            await self._commit(HostFenced(node, stamp, ring, 0, is_up, is_retired), off_at)
            await group.file.save()
        warnings = "its address still responds" if is_up else "", group.file.error
        return "".join(f". Warning: {each}" for each in warnings if each)

    async def _commit(self, confirmation: HostFenced, off_at: float) -> None:
        """Commit that a host was off at a Unix time; raise UsageError if it may be back."""
        group, cluster = self._group, self._group.cluster

        def check() -> HostRecord:
            host = cluster.records.hosts.get(confirmation.node)
            if host is None or not is_after_heartbeat(off_at, cluster.last_alive(host)):
                raise UsageError("the host may have returned meanwhile: check it and try again")
            return host

        check()
        remaining = self._seconds - max(0, group.wall_time() / SECOND - off_at)
        await group.commit(confirmation._replace(milliseconds=max(0, round(remaining * 1000))))
        await group.announce()  # the commit may have spanned a lapse of quorum
        host = check()
        if host.confirmation is None or (confirmation.is_retired and not host.is_retired):
            raise UsageError(f"the state of {host.name} changed meanwhile: check it and try again")
        cluster.tenure.reconfirmed.add(host.node)
        group.local.is_stale.set()  # a heartbeat tells the others

    async def check_for_returns(self, nodes: Iterable[int]) -> None:
        """End the confirmation of each of these hosts that has become reachable again.

        Raises:
            UsageError: If such a host cannot be probed, so that its confirmation is in doubt.
        """
        hosts = map(self._group.cluster.records.hosts.get, sorted(nodes))
        await asyncio.gather(
            *(self._check_return(each) for each in hosts if each and each.confirmation)
        )

    async def _check_return(self, host: HostRecord) -> None:
        confirmation, stamp = host.confirmation, host.stamp
        doubted_at = self._group.cluster.tenure.doubted_at
        is_up = await self._is_reachable(host.node)
        if not is_up:
            self._was_silent[host.node] = stamp
        if confirmation is None:
            return
        if is_up == confirmation.was_reachable:
            if doubted_at == self._group.cluster.tenure.doubted_at:
                self._renew_retirement(host.node, stamp)
        elif is_up:
            await self._group.commit(ConfirmationEnded(host.node, stamp))
            self._group.log(f"node {host.node} responds again: its confirmation has ended")
        else:  # from now on, a response does show that it has returned
            await self._group.commit(confirmation._replace(stamp=stamp, was_reachable=False))

    def _renew_retirement(self, node: int, stamp: tuple[int, int]) -> None:
        """Trust a retirement again, now that a probe has shown no sign of the host's return."""
        cluster = self._group.cluster
        host = cluster.records.hosts.get(node)
        if host and host.is_retired and host.stamp == stamp and node not in cluster.ring_nodes:
            cluster.tenure.reconfirmed.add(node)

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

    async def _poll(self, node: int, source: Source | None) -> None:
        """Ask a source about a host, or probe the host if `source` is None."""
        cluster = self._group.cluster
        if (host := cluster.records.hosts.get(node)) is None:
            return
        is_lost = cluster.find_presence(host) is Presence.LOST and not host.is_retired
        with suppress(CommitUnknown, UsageError):
            if source is None:
                if host.confirmation or (is_lost and self._sources):
                    await self._check_return(host)
            elif is_lost:
                await self._confirm_from(source, host)
            elif host.is_present and self._known.get((source.name, node)) != host.incarnation:
                await self._invalidate_old_fencing(source, host)

    async def _confirm_from(self, source: Source, host: HostRecord) -> None:
        """Confirm a host if the source has fenced it since its last heartbeat."""
        group, cluster = self._group, self._group.cluster
        confirmation = HostFenced(host.node, host.stamp, cluster.ring)
        fenced = await self._query(source, host)
        if fenced is None:
            return
        age = group.wall_time() / SECOND - fenced
        if age < -SKEW_SECONDS_MAX:
            cluster.heartbeats.record_past_fencing(host.node, fenced)
        if not is_after_heartbeat(fenced, cluster.last_alive(host)):
            self._ignore(source, host, fenced, "the host has been up since then, or may have been")
        elif self._was_silent.get(host.node) != host.stamp and await self._is_reachable(host.node):
            # It never went down, so perhaps only its storage was cut off.
            self._ignore(source, host, fenced, "its address still responds")
            cluster.heartbeats.record_past_fencing(host.node, fenced + 1)
        elif age < self._seconds or host.is_guarded or not cluster.is_strict:
            await self._commit(confirmation, fenced)
            group.log(f"{source.name} confirms that {host.name} was fenced")

    def _ignore(self, source: Source, host: HostRecord, fenced: float, reason: str) -> None:
        if self._outdated.get((source.name, host.node)) != fenced:
            self._outdated[source.name, host.node] = fenced
            self._group.log(f"ignoring the last fencing of {host.name} in {source.name}: {reason}")

    async def _invalidate_old_fencing(self, source: Source, host: HostRecord) -> None:
        """Invalidate a fencing that predates the host's daemon, whichever clock dated it."""
        if isinstance(source, FenceAgents):  # it has no history
            return
        fenced, cluster = await self._query(source, host), self._group.cluster
        await self._group.commit()  # proves that the host was not fenced just now
        if (source.name, host.node) not in self._errors and host.node in cluster.present:
            self._known[source.name, host.node] = host.incarnation
            cluster.heartbeats.record_past_fencing(host.node, fenced)

    async def _query(self, source: Source, host: HostRecord) -> float | None:
        try:
            found = await source.find_last(host.name, host.node)
        except (OSError, RuntimeError) as reason:  # on Python 3.11, a subprocess needs a thread
            if self._errors.get((source.name, host.node)) != str(reason):
                self._group.log(
                    f"cannot read the fencing history of {host.name} from {source.name}: {reason}"
                )
            self._errors[source.name, host.node] = str(reason)
            return None
        self._errors.pop((source.name, host.node), None)
        return found
