"""A vetoed or interrupted reload completes once the files agree, and is safe until then."""

from collections.abc import Iterable
from dataclasses import replace
from itertools import chain
from typing import Any

import pytest

from tests.engine.services.bus import Bus, Node
from tests.engine.services.libvotequorum import VotequorumClient
from tests.engine.services.test_reload import REQUEST, answer_to, node_of, read_invalid
from tests.engine.services.test_reload_quorum import PORT, file, load, read_file, split, start
from tests.mutants.reload import FORGOTTEN_VOTE
from tests.support.cases import in_one_test
from unisono._base.errors import CsError, WireError
from unisono._base.ids import SECOND, NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.ring_interface import Multicast
from unisono.engine.services import ServiceManager
from unisono.engine.wire.ipc import votequorum as ipc
from unisono.engine.wire.service.cfg import KillNode, encode_killnode
from unisono.engine.wire.service.header import GROUP_SERVICES
from unisono.engine.wire.service.reload import QuorumRules, Report, decode_reload, encode_report

THREE, FOUR, FIVE = file("111"), file("1111"), file("11111")
INVALID = "invalid"


class Site:
    """A cluster, and the file on each of its hosts."""

    def __init__(self, text: str) -> None:
        self.bus: Bus = start(text)
        self.files = dict.fromkeys(range(1, 8), text)

    def write(self, text: str, *nodes: int) -> None:
        self.files |= dict.fromkeys(nodes or self.files, text)

    def serve(self) -> None:
        members = self.bus.nodes.values()
        while self.bus.settle() or any(member.pending_reads for member in members):
            for member in members:
                while member.pending_reads and self.files[member.id] == INVALID:
                    read_invalid(member)
                read_file(member, self.files[member.id])

    def reload(self, leader: int = 1) -> tuple[int, dict[str, Any]]:
        client = self.bus.stream_client(leader)
        client.ask(REQUEST)
        self.serve()
        return answer_to(client)

    def wait(self) -> None:
        for _ in range(6):
            self.bus.wait(SECOND)
            self.serve()

    def boot(self, *nodes: int) -> None:
        for number in nodes:
            engine = ServiceManager(load(self.files[number], number))
            if number in self.bus.nodes:
                self.bus.crash(number, engine)
            else:
                self.bus.nodes[NodeId(number)] = Node(number, engine)

    def quorate(self, *rings: Iterable[int]) -> list[int]:
        """Form the rings, and return their quorate members, which repetitions must not change."""
        at_once = split(self.bus, *rings)
        self.wait()
        assert [n for n in sorted(chain(*rings)) if self.is_quorate(n)] == at_once
        return at_once

    def is_quorate(self, number: int) -> bool:
        return node_of(self.bus, number).engine.quorate

    def sizes(self) -> list[int]:
        """Return the length of each node's running nodelist."""
        return [len(member.engine.settings.nodes) for member in self.bus.nodes.values()]

    def awaited(self, number: int) -> list[int] | None:
        """Return the nodes that a node waits for, or None if no reload is pending there."""
        status = node_of(self.bus, number).engine.status()
        nodes = [item["node"] for item in status["reload_waits_for"]]
        return nodes if status["reload_pending"] else None


def vetoed(before: str, after: str, *early: int) -> Site:
    """Return a cluster that was reloaded when only the `early` nodes had the new file."""
    site = Site(before)
    site.write(after, *early)
    error, outcome = site.reload()
    assert (error, outcome["is_pending"]) == (CsError.INVALID_PARAM, True)
    assert "the change is pending" in outcome["text"]
    return site


@in_one_test("late", [THREE, INVALID, file("1112")])
def test_settings_follow_once_the_files_agree(late: str) -> None:
    site = Site(THREE)
    site.write(FOUR, 1, 2)
    site.write(late, 3)
    assert site.reload()[0] == CsError.INVALID_PARAM
    site.wait()
    assert (site.sizes(), [site.awaited(n) for n in (1, 2, 3)]) == ([3] * 3, [[3]] * 3)
    assert len(node_of(site.bus, 2).logged(LogEvent.RELOAD_VETOED)) == 1
    site.write(FOUR)
    site.wait()
    assert (site.sizes(), site.awaited(3)) == ([4] * 3, None)
    assert not node_of(site.bus, 3).engine.cfg.reload.error


