"""What the daemon says about quorum, votes and names, put together for corosync-quorumtool.

Interface:   `QuorumServices`, in `with`: `views` yields one view, or one after each change.
Corosync:    lib/quorum.c, lib/votequorum.c, lib/cfg.c.
Invariants:  verdict, ring and members come from one event, so that they belong together; a member
             whose votes the daemon does not tell is an error.
"""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from math import inf
from typing import Final

from unisono._base.errors import ClusterError, UsageError
from unisono._base.event import event
from unisono._base.ids import RingId
from unisono._base.wire.ipc import cfg, qb, quorum, votequorum
from unisono._cli.corosync.nodelist import node_addresses, node_name
from unisono._client.key_map import KeyMap
from unisono._client.service import CALL_SECONDS_MAX, Service, naming

VOTES_PROVIDER: Final = "corosync_votequorum"
_MODEL: Final = 1
"""Of the quorum service: the one whose events name the ring."""


@event
class Node:
    """A member; `info` is None unless votequorum runs."""

    node_id: int
    name: str
    info: votequorum.Info | None


@event
class QuorumView:
    """One membership, with the verdict on it; `nodes` are in the daemon's order."""

    provider: str | None
    local: int
    quorate: bool
    ring: RingId
    nodes: list[Node]

    @property
    def own(self) -> votequorum.Info | None:
        """Votes and quorum as the asked node sees them."""
        return next((node.info for node in self.nodes if node.node_id == self.local), None)


class QuorumServices:
    """Connections to all services that know something about it."""

    def __init__(self, instance: str | None) -> None:
        """UsageError names the service that cannot be reached, in the words that pcs knows."""
        with ExitStack() as stack:
            with _needing("Cannot initialize CMAP service"):
                self._keys = stack.enter_context(KeyMap(instance))
            with _needing("Cannot initialize QUORUM service"):
                self._quorum = stack.enter_context(Service("quorum", instance))
            with _needing("Cannot initialise CFG service"):
                self.cfg = stack.enter_context(Service("cfg", instance))
            self._provider = self._keys.text("quorum.provider")
            self.votes: Service | None = None
            if self._provider == VOTES_PROVIDER:
                with _needing("Cannot initialise VOTEQUORUM service"):
                    self.votes = stack.enter_context(Service("votequorum", instance))
            self.local = self.cfg.ask(cfg.encode_local_get(), cfg.decode_local_get_reply)
            self._stack = stack.pop_all()

    def __enter__(self) -> "QuorumServices":
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def views(self, *, follow: bool = False, addresses: "Addresses") -> Iterator[QuorumView]:
        """The current view; with `follow` also each later one, until the daemon ends."""
        self._quorum.ask(quorum.encode_model_gettype(_MODEL), quorum.decode_gettype_reply)
        flags = quorum.TRACK_CHANGES if follow else quorum.TRACK_CURRENT
        self._quorum.order(quorum.encode_trackstart(flags))
        while True:
            said = self._quorum.await_event(inf if follow else CALL_SECONDS_MAX)
            if qb.message_id(said) != quorum.Response.V1_QUORUM:
                continue
            verdict = quorum.decode_v1_quorum(said)
            nodes = [
                Node(node, self._name(node, addresses), self.info(node)) for node in verdict.nodes
            ]
            yield QuorumView(self._provider, self.local, verdict.quorate, verdict.ring, nodes)
            if not follow:
                return

    def info(self, node: int) -> votequorum.Info | None:
        """Votes of a node; None unless votequorum runs. ClusterError."""
        if self.votes is None:
            return None
        with naming(f"Unable to get node {node} info: "):
            return self.votes.ask(votequorum.encode_getinfo(node), votequorum.decode_getinfo_reply)

    def _name(self, node: int, addresses: "Addresses") -> str:
        """Its name in the nodelist in place of its first address, unless numbers are wanted."""
        with naming(f"Unable to get node address for nodeid {node}: "):
            found = node_addresses(self.cfg, node)
        known = None if addresses.numeric else node_name(self._keys, node)
        shown = [known or addresses.show(found[0])] if found or known else []
        if addresses.every:
            shown += map(addresses.show, found[1:])
        return ", ".join(shown)


class Addresses:
    """How addresses are shown: as numbers or by the resolver's names, the first or every one."""

    def __init__(self, *, numeric: bool = False, every: bool = False) -> None:
        self.numeric = numeric
        self.every = every

    def show(self, address: str) -> str:
        """One address; a number also when the resolver fails."""
        if not self.numeric:
            with suppress(OSError):
                return socket.getnameinfo((address, 0), 0)[0]
        return address


@contextmanager
def _needing(text: str) -> Iterator[None]:
    """The line for a connection that is refused inside."""
    try:
        yield
    except ClusterError as error:
        raise UsageError(text) from error
