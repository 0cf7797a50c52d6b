"""Mutants of CPG membership, notifications and message delivery."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono.engine.services.cpg import Cpg
from unisono.engine.services.groups import Groups
from unisono.engine.services.stream import StreamClient

CPG: Final = (
    Mutant(
        "the-dead-stay",
        "Processes on failed nodes are not removed together with their nodes.",
        Cpg,
        "_remove_down_nodes",
        "if member.node_id not in survivors:",
        "if member.node_id not in survivors and member.node_id in members:",
    ),
    Mutant(
        "downlist-says-procdown",
        "Processes on a failed node are reported as PROCDOWN instead of NODEDOWN.",
        Cpg,
        "_remove_down_nodes",
        "Reason.NODEDOWN",
        "Reason.PROCDOWN",
    ),
    Mutant(
        "lists-of-newcomers-unread",
        "Join lists from newly joined nodes are ignored.",
        Cpg,
        "_add_listed_processes",
        "joinlists.keys() & members - {self.context.node_id}",
        "joinlists.keys() & self._joinlists.survivors - {self.context.node_id}",
    ),
    Mutant(
        "joinlist-told-twice",
        "Processes that are already known are announced again from a join list.",
        Cpg,
        "_add_listed_processes",
        "group = self.groups.add(name, node_id, pid)",
        "group = self.groups.add(name, node_id, pid) or self.groups.by_name.get(name)",
    ),
    Mutant(
        "death-not-told",
        "A client's death is not announced to the other nodes.",
        Cpg,
        "depart",
        "self._start_leave(member, Reason.PROCDOWN)",
        "pass",
    ),
    Mutant(
        "waiting-leaves-lost",
        "Leaves deferred during synchronisation are dropped when it ends.",
        Cpg,
        "resumed",
        "self.context.effects += self._deferred_leaves",
        "pass",
    ),
    Mutant(
        "own-list-lacks-the-last",
        "A node omits its last process from its join list.",
        Cpg,
        "sync_process",
        "wire.encode_joinlist(processes)",
        "wire.encode_joinlist(processes[:-1] or processes)",
    ),
    Mutant(
        "leaver-still-gets",
        "A client keeps receiving messages after its leave is delivered.",
        Cpg,
        "on_procleave",
        "own.detach(group)",
        "pass",
    ),
    Mutant(
        "change-not-told-to-stream-clients",
        "Stream clients miss views if the group also has local libcpg clients.",
        Cpg,
        "_announce",
        "(*group.libcpg, *group.stream)",
        "(group.libcpg or group.stream)",
    ),
    Mutant(
        "node-forgotten-too-early",
        "When one of a node's two members leaves, the other's messages are dropped.",
        Groups,
        "remove",
        "if left:",
        "if left > 1:",
    ),
    Mutant(
        "first-client-gets-the-block",
        "A batch is delivered only to the first stream client on each node.",
        Cpg,
        "deliver_batch",
        "for client in group.stream:",
        "for client in group.stream[:1]:",
    ),
    Mutant(
        "last-messages-count-as-held",
        "Batches delivered in a transitional configuration are not flagged.",
        Cpg,
        "deliver_batch",
        "flags = self.context.is_transitional",
        "flags = 0",
    ),
    Mutant(
        "every-view-is-quorate",
        "Every view reports quorum, regardless of the votes.",
        StreamClient,
        "flush_changes",
        "self._send_view(change, bool(quorate))",
        "self._send_view(change, True)",
    ),
    Mutant(
        "first-client-gets-the-message",
        "A message is delivered only to the first libcpg client on each node.",
        Cpg,
        "_notify_libcpg",
        "for client in group.libcpg:",
        "for client in group.libcpg[:1]:",
    ),
)