@in_one_test("final", [THREE, FOUR])
def test_edit_changes_nothing_after_the_reload_has_ended(final: str) -> None:
    site = vetoed(THREE, FOUR, 1, 2)
    site.write(final)
    site.wait()
    sizes = site.sizes()
    site.write(FIVE)
    assert site.quorate([1, 2], [3]) == ([1, 2] if final == THREE else [])
    assert (site.sizes(), site.awaited(1)) == (sizes, None)
    assert not node_of(site.bus, 1).engine.cfg.reload.error


@in_one_test("totem", ["config_version: 2", "config_version: 1\ntoken: 9000"])
def test_late_file_that_causes_no_veto_is_awaited(totem: str) -> None:
    site = Site(file("111", "", "config_version: 1"))
    site.write(after := file("111", "", totem), 1, 2)
    error, outcome = site.reload()
    assert (error, outcome["is_pending"], site.awaited(1)) == (CsError.OK, True, [3])
    site.wait()
    assert [len(member.changed) for member in site.bus.nodes.values()] == [1, 1, 1]
    site.write(after)
    site.wait()
    assert (node_of(site.bus, 3).engine.settings, site.awaited(1)) == (load(after, 3), None)


@in_one_test("nodes", [(1,), (1, 2), (1, 2, 3)])
def test_refused_change_is_not_postponed(nodes: tuple[int, ...]) -> None:
    site = Site(THREE)
    site.write(file("1111", "", PORT), *nodes)
    error, outcome = site.reload()
    assert (error, outcome["is_pending"]) == (CsError.INVALID_PARAM, False)
    site.write(FOUR)
    site.wait()
    assert site.sizes() == [3] * 3


@in_one_test("early", [(2,), (1, 2)])
def test_restart_with_the_new_file_leaves_one_quorum(early: tuple[int, ...]) -> None:
    site = vetoed(THREE, FIVE, *early, 4, 5)
    site.boot(2, 4, 5)
    assert site.quorate([1, 3], [2, 4, 5]) == [2, 4, 5]
    site.boot(3)  # it forgets the reload, and must learn of it before it counts votes
    assert site.quorate([1, 3], [2, 4, 5]) == [2, 4, 5]
    site.write(FIVE)
    site.wait()
    assert site.sizes() == [5] * 5
    assert site.quorate([1, 2, 3, 4, 5]) == [1, 2, 3, 4, 5]
    assert [site.awaited(n) for n in range(1, 6)] == [None] * 5


@in_one_test("restarted", [(1, 2, 3), (1, 2, 3, 4)])
def test_node_that_restarts_with_the_new_file_keeps_its_votes(restarted: tuple[int, ...]) -> None:
    """The others expect fewer votes, and a newcomer normally adopts that number."""
    site = vetoed(FIVE, seven := file("1" * 7), 1, 2, 3, 4)
    for number in restarted:
        site.boot(number)
        assert site.quorate([1, 2, 3, 4, 5]) == [1, 2, 3, 4, 5]
    site.write(seven)
    site.boot(4, 5, 6, 7)
    assert site.quorate([1, 2, 3], [4, 5, 6, 7]) == [4, 5, 6, 7]


def test_node_that_restarts_with_more_votes_does_not_lift_the_joint_quorum() -> None:
    site = vetoed(FIVE, file("121111"), 2, 6)
    site.boot(2)
    assert site.quorate([1, 2, 3, 4, 5]) == [1, 2, 3, 4, 5]
    site.write(file("121111"), 5)
    site.boot(2, 5, 6)
    assert site.quorate([1, 3, 4], [2, 5, 6]) == [2, 5, 6]


def test_abandoned_change_leaves_no_expected_votes_behind() -> None:
    site = vetoed(THREE, FIVE, 1)
    for number, text in ((1, FIVE), (2, THREE), (1, THREE)):
        site.write(text, number)
        site.boot(number)
        assert site.quorate([1, 2, 3]) == [1, 2, 3]
    assert (site.awaited(2), site.quorate([2, 3])) == (None, [2, 3])


