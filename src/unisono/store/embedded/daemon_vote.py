"""Tells `unisonod` whether the member beside it can vote, so that its ring keeps a quorum."""

import asyncio
import logging
from typing import Final

from unisono._base.errors import ClusterError, CsError
from unisono.engine.client.aio.node import Node
from unisono.engine.client.core import Core
from unisono.engine.client.stream import BatchingCore

LOG: Final = logging.getLogger("unisono")
RETRY_SECONDS: Final = 1.0


class DaemonVote:
    """Sends the latest vote on the node's connection. The daemon forgets it when that closes."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._quorum = 0
        self._is_due = asyncio.Event()

    def report(self, quorum: int) -> None:
        """Have `ReplicaCore.voting_quorum` sent."""
        self._quorum = quorum
        self._is_due.set()

    async def run(self) -> None:
        """Send each change until cancelled. Repeat a refused one, since root may yet allow it."""
        is_refused = False
        while await self._is_due.wait():
            self._is_due.clear()
            try:
                await self._node._query(self._request)
                is_refused = False
            except ClusterError as error:
                if error.code is CsError.ACCESS and not is_refused:
                    is_refused = True
                    LOG.warning(
                        "The daemon ignores this member when it chooses the nodes of its ring: if "
                        "totem.failover_timeout is set, run `unisono member --daemon --admit USER` "
                        "as root"
                    )
                if error.code is not CsError.NOT_SUPPORTED:
                    await asyncio.sleep(RETRY_SECONDS)
                    self._is_due.set()

    def _request(self, core: Core) -> int:
        assert isinstance(core, BatchingCore)
        return core.request_vote(self._quorum)
