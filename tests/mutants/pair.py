"""Mutants of the rule for two voters, each with the simulated scenario that exposes it."""

from collections.abc import Callable
from typing import Final

from tests.mutants.mutant import Mutant
from tests.simulation.replication import pair_scenarios as scenarios
from unisono.replication.protocol import planning as reconfiguration
from unisono.replication.protocol import view_change
from unisono.replication.protocol import view_change as refill
from unisono.replication.protocol.local_state import LocalState
from unisono.replication.protocol.pair import Pair
from unisono.replication.protocol.replica import ReplicaCore

PAIR: Final[dict[Mutant, Callable[[], None]]] = {
    Mutant(
        "takeover-without-evidence",
        "Any lone voter takes over.",
        view_change,
        "_plan_takeover",
        "report.evidence and ",
        "",
    ): scenarios.only_the_survivor_restarts_alone,
    Mutant(
        "takeover-needs-both",
        "The record of a takeover needs the lost voter.",
        LocalState,
        "configurations",
        " or record.configuration.sole",
        "",
    ): scenarios.only_the_survivor_restarts_alone,
    Mutant(
        "pair-never-re-forms",
        "The survivor stays the sole voter.",
        reconfiguration,
        "plan_configuration",
        ', sole=b""',
        "",
    ): scenarios.failures_alternate,
    Mutant(
        "refusal-forgotten",
        "A vote counts after a refusal.",
        Pair,
        "may_win_vote",
        " and self._refused_ring < right.ring",
        "",
    ): scenarios.refused_node_later_gets_the_vote,
    Mutant(
        "refusal-missed",
        "A new subscription vouches for the time before it.",
        Pair,
        "on_quorum",
        "ring if size == 1 else ring - 1",
        "0",
    ): scenarios.refusal_is_missed_during_a_resubscription,
    Mutant(
        "reconnection-ignored",
        "A vote counts on a new connection.",
        Pair,
        "may_win_vote",
        "return is_connected and",
        "return",
    ): scenarios.frozen_node_wakes_after_the_winner_has_died,
    Mutant(
        "right-never-renewed",
        "A new connection starts no view.",
        ReplicaCore,
        "on_pair_changed",
        "pair.reported != pair.setup",
        "False",
    ): scenarios.device_reconnects_before_the_failure,
    Mutant(
        "fencing-overrules-the-device",
        "Fencing counts although the peer may have won the vote.",
        Pair,
        "on_fenced",
        " and self.awaits(Authority.FENCING)",
        "",
    ): scenarios.refused_node_later_gets_the_vote,
    Mutant(
        "two-node-is-a-vote",
        "The quorum of two_node counts as a vote.",
        Pair,
        "may_win_vote",
        " or not self.awaits(Authority.DEVICE)",
        "",
    ): scenarios.two_node_splits_without_fencing,
    Mutant(
        "old-fencing-counts",
        "A fencing counts after the peer has rejoined.",
        Pair,
        "on_fenced",
        "right is self.right and ",
        "",
    ): scenarios.fencing_is_reported_after_the_node_has_rejoined,
    Mutant(
        "evidence-kept",
        "Evidence outlasts the next joint view.",
        Pair,
        "on_view_entered",
        'record.number, "", None',
        "record.number, self.evidence, None",
    ): scenarios.failures_alternate,
    Mutant(
        "exit-in-any-ring",
        "An exit counts although the peer has had its own ring.",
        Pair,
        "on_exit",
        " and self._is_ring_unchanged",
        "",
    ): scenarios.winner_exits_before_the_loser_has_caught_up,
    Mutant(
        "claim-in-any-ring",
        "A claim counts although the peer has had its own ring.",
        Pair,
        "on_takeover",
        " and self._is_ring_unchanged",
        "",
    ): scenarios.ring_breaks_while_a_hung_peer_is_excluded,
    Mutant(
        "claim-in-transition",
        "A claim counts although the peer's daemon may lack it.",
        Pair,
        "on_takeover",
        "or is_safe",
        "or True",
    ): scenarios.ring_breaks_while_a_hung_peer_is_excluded,
    Mutant(
        "claim-is-agreed",
        "A claim is sent without safe delivery.",
        ReplicaCore,
        "needs_safe_delivery",
        "type(each) is Takeover",
        "False",
    ): scenarios.ring_breaks_while_a_hung_peer_is_excluded,
    Mutant(
        "claim-ignored",
        "The loser keeps its right.",
        Pair,
        "on_takeover",
        "self.right = None",
        "pass",
    ): scenarios.ring_breaks_while_a_hung_peer_is_excluded,
    Mutant(
        "claim-not-echoed",
        "The loser does not consent.",
        Pair,
        "on_takeover",
        "return right is not None",
        "return False",
    ): scenarios.disk_hangs_on_corosync,
    Mutant(
        "right-outlasts-the-connection",
        "A replica keeps its right after it has left the group.",
        Pair,
        "forfeit",
        "self.right = self._pending = None",
        "pass",
    ): scenarios.replica_is_disconnected_from_its_daemon,
    Mutant(
        "right-before-the-commit",
        "A rejoining voter has the right before its peer has stored the view.",
        Pair,
        "on_view_entered",
        "if is_unrivalled:",
        "if True:",
    ): scenarios.survivor_dies_before_it_has_stored_the_joint_view,
    Mutant(
        "survivor-waits-for-the-commit",
        "The survivor has no right while its peer rejoins.",
        Pair,
        "on_view_entered",
        "if is_unrivalled:",
        "if False:",
    ): scenarios.peer_dies_while_it_rejoins,
    Mutant(
        "stale-voter-refills",
        "A stale voter repairs the survivor that has lost its disk.",
        refill,
        "plan_refill",
        "current.is_durable and doubtful - copies",
        "False",
    ): scenarios.survivor_loses_its_disk,
    Mutant(
        "current-voter-never-refills",
        "A current voter refuses a peer with an empty disk.",
        refill,
        "_find_possible_survivors",
        "best.is_current or ",
        "",
    ): scenarios.peer_returns_empty_before_it_is_confirmed_as_fenced,
}