def test_restart_beside_an_invalid_file_adopts_lowered_expected_votes() -> None:
    site = vetoed(FIVE, INVALID, 1)
    split(site.bus, [1])
    assert VotequorumClient(site.bus, 1).execute(ipc.encode_setexpected(1)) == CsError.OK
    site.boot(2)
    assert site.quorate([1, 2]) == [1, 2]


@in_one_test("restarts_after", [None, file("111111"), INVALID])
def test_members_wait_for_the_absent_node_that_had_the_file_first(
    restarts_after: str | None,
) -> None:
    site = vetoed(FIVE, restarts_after or file("111111"), 5)
    if restarts_after:
        site.write(file("111111"), 5)
        site.boot(5)
        site.quorate([1, 2, 3, 4, 5])
    assert site.quorate([1, 2, 3, 4]) == [1, 2, 3, 4]
    assert site.awaited(1) == [5]
    site.write(file("111111"))
    site.wait()
    assert (site.sizes()[:4], site.awaited(1)) == ([6] * 4, None)


@in_one_test("restarts", [False, True])
def test_late_node_catches_up_after_the_others_have_finished(restarts: bool) -> None:
    site = vetoed(FIVE, file("11112"), 1, 2, 3, 4)
    assert site.quorate([1, 2, 3, 4], [5]) == [1, 2, 3, 4]
    assert site.awaited(1) is None
    if restarts:
        site.boot(5)
    split(site.bus, [1, 2, 3, 4, 5])
    site.wait()
    assert site.awaited(1) == [5]
    site.write(file("11112"))
    site.wait()
    assert node_of(site.bus, 5).engine.settings == load(file("11112"), 5)


@in_one_test("is_vetoed", [True, False])
def test_node_that_was_cut_off_throughout_follows_only_a_postponed_reload(is_vetoed: bool) -> None:
    site = Site(FOUR)
    split(site.bus, [1, 2, 3], [4])
    site.write(FIVE, 1, 2, *(() if is_vetoed else (3,)))
    site.reload()
    site.write(FIVE)
    site.wait()
    assert (site.sizes(), site.awaited(1)) == ([5, 5, 5, 4], None)
    split(site.bus, [1, 2, 3, 4])
    site.wait()
    assert (site.sizes(), site.awaited(1)) == ([5, 5, 5, 5 if is_vetoed else 4], None)


def test_file_that_arrives_in_a_minority_gives_it_no_quorum() -> None:
    site = vetoed(THREE, INVALID, 3)
    split(site.bus, [1, 2], [3])
    site.write(FIVE, 3, 4, 5)
    site.wait()
    assert site.sizes() == [3, 3, 5]
    site.boot(4, 5)
    assert site.quorate([1, 2], [3, 4, 5]) == [1, 2]


@in_one_test("wrong", [INVALID, file("--1"), file("1-1")])
def test_file_that_adds_no_votes_costs_the_others_no_quorum(wrong: str) -> None:
    site = vetoed(THREE, wrong, 3)
    assert site.quorate([1, 2], [3]) == [1, 2]


def test_invalid_file_costs_its_own_node_no_quorum() -> None:
    assert vetoed(THREE, INVALID, 3).quorate([1], [2, 3]) == [2, 3]


def test_node_needs_a_quorum_under_its_own_smaller_file() -> None:
    site = vetoed(FIVE, THREE, 1, 2)
    assert 1 not in site.quorate([1, 4, 5], [2, 3])


def test_ring_without_a_quorum_under_the_new_file_still_applies_it() -> None:
    site = vetoed(THREE, seven := file("1" * 7), 1)
    assert not any(map(site.is_quorate, (1, 2, 3)))
    site.write(seven)
    site.wait()
    assert (site.sizes(), site.awaited(1)) == ([7] * 3, None)


def test_return_to_the_old_file_restores_quorum_while_a_node_is_down() -> None:
    site = Site(THREE)
    site.write(FIVE, 1)
    site.write(INVALID, 2)
    site.reload()
    assert site.quorate([1, 2]) == []
    site.write(THREE)
    site.wait()
    assert (site.is_quorate(1), site.is_quorate(2), site.awaited(1)) == (True, True, None)


