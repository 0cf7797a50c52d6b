"""Announces this daemon's version to the other hosts, and collects theirs.

The announcement that counts is the claim in a daemon's proof. Each daemon also sends it in the
clear, so that releases which cannot authenticate each other can still name the mismatch.

The group's sealed messages are the announcements of `GuestKeys`, which older releases ignore.
"""

import asyncio
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

from unisono._base.errors import ClusterError, UsageError
from unisono._base.levels import common
from unisono._os.entropy import random_bytes
from unisono.engine.values import Batch, Gap, View
from unisono.fencing.core.versions import HostVersion, Roster
from unisono.fencing.daemon.guest_keys import GuestKeys
from unisono.fencing.daemon.sealed_hosts import HostsGroup, SealedHosts
from unisono.replication.limits import SEALED_AUTH_TIMEOUT_SECONDS
from unisono.replication.sealed.members import Process, ProvenView, SealedMembers

GROUP_SUFFIX: Final = b"/versions"
PREFIX_BYTES_MAX: Final = 100
"""How much of the name of the records' group is used, so that the suffix always fits."""
SETTLE_SECONDS_MAX: Final = 3 * SEALED_AUTH_TIMEOUT_SECONDS
"""How long a daemon waits for the others' announcements. One that hangs sends none."""


class _VersionsGroup(HostsGroup):
    def __init__(self, hosts: SealedHosts, name: str, own: HostVersion) -> None:
        super().__init__(hosts, os.fsencode(name)[:PREFIX_BYTES_MAX] + GROUP_SUFFIX, rings=False)
        self._own = own
        self.versions: dict[Process, HostVersion] = {}
        """The authenticated announcements."""

    def _create_protocol(self) -> SealedMembers:
        self.versions.clear()
        self._hosts.mismatches.clear()
        return SealedMembers(
            self._hosts.keys.secrets, self._purpose, self.me, random_bytes,
            claim=self._own.encode(), on_claim=self._on_claim,
        )  # fmt: skip

    def _on_claim(self, sender: Process, claim: bytes) -> None:
        self.versions[sender] = HostVersion.decode(claim)

    async def _on_view(self, event: View) -> ProvenView | None:
        for member in {*self.versions, *self._hosts.mismatches}.difference(event.members):
            self.versions.pop(member, None)
            self._hosts.mismatches.pop(member, None)
        if event.joined:
            self._send_unsealed(self._own.encode())
        return await super()._on_view(event)

    def _receive(self, payload: bytes, batch: Batch) -> bytes | ProvenView | None:
        if not payload.startswith(b"["):
            return super()._receive(payload, batch)
        peer, sender = HostVersion.decode(payload), batch.sender
        if sender in self._members.all_members and not common([peer.levels, self._own.levels]):
            name = f"unisono-fenced on node {sender.node_id}"
            self._hosts.mismatches[sender] = self._own.describe_mismatch(name, peer)
        return None


@asynccontextmanager
async def exchange_versions(
    hosts: SealedHosts,
    name: str,
    roster: Roster,
    guest_keys: GuestKeys,
    on_change: Callable[[], None],
) -> AsyncGenerator[None, None]:
    """Keep `roster` and `guest_keys` current during the block. `name` is the records' group."""
    is_settled = asyncio.Event()

    async def announce(group: _VersionsGroup) -> None:
        while await guest_keys.is_stale.wait():
            guest_keys.is_stale.clear()
            with suppress(ClusterError, UsageError):  # the view after a reconnection repeats it
                await group.send_many([guest_keys.encode()])

    async def receive(group: _VersionsGroup) -> None:
        async for event in group.batches():
            match event:
                case View(members=members):
                    roster.on_view(members)
                    guest_keys.on_view([each.node_id for each in members], hosts.keys.secrets)
                    for member in members:
                        roster.on_announcement(member.node_id, group.versions[member])
                case Batch(sender=sender, payloads=[*_, latest]):
                    guest_keys.on_announcement(sender.node_id, bytes(latest))
                    continue
                case Gap():
                    roster.on_view(())
            if roster.is_settled:
                is_settled.set()
            on_change()

    roster.on_view(())
    try:
        async with _VersionsGroup(hosts, name, roster.own) as group, asyncio.TaskGroup() as tasks:
            running = [tasks.create_task(each(group)) for each in (receive, announce)]
            with suppress(TimeoutError):
                async with asyncio.timeout(SETTLE_SECONDS_MAX):
                    await is_settled.wait()
            yield
            for task in running:
                task.cancel()
    except BaseExceptionGroup as errors:
        raise errors.exceptions[0] from None
