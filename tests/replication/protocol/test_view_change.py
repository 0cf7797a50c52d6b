"""Tests of the primary's decision, at the boundary of each rule."""

from typing import Any

import pytest
from msgspec.structs import replace

from tests.replication.protocol.builders import (
    CLUSTER,
    Operations,
    local_state,
    process,
    report,
    settings,
    voters,
)
from unisono._base.conditions import Code, Condition
from unisono.replication.protocol.configuration import Configuration, Reconfiguration
from unisono.replication.protocol.local_state import LocalState
from unisono.replication.protocol.messages import DoViewChange, StartView
from unisono.replication.protocol.normal_operation import ActiveView
from unisono.replication.protocol.planning import NO_INTACT_LOG, Blocked, Proposal
from unisono.replication.protocol.view_change import ViewChange

THREE = voters("abc")
IN_MEMORY = voters("abc", is_durable=False)


def decide(
    *reports: DoViewChange, silent: str = "", request: Reconfiguration | None = None
) -> StartView | Blocked:
    by_process = {process(each.client[:1].decode()): each for each in reports}
    members = frozenset([*by_process, *map(process, silent)])
    view_change = ViewChange(b"view", 9, min(by_process), members, by_process)
    proposal = Proposal(b"new cluster", 1_000, request)
    return view_change.decide(proposal, 64, is_mergeable=reports[0].is_mergeable)


def start(*reports: DoViewChange, **options: Any) -> StartView:
    decision = decide(*reports, **options)
    assert isinstance(decision, StartView), decision
    return decision


def is_blocked(*reports: DoViewChange, **options: Any) -> bool:
    return isinstance(decide(*reports, **options), Blocked)


def voter_ids(view: StartView) -> str:
    return b"".join(sorted(voter.id for voter in view.record.configuration.voters)).decode()


def participants(view: StartView) -> str:
    return "".join(each.name for each in view.record.participants)


def wiped(name: str, configuration: Configuration = THREE) -> DoViewChange:
    """Return the report of a member that has lost its data. Its new ID is in upper case."""
    size, is_durable = len(configuration.voters), configuration.is_durable
    return report(name, member=name.upper().encode(), size=size, is_durable=is_durable)


def damaged(name: str, **options: Any) -> DoViewChange:
    return report(name, THREE, is_damaged=True, configurations=(), **options)


@pytest.mark.parametrize(("size", "needed"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (6, 4)])
def test_view_needs_more_than_half_of_the_voters(size: int, needed: int) -> None:
    names = "abcdef"[:size]
    reports = [report(name, voters(names)) for name in names]
    assert not is_blocked(*reports[:needed])
    assert needed == 1 or is_blocked(*reports[: needed - 1])


def test_later_view_wins_over_a_longer_log() -> None:
    view = start(report("a", THREE, view=3, length=20), report("b", THREE, view=4, length=12))
    assert (view.donor, view.position.index) == (process("b"), 12)


def test_longest_log_of_the_latest_view_wins() -> None:
    assert start(report("a", THREE, length=10), report("b", THREE, length=11)).donor == process("b")


def test_new_machine_does_not_complete_a_majority() -> None:
    decision = decide(report("c", THREE), report("d"))
    assert isinstance(decision, Blocked)
    assert "1 of 3 voters" in decision.reason
    assert "missing: a, b" in decision.reason


@pytest.mark.parametrize("configuration", [THREE, IN_MEMORY])
def test_member_that_lost_its_data_does_not_vote(configuration: Configuration) -> None:
    assert is_blocked(report("c", configuration), wiped("b", configuration))


def test_majority_replaces_a_member_that_lost_its_data() -> None:
    view = start(report("a", THREE), wiped("b"), report("c", THREE))
    assert (voter_ids(view), view.record.is_forced) == ("Bac", False)


def test_uncommitted_reconfiguration_needs_both_majorities() -> None:
    both = THREE, voters("cde")
    assert is_blocked(report("c", *both), report("d", *both))
    assert is_blocked(report("b", *both), report("c", *both))
    assert not is_blocked(*(report(name, *both) for name in "bcd"))


def test_damaged_member_counts_only_if_a_peer_has_what_it_lost() -> None:
    assert is_blocked(damaged("a", length=11), report("b", THREE, length=10))
    view = start(damaged("a", length=10), report("b", THREE, length=10))
    assert view.donor == process("b")


def test_damaged_members_alone_start_nothing() -> None:
    assert is_blocked(damaged("a"), damaged("b"), report("c"))
    assert is_blocked(report("a", is_damaged=True), report("b"), report("c"))