@in_one_test("by_reload", [False, True])
def test_administrator_can_give_up_on_an_absent_node(by_reload: bool) -> None:
    site = vetoed(THREE, FIVE, 3)
    assert site.quorate([1, 2]) == []
    if by_reload:
        assert site.reload()[0] == CsError.OK
    else:
        assert VotequorumClient(site.bus, 1).execute(ipc.encode_setexpected(3)) == CsError.OK
    assert site.quorate([1, 2]) == [1, 2]


def test_repetitions_do_not_undo_lowered_expected_votes() -> None:
    site = vetoed(THREE, INVALID, 3)
    split(site.bus, [1])
    assert VotequorumClient(site.bus, 1).execute(ipc.encode_setexpected(1)) == CsError.OK
    site.wait()
    assert site.is_quorate(1)


@in_one_test("is_killed", [True, False])
def test_reload_that_removes_one_of_two_awaits_only_a_node_that_may_run(is_killed: bool) -> None:
    site = Site(file("11"))
    site.write(file("1"), 1)
    one, two = node_of(site.bus, 1), node_of(site.bus, 2)
    if is_killed:
        one.queue.append(Multicast(GROUP_SERVICES, encode_killnode(KillNode(two.id, b"deleted"))))
    site.bus.stream_client(1).ask(REQUEST)
    site.bus.settle()
    split(site.bus, [1])
    site.wait()
    assert (site.sizes()[0], site.is_quorate(1)) == (1, is_killed)
    assert site.awaited(1) == (None if is_killed else [2])


def test_reload_survives_the_node_that_ordered_it() -> None:
    site = Site(FIVE)
    site.write(file("11112"))
    site.bus.stream_client(1).ask(REQUEST)
    site.bus.settle()
    assert site.quorate([2, 3, 4, 5]) == [2, 3, 4, 5]
    assert node_of(site.bus, 2).engine.settings == load(file("11112"), 2)


def test_vote_still_counts_after_the_file_has_been_put_back() -> None:
    """Node 3 may have received the last report, which is its own, and have applied the file."""
    site = Site(THREE)
    site.bus.stream_client(1).ask(REQUEST)
    site.bus.settle()
    for number in (1, 2):
        read_file(node_of(site.bus, number), file("113"))
    site.bus.settle()
    assert site.quorate([1, 2]) == [], "quorate under the old file"


@pytest.mark.mutant
def test_forgotten_vote_is_caught() -> None:
    with FORGOTTEN_VOTE.applied(), pytest.raises(AssertionError):
        test_vote_still_counts_after_the_file_has_been_put_back()


def test_node_follows_its_own_file_after_corosync_has_joined() -> None:
    site = vetoed(THREE, FOUR, 1)
    site.boot(2)
    node_of(site.bus, 2).is_corosync = True
    split(site.bus, [1, 2, 3])
    site.wait()
    assert (site.sizes(), site.awaited(3)) == ([4, 3, 3], [2])
    site.write(FOUR)
    site.wait()
    assert (site.sizes()[2], site.awaited(3)) == (4, None)


def test_cluster_without_a_nodelist_keeps_its_quorum() -> None:
    site = Site(THREE)
    reload = node_of(site.bus, 1).engine.cfg.reload
    settings = load(THREE, 1)
    unlisted = replace(settings, nodes=(), quorum=replace(settings.quorum, expected_votes=4))
    reload.postponement.files[NodeId(1)] = reload._rules(unlisted)
    assert 1 in split(site.bus, [1, 2, 3])
    assert 1 not in split(site.bus, [1, 2])


def test_rules_round_trip() -> None:
    rules = QuorumRules(7, 5, 1, is_pair=True, is_new=False, votes=((NodeId(9), 4),))
    report = decode_reload(encode_report(Report(NodeId(1), 1, True, {"rules": rules})))
    assert isinstance(report, Report)
    assert report.body["rules"] == rules


@in_one_test("rules", [b"1", b"[]", b"[1,2,3,4,5,6]", b"[1,-2,3,4,5]", b'[1,2,3,4,"5"]'])
def test_malformed_rules_are_rejected(rules: bytes) -> None:
    head = encode_report(Report(NodeId(1), 1, True, {}))[:12]
    with pytest.raises(WireError):
        decode_reload(head + b'{"rules": %s}' % rules)
