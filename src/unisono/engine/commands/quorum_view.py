"""Queries for the quorum state, votes and node names that corosync-quorumtool shows.

The quorum flag, ring ID and member list come from a single event, so they are consistent with each
other. It is an error if the daemon does not report the votes of a member. Corosync's counterparts
are lib/quorum.c, lib/votequorum.c and lib/cfg.c.
"""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from math import inf
from typing import Final

from unisono._base.errors import ClusterError, UsageError
from unisono._base.event import event
from unisono._base.ids import RingId
from unisono.engine.client.cmap_client import CmapClient
from unisono.engine.client.nodelist import node_addresses, node_name
from unisono.engine.client.service import CALL_SECONDS_MAX, Service, await_verdict, report_errors_as
from unisono.engine.wire.ipc import cfg, qb, quorum, votequorum

VOTES_PROVIDER: Final = "corosync_votequorum"
_MODEL: Final = 1
"""The version of the quorum API whose notifications include the ring ID."""


@event
class Node:
    """A cluster member. `info` is None unless the quorum provider is votequorum."""

    node_id: int
    name: str
    info: votequorum.Info | None


@event
class QuorumView:
    """A membership and its quorum state. `nodes` keeps the order reported by the daemon."""

    provider: str | None
    local: int
    quorate: bool
    ring: RingId
    nodes: list[Node]

    @property
    def local_info(self) -> votequorum.Info | None:
        """The vote information of the local node, or None without votequorum."""
        return next((node.info for node in self.nodes if node.node_id == self.local), None)


class QuorumServices:
    """Connections to the CMAP, quorum, CFG and votequorum services, as a context manager."""

    def __init__(self, instance: str | None) -> None:
        """Connect to the services. Raises UsageError with the exact messages that pcs parses."""
        with ExitStack() as stack:
            with _fail_with("Cannot initialize CMAP service"):
                self._keys = stack.enter_context(CmapClient(instance))
            with _fail_with("Cannot initialize QUORUM service"):
                self._quorum = stack.enter_context(Service("quorum", instance))
            with _fail_with("Cannot initialise CFG service"):
                self.cfg = stack.enter_context(Service("cfg", instance))
            self._provider = self._keys.text("quorum.provider")
            self.votes: Service | None = None
            if self._provider == VOTES_PROVIDER:
                with _fail_with("Cannot initialise VOTEQUORUM service"):
                    self.votes = stack.enter_context(Service("votequorum", instance))
            self.local = self.cfg.query(cfg.encode_local_get(), cfg.decode_local_get_reply)
            self._stack = stack.pop_all()

    def __enter__(self) -> "QuorumServices":
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def views(self, *, follow: bool = False, addresses: "AddressFormat") -> Iterator[QuorumView]:
        """Yield the current view and, if `follow` is set, a new one after every change."""
        self._quorum.query(quorum.encode_model_gettype(_MODEL), quorum.decode_gettype_reply)
        flags = quorum.TRACK_CHANGES if follow else quorum.TRACK_CURRENT
        await_verdict(partial(self._quorum.execute, quorum.encode_trackstart(flags)))
        while True:
            message = self._quorum.wait_for_event(inf if follow else CALL_SECONDS_MAX)
            if qb.message_id(message) != quorum.Response.V1_QUORUM:
                continue
            notification = quorum.decode_v1_quorum(message)
            nodes = [
                Node(node, self._name(node, addresses), self.info(node))
                for node in notification.nodes
            ]
            yield QuorumView(
                self._provider, self.local, notification.quorate, notification.ring, nodes
            )
            if not follow:
                return

    def info(self, node: int) -> votequorum.Info | None:
        """Return the vote information of a node, or None without votequorum."""
        if self.votes is None:
            return None
        request = votequorum.encode_getinfo(node)
        with report_errors_as(f"Unable to get node {node} info: "):
            return await_verdict(
                partial(self.votes.query, request, votequorum.decode_getinfo_reply)
            )

    def _name(self, node: int, addresses: "AddressFormat") -> str:
        """Return the display name of a node.

        Its nodelist name takes the place of the first address.
        """
        with report_errors_as(f"Unable to get node address for nodeid {node}: "):
            node_ips = node_addresses(self.cfg, node)
        nodelist_name = None if addresses.numeric else node_name(self._keys, node)
        labels = [nodelist_name or addresses.show(node_ips[0])] if node_ips or nodelist_name else []
        if addresses.show_all:
            labels += map(addresses.show, node_ips[1:])
        return ", ".join(labels)


class AddressFormat:
    """Address display options: numeric or resolved, and the first address or all of them."""

    def __init__(self, *, numeric: bool = False, show_all: bool = False) -> None:
        self.numeric = numeric
        self.show_all = show_all

    def show(self, address: str) -> str:
        """Format an address, falling back to the numeric form if it cannot be resolved."""
        if not self.numeric:
            with suppress(OSError):
                return socket.getnameinfo((address, 0), 0)[0]
        return address


@contextmanager
def _fail_with(text: str) -> Iterator[None]:
    """Convert a ClusterError raised inside the block to a UsageError with the given text."""
    try:
        yield
    except ClusterError as error:
        raise UsageError(text) from error