def test_restored_data_does_not_overwrite_a_damaged_store() -> None:
    seed = voters("", cluster=b"", predecessor=CLUSTER, declared_size=3)
    assert is_blocked(report("a", is_damaged=True), report("b", seed), report("c"))


def test_bootstrap_needs_every_member() -> None:
    blocked = Blocked((Condition(Code.NEW_CLUSTER_INCOMPLETE, size=3, members=("a", "b")),), 1)
    assert decide(report("a"), report("b")) == blocked
    assert (
        blocked.reason == "a new cluster needs all 3 members, but has only a, b: start the others"
    )
    view = start(report("a"), report("b"), report("c"))
    assert (voter_ids(view), view.record.configuration.cluster) == ("abc", b"new cluster")
    assert view.record.configuration.token_base == 1_000


def test_blocked_view_says_what_to_do() -> None:
    def reason(*reports: DoViewChange) -> str:
        decision = decide(*reports)
        assert isinstance(decision, Blocked)
        return decision.reason

    mixed = reason(report("a"), report("b", is_durable=False), report("c", is_durable=False))
    assert mixed.endswith("has only a: pass `data_dir` to b, c as well, or to no member")
    survivor, wiped = report("a", THREE), report("b", member=b"B")
    assert reason(survivor, wiped).endswith("intact data: b; start the other voters")
    assert "force-new-cluster" in reason(survivor, wiped, report("c", member=b"C"))


def test_bootstrap_uses_the_largest_configured_size() -> None:
    assert is_blocked(report("a", size=1), report("b", size=3))


def test_bootstrap_waits_for_a_silent_process_that_may_have_data() -> None:
    assert is_blocked(report("a"), report("b"), report("c"), silent="d")


def test_empty_members_do_not_bootstrap_beside_an_existing_cluster() -> None:
    assert is_blocked(report("a", THREE), report("d"), report("e"), report("f"))


def founder(name: str, configuration: Configuration = THREE, *, seed: int = 0) -> DoViewChange:
    """Return the report of a member with a provisional record after `seed` restored entries."""
    unanimous = replace(configuration, is_unanimous=True)
    return report(name, unanimous, configuration, length=seed + 1, commit=seed)


def test_bootstrap_record_commits_only_on_the_disks_of_all_voters() -> None:
    message = start(report("a"), report("b"), report("c"))
    state = LocalState(settings(), Operations(), bytes)
    state.start_view(message.position, message.record)
    view = ActiveView(message, state.configurations, needs_all=False)
    for name in "abc":
        view.on_started(process(name), is_stored=False)
    for name in "abc":
        assert view.commit_index == 0
        view.on_started(process(name), is_stored=True)
    assert view.commit_index == 1
    for name in "ab":
        view.on_stored(process(name), 2)
    assert view.commit_index == 2
    state.advance_commit(1)
    assert state.configurations == (message.record.configuration,)


@pytest.mark.parametrize("seed", [0, 500])
def test_interrupted_bootstrap_needs_all_of_its_voters(seed: int) -> None:
    present = founder("a", seed=seed), founder("b", seed=seed)
    decision = decide(*present, report("d"), report("e"))
    assert isinstance(decision, Blocked)
    assert "first start was interrupted" in decision.reason
    assert "(missing: c)" in decision.reason
    assert start(*present, report("c")).record.configuration == THREE


@pytest.mark.parametrize("seed", [0, 500])
def test_interrupted_bootstrap_completes_with_a_wiped_member(seed: int) -> None:
    view = start(founder("a", seed=seed), report("b"), wiped("c"))
    assert (voter_ids(view), view.position.index, view.warning) == ("Cab", seed + 1, "")
    assert [each.quorum_size for each in view.record.outgoing] == [3]


def test_bootstrap_is_repeated_once_wiped_members_fill_every_place() -> None:
    assert is_blocked(founder("a"), wiped("b"), report("d"))
    view = start(founder("a"), wiped("b"), wiped("c"))
    assert view.record.configuration.cluster == b"new cluster"


def test_repeated_bootstrap_issues_higher_tokens_although_the_clock_is_behind() -> None:
    """The wiped members may have seen the first record commit, and granted locks."""
    view = start(founder("a", voters("abc", token_base=5_000)), wiped("b"), wiped("c"))
    assert view.record.configuration.token_base == 5_000 + 2**32


