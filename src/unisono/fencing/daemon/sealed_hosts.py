"""The host daemons' process groups, sealed with the key in `cluster.key_file`."""

import asyncio
import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from unisono._os.entropy import random_bytes
from unisono.engine.client.aio.node import Node
from unisono.engine.values import Batch, Ring, View
from unisono.fencing.daemon.host_keys import HostKeys
from unisono.fencing.daemon.ring_barrier import MARKER, RingBarrier
from unisono.replication.sealed.group import SealedGroup, SealedNode, describe_exclusion
from unisono.replication.sealed.members import Process, ProvenView, SealedMembers

PURPOSE: Final = b"unisono-fenced group "
"""Followed by the group's name, this separates its keys from all other uses of the key file."""


class SealedHosts(SealedNode):
    """One connection to the ring daemon, and what it has seen of unauthenticated processes."""

    def __init__(self, node: Node, keys: HostKeys, log: Callable[[str], None]) -> None:
        super().__init__(node)
        self.keys = keys
        self.log = log
        self.barrier = RingBarrier()
        self.all_members: frozenset[Process] = frozenset()
        """All members of the records' group, authenticated or not."""
        self.excluded: frozenset[Process] = frozenset()
        """Those that have failed to authenticate in time."""
        self.mismatches: dict[Process, str] = {}
        """The processes that claim to be incompatible daemons. Use this for diagnostics only."""

    @property
    def warning(self) -> str:
        """A description of the excluded processes that no version mismatch explains, or ""."""
        if not (processes := self.excluded - self.mismatches.keys()):
            return ""
        hint = "if it is unisono-fenced, it hangs or its cluster.key_file differs from this host's"
        return f"{describe_exclusion(processes)}; {hint}"

    def group(self, name: str | bytes, *, rings: bool) -> SealedGroup:
        """Return the records' group, without joining it."""
        return _RecordsGroup(self, name, rings=rings)


class HostsGroup(SealedGroup):
    """A sealed group that reads the key again when a process joins, which may have a newer one."""

    def __init__(self, hosts: SealedHosts, name: str | bytes, *, rings: bool) -> None:
        super().__init__(hosts.node.group(name, rings=rings))
        self._hosts = hosts
        self._purpose = PURPOSE + os.fsencode(name)

    async def _on_view(self, event: View) -> ProvenView | None:
        if event.joined:
            await self._hosts.keys.refresh(self._hosts.log)
            self._members.rekey(self._hosts.keys.secrets)
        return await super()._on_view(event)


class _RecordsGroup(HostsGroup):
    """The group that replicates the records.

    After rings have merged, it sends nothing until the daemons have authenticated. Each side would
    otherwise commit on its own, with the quorum of the whole ring.
    """

    def __init__(self, hosts: SealedHosts, name: str | bytes, *, rings: bool) -> None:
        super().__init__(hosts, name, rings=rings)
        self._may_send = asyncio.Event()
        hosts.barrier.send = partial(self._send_unsealed, safe=True)

    def _create_protocol(self) -> SealedMembers:
        return SealedMembers(self._hosts.keys.secrets, self._purpose, self.me, random_bytes)

    async def send_many(self, payloads: Sequence[bytes], *, safe: bool = False) -> None:
        await self._may_send.wait()
        await super().send_many(payloads, safe=safe)

    def _receive(self, payload: bytes, batch: Batch) -> bytes | ProvenView | None:
        if not payload.startswith(MARKER):
            return super()._receive(payload, batch)
        if batch.sender == self.me and not batch.transitional:
            self._hosts.barrier.on_marker(payload)
        return None

    async def _on_ring(self, ring: Ring) -> None:
        self._hosts.barrier.resend()  # a reconnection also reports the ring
        if not self._members.is_complete:
            self._may_send.clear()

    def _on_progress(self) -> None:
        self._hosts.all_members = self._members.all_members
        self._hosts.excluded &= self._members.unauthenticated
        if self._members.is_complete:
            self._may_send.set()

    def _on_excluded(self, processes: frozenset[Process]) -> None:
        self._hosts.excluded = processes
