"""Confirmation: how the hosts learn that a lost one was fenced, and is certainly off.

Interface:   `Confirmer`: `run` asks the configured sources; `confirm` is an administrator's word.
Invariants:  a source's time is compared with this host's own clock only, and what counts for all is
             the place in the common order: see `unisono._fencing.core.life_signs`.
Must not:    take the word of anybody about a host that is there.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, Protocol

from unisono._base.errors import CommitUnknown, UsageError
from unisono._fencing.core.life_signs import is_later
from unisono._fencing.core.operations import Fenced
from unisono._fencing.core.records import HostRecord
from unisono._fencing.daemon.host_group import HostGroup

CHECK_SECONDS: Final = 2.0
"""Between two looks whether a lost host was fenced."""
CONFIRM_SECONDS_MAX: Final = 10.0


class Source(Protocol):
    """Somebody who knows when a host was fenced."""

    name: str

    async def find_last(self, host: str, node: int) -> float | None:
        """When the fencing of this host was last completed, in seconds since 1970; None: never.

        OSError with a text for the log when it cannot be found out.
        """


class Confirmer:
    """Asks while a host is lost."""

    def __init__(self, group: HostGroup, sources: Sequence[Source]) -> None:
        self._group = group
        self._sources = sources
        self._known: dict[tuple[str, int], int] = {}
        """Daemons that a source was asked about, by source and node: what it knew then is older."""
        self._troubles: dict[str, str] = {}

    async def run(self) -> None:
        """Until cancelled."""
        while self._sources:
            with suppress(CommitUnknown, UsageError):
                await self._check()
            await asyncio.sleep(CHECK_SECONDS)

    def explain(self, name: str) -> str:
        """What `confirm` would mean; UsageError if it would be refused."""
        host, records = self._find(name), self._group.cluster.records
        machines = [each.name for each in records.machines.values() if host.node in each.running]
        return (
            f"{name} was lost. If you confirm, requests are answered as if nothing ran there; "
            f"when last heard of, these did: {', '.join(machines) or 'none'}. If one of them still "
            "runs, it will be started a second time and destroy its data."
        )

    async def confirm(self, name: str) -> None:
        """An administrator says that this host is off. UsageError, CommitUnknown."""
        host = self._find(name)
        async with asyncio.timeout(CONFIRM_SECONDS_MAX):
            await self._group.commit(
                Fenced(host.node, host.incarnation, host.gone, "an administrator")
            )
        if not self._group.cluster.records.hosts[host.node].is_clear:
            raise UsageError(f"{name} has come back meanwhile, or was lost again: look again")

    def _find(self, name: str) -> HostRecord:
        """The host of this name, if its fencing would mean anything."""
        cluster = self._group.cluster
        if self._group.lack:
            raise UsageError(f"nothing can be confirmed here now: {self._group.lack}")
        hosts = [host for host in cluster.records.hosts.values() if host.name == name]
        if len(hosts) != 1:
            names = ", ".join(sorted(host.name for host in cluster.records.hosts.values()))
            raise UsageError(f"{len(hosts)} hosts are called {name}; known are: {names}")
        host = hosts[0]
        if host.node in cluster.members:
            raise UsageError(f"{name} is a member of the cluster: it is not off")
        if host.node in cluster.ring_nodes:
            raise UsageError(f"{name} runs, without unisono-fenced: start it there")
        if host.is_there:
            raise UsageError(f"{name} was lost just now: try again")
        if host.is_clear:
            raise UsageError(f"nothing runs on {name}: that is known already")
        return host

    async def _check(self) -> None:
        cluster = self._group.cluster
        for source in self._sources:
            await self._learn_old(source)
        if self._group.lack:
            return
        for host in list(cluster.find_lost()):
            for source in self._sources:
                if self._known.get((source.name, host.node)) != host.incarnation:
                    continue
                fenced = await self._ask(source, host)
                if fenced is not None and is_later(fenced, cluster.signs.get(host.node)):
                    await self._group.commit(
                        Fenced(host.node, host.incarnation, host.gone, source.name)
                    )
                    break

    async def _learn_old(self, source: Source) -> None:
        """Which fencings are older than the hosts' present daemons, whatever clock they have.

        A host that was lost before the source could be asked is confirmed by its next fencing only.
        """
        cluster = self._group.cluster
        for node, host in list(cluster.records.hosts.items()):
            if self._known.get((source.name, node)) != host.incarnation:
                fenced = await self._ask(source, host)
                if source.name in self._troubles:
                    return
                self._known[source.name, node] = host.incarnation
                cluster.signs.hear_of(node, fenced)

    async def _ask(self, source: Source, host: HostRecord) -> float | None:
        try:
            found = await source.find_last(host.name, host.node)
        except OSError as reason:
            if self._troubles.get(source.name) != str(reason):
                self._group.tell(f"{source.name} does not say whether {host.name} is off: {reason}")
            self._troubles[source.name] = str(reason)
            return None
        self._troubles.pop(source.name, None)
        return found
