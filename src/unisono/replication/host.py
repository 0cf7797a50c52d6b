"""`Host`, which attaches a replicated log to the local daemon.

The store, AIS, fencing and `replicate` each wrap their connection in a host. It gives the replica
its name, the size of the cluster, the ring's timeouts, its quorum and its keys. It also hides the
difference between the two IPC protocols. Over the stream protocol, unisonod has a status and
reports quorum with each view. Over libqb, which is all that Corosync speaks, the settings come from
CMAP and the quorum from a separate service. See docs/explanation/replication.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol, TypeVar, runtime_checkable

from unisono._base.errors import ClusterError, CsError
from unisono._base.inline_calls import run_inline
from unisono.engine.client import cmap_client
from unisono.engine.client.aio.node import Node
from unisono.engine.client.core import Core
from unisono.engine.client.quorum_watch import QuorumWatch
from unisono.engine.client.stream import BatchingCore
from unisono.replication.interfaces import (
    DirectChannel,
    DirectReceiver,
    OrderedGroup,
    PairedReplica,
)
from unisono.replication.keys import GroupKeys

LOG: Final = logging.getLogger("unisono")
VOTE_RETRY_SECONDS: Final = 1.0
_Result = TypeVar("_Result")


class RingConfiguration(NamedTuple):
    """The nodes of a ring, and what decides its quorum. A reload can change them."""

    nodes: frozenset[int]
    names: dict[int, str]
    """The result of `Host.read_names`."""
    has_quorum_provider: bool
    may_have_quorum_device: bool


class Host:
    """An open connection to the ring daemon, as a replica needs it.

    The queries raise ClusterError if the daemon does not respond.
    """

    def __init__(self, node: Node, keys: GroupKeys | None = None) -> None:
        """Wrap a node. With `keys`, the replica accepts only peers that have one of them."""
        self.node = node
        self.keys = keys
        self.instance = node._directory
        self.quorum = QuorumWatch(None)
        """The quorum service's notifications. There are none unless `watch_quorum` is running."""
        self._vote = 0
        self._is_vote_due = asyncio.Event()

    @property
    def name(self) -> str:
        """The name under which replicas on this node appear in the list of voters."""
        return f"node{self.node.node_id}"

    @property
    def uses_libqb(self) -> bool:
        """Whether the connection uses libqb. Only this package should depend on that."""
        return self.node.protocol == "qb"

    # -- The replicas' group -----------------------------------------------------------------------

    def group(self, name: str | bytes) -> OrderedGroup:
        """Return a group for replicas, without joining it. A host with keys needs a sealed one."""
        assert self.keys is None, "this group would admit processes without the key"
        group = self.node.group(name, rings=True)
        group._is_replica = True  # a daemon that stops lets its replicas leave first
        return group

    def open_direct(self, group: OrderedGroup, receiver: DirectReceiver) -> DirectChannel | None:
        """Open the channel through which the replicas in `group` bypass the ring, if any."""
        return group._open_direct(receiver)

    # -- The ring's settings -----------------------------------------------------------------------

    async def read_status(self) -> dict[str, Any] | None:
        """Return the status of unisonod, or None if the connection cannot ask for one."""
        return None if self.uses_libqb else await self.node.status()

    async def read_names(self) -> dict[int, str]:
        """Return the name of each node in the node list by node ID, or "" if it has none."""
        if run_inline.get():  # simulations have no CMAP
            return {}
        listed = await query_in_thread(cmap_client.read_node_list, self.instance)
        return {each.node: each.name for each in listed if each.node}

    async def read_configuration(self) -> RingConfiguration:
        """Return the ring's current configuration."""
        status, names = await self.read_status(), await self.read_names()
        if status is not None:
            nodes = frozenset(status["nodes"])
            return RingConfiguration(nodes, names, "votes" in status, "quorum_device" in status)
        provider = await self._read_setting("quorum.provider")
        # Assuming a device costs nothing with Corosync, which keeps its quorum while a ring forms.
        return RingConfiguration(frozenset(names), names, bool(provider), True)

    async def count_nodes(self) -> int:
        """Return the number of configured nodes. Raises UsageError if the daemon has none."""
        if (status := await self.read_status()) and status["nodes"]:
            return len(status["nodes"])
        return await query_in_thread(cmap_client.count_configured_nodes, self.instance)

    async def read_failure_detection_seconds(self) -> float:
        """Return the time after which the ring removes a silent node, or 0 if it is unknown."""
        if (status := await self.read_status()) is not None:
            return int(status.get("failure_detection_ms", 0)) / 1_000
        return await query_in_thread(cmap_client.read_failure_detection_ms, self.instance) / 1_000

    async def read_exclusion_seconds(self) -> float:
        """Return the failover timeout that is in force, or else the failure detection time."""
        if (status := await self.read_status()) is not None:
            timeout_ms = status.get("failover_timeout_ms")
        else:
            timeout_ms = await self._read_setting("runtime.config.totem.failover_timeout")
        return int(timeout_ms or 0) / 1_000 or await self.read_failure_detection_seconds()

    async def has_fallen_back(self) -> bool:
        """Return True if the connection uses libqb, although the daemon must be unisonod."""
        return self.uses_libqb and await self._read_setting("totem.transport") == "ust"

    async def _read_setting(self, key: str) -> Any:
        def read() -> object:
            with cmap_client.CmapClient(self.instance) as keys:
                return keys.find(key)

        return await query_in_thread(read)

    # -- Quorum ------------------------------------------------------------------------------------

    async def watch_quorum(self, on_change: Callable[[], None], *, always: bool = False) -> None:
        """Follow the quorum service until cancelled, if views lack the quorum or if `always`.

        `on_change` is called after each notification, and as soon as the daemon is lost.
        """
        if always or self.uses_libqb:
            self.quorum = QuorumWatch(self.instance, on_change)
            await self.quorum.run()

    def find_quorum(self, ring: int) -> bool | None:
        """Return whether the quorum service calls a ring quorate, or None if it has not said.

        Its notifications are not ordered with the group's events, so one that is about another
        ring says nothing about this one.
        """
        return self.quorum.is_quorate(ring) if self.quorum.is_known(ring) else None

    async def watch_pair(self, replica: PairedReplica) -> None:
        """Tell one of two voters when it may continue alone, until cancelled."""
        if not run_inline.get():  # simulations have neither a quorum device nor fencing
            from unisono.replication.takeover.pair import PairMonitor

            await PairMonitor(self.instance, replica).run()

    def report_vote(self, quorum: int) -> None:
        """Have `send_votes` send the store's `ReplicaCore.voting_quorum`."""
        self._vote = quorum
        self._is_vote_due.set()

    async def send_votes(self) -> None:
        """Tell unisonod whether the member beside it can vote, so that its ring keeps a quorum.

        The daemon forgets the vote when the connection closes. A refused one is repeated, since
        root may yet allow it. This runs until cancelled, except over libqb, which has no votes.
        """
        is_refused = False
        while not self.uses_libqb and await self._is_vote_due.wait():
            self._is_vote_due.clear()
            try:
                await self.node._query(self._request_vote)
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
                    await asyncio.sleep(VOTE_RETRY_SECONDS)
                    self._is_vote_due.set()

    def _request_vote(self, core: Core) -> int:
        assert isinstance(core, BatchingCore)
        return core.request_vote(self._vote)


@runtime_checkable
class OwnRing(Protocol):
    """A node whose ring member runs in this process, so that there is no daemon to ask."""

    def create_host(self) -> Host:
        """Return a host that asks the ring member instead."""


def create_host(node: Node) -> Host:
    """Return a host without keys for any open node, whether it is embedded or on a daemon."""
    return node.create_host() if isinstance(node, OwnRing) else Host(node)


async def query_in_thread(query: Callable[..., _Result], *arguments: object) -> _Result:
    """Run a blocking query to the daemon. Raises ClusterError if no thread can start."""
    try:
        return await asyncio.to_thread(query, *arguments)
    except RuntimeError as error:
        raise ClusterError(CsError.NO_RESOURCES, f"cannot query the daemon: {error}") from error