@pytest.mark.parametrize("seed", [0, 500])
def test_member_of_two_bootstraps_counts_only_for_the_one_that_it_stored(seed: int) -> None:
    """For all that a knows, d and e have seen its record commit and are serving."""
    rival = voters("ade", cluster=b"rival")
    present = founder("a", rival, seed=seed), founder("b", seed=seed), founder("c", seed=seed)
    assert is_blocked(*present)
    view = start(*present, report("d"), report("e"))
    assert (participants(view), view.rejected) == ("ade", ())


def test_majority_suffices_once_one_voter_knows_that_the_bootstrap_has_committed() -> None:
    view = start(founder("a"), report("b", THREE, length=1, commit=1))
    assert (participants(view), view.commit) == ("ab", 1)


def test_member_with_a_provisional_record_joins_a_cluster_that_has_committed() -> None:
    rival = voters("abd", cluster=b"rival")
    assert participants(start(report("a", THREE), report("b", THREE), founder("d", rival))) == "abd"


def test_two_processes_on_one_node_count_once() -> None:
    twin = report("b", member=b"b2", client=b"x" * 8)
    assert is_blocked(report("a"), report("b"), twin)


def test_cluster_in_memory_continues_once_every_place_is_filled() -> None:
    reports = report("a", IN_MEMORY), wiped("b", IN_MEMORY), wiped("c", IN_MEMORY)
    view = start(*reports)
    assert (voter_ids(view), view.donor, view.record.is_forced) == ("BCa", process("a"), True)
    assert "may be missing" in view.warning
    assert is_blocked(*reports, silent="d")


@pytest.mark.parametrize("spares", ["d", "de"])
def test_returning_spare_cannot_replace_the_log_of_refilled_voters(spares: str) -> None:
    """While the spares were away, b and c restarted and continued from a's lower view number."""
    refilled = start(report("a", IN_MEMORY), wiped("b", IN_MEMORY), wiped("c", IN_MEMORY))
    configuration = refilled.record.configuration
    view = start(
        *(report(name, configuration, view=2, member=id_) for id_, name in configuration.voters),
        *(report(name, IN_MEMORY, view=5) for name in spares),
    )
    assert (participants(view), view.record.is_forced, view.warning) == ("abc", False, "")
    assert view.record.lagging == tuple(map(process, spares))


def test_spares_on_other_nodes_do_not_fill_the_places_of_absent_voters() -> None:
    assert is_blocked(report("a", IN_MEMORY), wiped("d", IN_MEMORY), wiped("e", IN_MEMORY))


def test_places_are_not_refilled_if_the_cluster_may_have_grown() -> None:
    """Member a missed the growth to five. Only a minority has restarted; d and e have the data."""
    five = voters("abcde", is_durable=False)
    present = report("a", IN_MEMORY), wiped("b", five), wiped("c", five)
    assert is_blocked(*present)
    assert not is_blocked(*present, wiped("d", five), wiped("e", five))


def test_cluster_in_memory_starts_over_if_only_a_discarded_state_is_left() -> None:
    discarded = replace(report("a", IN_MEMORY), is_damaged=True, configurations=())
    assert is_blocked(discarded, wiped("b", IN_MEMORY))
    view = start(discarded, wiped("b", IN_MEMORY), wiped("c", IN_MEMORY))
    assert (participants(view), view.position.index) == ("abc", 0)


@pytest.mark.parametrize("is_mergeable", [False, True])
def test_no_view_starts_if_every_member_has_discarded_its_state(is_mergeable: bool) -> None:
    changes = {"is_damaged": True, "configurations": (), "is_mergeable": is_mergeable}
    assert decide(*(replace(report(name, IN_MEMORY), **changes) for name in "abc")) == NO_INTACT_LOG


def test_durable_cluster_needs_the_operator_after_losing_most_disks() -> None:
    assert is_blocked(report("a", THREE), wiped("b"), wiped("c"))


def test_durable_pair_survives_the_loss_of_one_disk() -> None:
    pair = voters("ab")
    view = start(report("a", pair), wiped("b", pair))
    assert (voter_ids(view), view.warning) == ("Ba", "")


def test_refill_during_a_reconfiguration_still_needs_the_old_voters() -> None:
    """Otherwise c and D could commit while a and b, a majority of the old voters, carry on."""
    new = voters("cd")
    old_voters = report("a", THREE), report("b", THREE)
    view = start(*old_voters, report("c", THREE, new, view=2), wiped("d", new))
    state = local_state(commit=1)
    state.start_view(state.log.head, view.record)
    assert view.record.is_forced
    assert state.configurations == (THREE, view.record.configuration)
    assert is_blocked(report("c", *state.configurations, view=9), wiped("d", new))
    state.advance_commit(2)
    assert state.configurations == (view.record.configuration,)


