"""Keeps a daemon's other users out of the log of the members on its ring."""

import os
from contextlib import AbstractAsyncContextManager
from typing import Any, Final, Self

from unisono._os.entropy import random_bytes
from unisono.engine.client.aio.group import Group
from unisono.engine.client.aio.node import Node
from unisono.replication.driver import LOG
from unisono.replication.envelope import SEALED_HELLO
from unisono.replication.interfaces import OrderedGroup
from unisono.replication.sealed.group import SealedGroup, SealedNode, describe_exclusion
from unisono.replication.sealed.members import Process, SealedMembers
from unisono.store.server.keyring import Keyring

PURPOSE: Final = b"unisono member group "
"""Followed by the group's name, this separates its keys from all other uses of the key file."""


class SealedHost(SealedNode):
    """A node whose replica accepts only peers that have the cluster's key."""

    def __init__(self, node: Node, keyring: Keyring) -> None:
        super().__init__(node)
        self._keyring = keyring

    async def _exclusion_seconds(self) -> float:
        return await self.node._exclusion_seconds()

    async def status(self, *, diagnosis: bool = False) -> dict[str, Any]:
        """Return the status of the ring."""
        return await self.node.status(diagnosis=diagnosis)

    def group(self, name: str | bytes, *, rings: bool) -> AbstractAsyncContextManager[OrderedGroup]:
        """Return the log's group, without joining it."""
        group = self.node.group(name, rings=rings)
        return _MembersGroup(group, self._keyring, PURPOSE + os.fsencode(name))


class _MembersGroup(SealedGroup):
    def __init__(self, group: Group, keyring: Keyring, purpose: bytes) -> None:
        super().__init__(group)
        self._keyring = keyring
        self._purpose = purpose
        self._reported: frozenset[Process] = frozenset()

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        self._keyring.on_change.append(self._rekey)
        return self

    async def __aexit__(self, *details: Any) -> None:
        self._keyring.on_change.remove(self._rekey)
        await super().__aexit__(*details)

    def _create_protocol(self) -> SealedMembers:
        keys = [*self._keyring.keys.values()]
        return SealedMembers(keys, self._purpose, self.me, random_bytes, hello=SEALED_HELLO)

    def _rekey(self) -> None:
        self._members.rotate([*self._keyring.keys.values()])
        self._changed.set()

    def _on_excluded(self, processes: frozenset[Process]) -> None:
        if new := processes - self._reported:
            hint = "all members need the same --key-file"
            LOG.warning("%s; %s", describe_exclusion(new), hint)
        self._reported = processes
