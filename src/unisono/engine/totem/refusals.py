"""Refusals of membership proposals, encoded as joins so that every transport can carry them.

A node refuses a proposal that includes nodes which are missing from its nodelist. It has no address
for those nodes, so the proposer relays the refusal to them.

Unlike any other join except a leave, these joins do not list their sender. Corosync treats a
refusal as an ordinary join that declares it failed, and so gives up on the sender too.
"""

from collections.abc import Sequence
from typing import NamedTuple

from unisono._base.ids import NodeId, RingSeq
from unisono.engine.totem.wire.srp import Join


class Refusal(NamedTuple):
    """A node that cannot share a ring with `unknown`, because its nodelist lacks them."""

    node: NodeId
    unknown: Sequence[NodeId]


def make_refusal(refusal: Refusal, proposer: NodeId, ring_seq: RingSeq) -> Join:
    """Build the reply to a proposal."""
    return Join(refusal.node, [proposer, *refusal.unknown], [proposer], ring_seq)


def make_relay(me: NodeId, refuser: NodeId, unknown: NodeId, ring_seq: RingSeq) -> Join:
    """Build the message that tells `unknown` that `refuser` does not list it."""
    return Join(me, [unknown, refuser], [refuser], ring_seq)


def parse_refusal(join: Join, me: NodeId) -> Refusal | None:
    """Return the refusal that `join` carries, or None if it is a proposal or a leave."""
    if join.leave or join.system_from in join.proc or len(join.proc) < 2 or join.proc[0] != me:
        return None
    if join.failed == [me]:
        return Refusal(join.system_from, join.proc[1:])
    return Refusal(join.failed[0], [me]) if join.failed == join.proc[1:2] else None