def test_copies_start_only_if_each_member_has_its_own() -> None:
    def copy(name: str, original: str) -> DoViewChange:
        return report(name, THREE, member=name.upper().encode(), copy_of=original.encode())

    assert is_blocked(copy("a", "a"), copy("b", "b"))
    assert is_blocked(copy("a", "a"), copy("b", "a"), copy("c", "a"))
    assert voter_ids(start(copy("a", "a"), copy("b", "b"), copy("c", "c"))) == "ABC"


@pytest.mark.parametrize(("since_us", "expected"), [(100, "abc"), (9_000, "def")])
def test_copies_displace_the_originals_only_if_those_were_started_afterwards(
    since_us: int, expected: str
) -> None:
    moved = voters("def", token_base=5_000)
    view = start(
        *(report(name, THREE, serving_since_us=since_us) for name in "abc"),
        *(report(name, moved, view=2, serving_since_us=5_000) for name in "def"),
    )
    assert voter_ids(view) == expected
    assert bool(view.rejected) == (expected == "abc")


def test_foreign_store_is_rejected_however_recent_it_is() -> None:
    foreign = report("c", voters("c", cluster=b"other"), view=50, length=500)
    view = start(report("a", THREE), report("b", THREE), foreign)
    assert (participants(view), view.record.configuration.cluster) == ("ab", CLUSTER)
    assert [rejected for rejected, _ in view.rejected] == [process("c")]


def test_foreign_store_does_not_complete_a_majority() -> None:
    assert is_blocked(report("a", THREE), report("b", voters("abc", cluster=b"other")))


def test_clone_is_rejected_and_not_counted() -> None:
    clone = report("a", THREE, member=b"b")
    assert is_blocked(clone, report("b", THREE))
    view = start(clone, report("b", THREE), report("c", THREE))
    assert [rejected for rejected, _ in view.rejected] == [process("a")]


def test_forced_cluster_supersedes_its_predecessor() -> None:
    successor = voters("d", cluster=b"next", predecessor=CLUSTER)
    view = start(report("a", THREE), report("b", THREE), report("d", successor))
    assert participants(view) == "d"


def test_old_member_that_holds_up_a_restore_is_explained() -> None:
    seed = voters("", cluster=b"", predecessor=CLUSTER, declared_size=3)
    decision = decide(report("a", THREE), report("b", seed), report("c", member=b"C"))
    assert isinstance(decision, Blocked)
    assert "member b belongs to a new, restored cluster" in decision.reason


def test_stale_clone_on_the_same_node_is_the_one_that_stops() -> None:
    clone = report("b", THREE, client=b"a" * 8)
    view = start(clone, report("b", THREE, view=2), report("c", THREE, view=2))
    assert [rejected for rejected, _ in view.rejected] == [process("a")]


def test_restored_data_seeds_a_new_cluster() -> None:
    seed = voters("", cluster=b"", predecessor=CLUSTER, token_base=5_000, declared_size=3)
    view = start(report("a"), report("b", seed, length=500), report("c"))
    configuration = view.record.configuration
    assert (view.donor, configuration.token_base) == (process("b"), 5_000 + 2**32)
    assert configuration.predecessor == CLUSTER


def test_new_cluster_is_not_founded_by_clones_or_from_different_restores() -> None:
    one, other = (voters("", cluster=b"", predecessor=x, declared_size=3) for x in (b"1", b"2"))
    for reports in (
        (report("a"), report("b", member=b"a")),
        (report("a", one), report("b", other)),
    ):
        decision = decide(*reports, report("c"))
        assert isinstance(decision, Blocked)
        assert "are clones, or hold different restores" in decision.reason


def test_data_directory_is_rejected_by_a_cluster_in_memory() -> None:
    view = start(report("a", IN_MEMORY), report("b", IN_MEMORY), report("d"))
    assert "keeps its data in memory" in view.rejected[0][1]


def test_member_without_a_disk_never_votes_in_a_durable_cluster() -> None:
    spare = report("c", member=b"C", is_durable=False)
    view = start(report("a", THREE), report("b", THREE), spare)
    assert (participants(view), voter_ids(view)) == ("abc", "abc")


def test_distant_member_catches_up_outside_the_view_unless_it_is_needed() -> None:
    a, b = (report(name, THREE, length=1_000) for name in "ab")
    view = start(a, b, report("c", THREE))
    assert (participants(view), view.record.lagging) == ("ab", (process("c"),))
    assert participants(start(a, report("c", THREE))) == "ac"


@pytest.mark.parametrize(("view", "expected"), [(2, "abc"), (1, "ab")])
def test_backup_of_the_latest_view_stays_however_far_it_lags(view: int, expected: str) -> None:
    a, b = (report(name, THREE, view=2, length=1_000) for name in "ab")
    c = report("c", THREE, view=view, was_participant=True)
    assert participants(start(a, b, c)) == expected


def test_primary_is_a_voter_that_is_neither_slow_nor_behind() -> None:
    cde = voters("cde")
    spare, slow = report("a", cde), report("c", cde, has_slow_disk=True)
    assert start(spare, slow, report("d", cde, length=9), report("e", cde)).primary == process("e")


@pytest.mark.parametrize(
    ("changes", "requested", "expected"),
    [({}, "", "c"), ({}, "b", "b"), ({"length": 9}, "", "a"), ({"has_slow_disk": True}, "", "a")],
)
def test_healthy_primary_stays_unless_it_is_moved(
    changes: Any, requested: str, expected: str
) -> None:
    reports = (
        report("a", THREE),
        report("b", THREE),
        report("c", THREE, was_primary=True, **changes),
    )
    assert start(*reports, request=Reconfiguration(primary=requested)).primary == process(expected)


def test_spare_replaces_only_an_absent_voter() -> None:
    a, b, c = (report(name, THREE) for name in "abc")
    assert voter_ids(start(a, b, c, report("d"))) == "abc"
    assert voter_ids(start(a, b, report("d"))) == "abd"


def test_slow_spare_takes_no_other_place_unless_the_operator_asks() -> None:
    a, b = report("a", THREE), report("b", THREE)
    slow = report("d", has_slow_disk=True)
    assert voter_ids(start(a, b, slow)) == "abc"
    assert voter_ids(start(a, b, slow, request=Reconfiguration(("d",), ("c",)))) == "abd"
    assert voter_ids(start(a, b, replace(wiped("c"), has_slow_disk=True))) == "Cab"


@pytest.mark.parametrize(("has_slow_disk", "expected"), [(False, "ab"), (True, "abc")])
def test_lagging_voter_takes_part_if_the_quorum_has_a_slow_disk(
    has_slow_disk: bool, expected: str
) -> None:
    a = report("a", THREE, length=1_000)
    b = report("b", THREE, length=1_000, has_slow_disk=has_slow_disk)
    assert participants(start(a, b, report("c", THREE))) == expected


def test_size_follows_the_settings_once_all_voters_agree() -> None:
    spares = report("d", size=5), report("e", size=5)
    a, b, c = (report(name, THREE, size=5) for name in "abc")
    assert voter_ids(start(a, b, report("c", THREE), *spares)) == "abc"
    assert voter_ids(start(a, b, c, *spares)) == "abcde"


def test_request_is_granted_in_full_or_not_at_all() -> None:
    reports = *(report(name, THREE) for name in "abc"), report("d")
    assert voter_ids(start(*reports, request=Reconfiguration(("d",), ("a",)))) == "bcd"
    assert voter_ids(start(*reports, request=Reconfiguration(("d", "e"), ("a",)))) == "abc"


def test_granted_request_does_not_keep_a_member_from_regaining_its_vote() -> None:
    reports = report("a", THREE), wiped("b"), report("c", THREE)
    assert voter_ids(start(*reports, request=Reconfiguration(add=("c",)))) == "Bac"


def test_removal_that_would_leave_no_working_majority_is_ignored() -> None:
    view = start(report("a", THREE), report("b", THREE), request=Reconfiguration(remove=("b",)))
    assert voter_ids(view) == "abc"


@pytest.mark.parametrize("merges", [False, True])
def test_newcomer_cannot_impose_its_mode_as_coordinator(*, merges: bool) -> None:
    others = (report(name, THREE, is_mergeable=merges) for name in "bc")
    view = start(report("a", is_mergeable=not merges, size=1), *others)
    assert [each for each, _ in view.rejected] == [process("a")]


def test_mergeable_state_needs_all_members_only_to_begin() -> None:
    assert is_blocked(report("a", is_mergeable=True))
    assert voter_ids(start(report("a", THREE, is_mergeable=True))) == "a"
