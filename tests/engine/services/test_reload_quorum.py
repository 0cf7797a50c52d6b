"""A reloaded cluster decides quorum like one that has started with the new file."""

from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from itertools import product
from random import Random
from typing import Any

import pytest

from tests.engine.config.hosts import StaticHost
from tests.engine.config.texts import conf, errors_of, node, read
from tests.engine.services.bus import Bus, Node
from tests.engine.services.libvotequorum import VotequorumClient
from tests.engine.services.quorum_world import QuorumModel, partitions
from tests.engine.services.test_reload import REQUEST, answer_to, node_of
from tests.mutants.reload import FROZEN_TIE_BREAKER, NO_JOINT_QUORUM
from tests.support.cases import in_one_test
from unisono._base.errors import CsError
from unisono._base.ids import SECOND, NodeId
from unisono.engine.config import ConfigErrors
from unisono.engine.config.changes import ConfigurationRead, compare, quorum_rules
from unisono.engine.config.settings import Settings
from unisono.engine.ring_interface import Multicast
from unisono.engine.services import ServiceManager
from unisono.engine.wire.ipc import votequorum as ipc
from unisono.engine.wire.service.cfg import encode_reload_config
from unisono.engine.wire.service.header import GROUP_SERVICES

TIE = "auto_tie_breaker: 1\n"
HIGHEST = TIE + "auto_tie_breaker_node: highest\n"
WAIT = "wait_for_all: 1\n"
PAIR = "two_node: 1\n"
LAST_MAN = "last_man_standing: 1\n" + WAIT
DEVICE = "device {\nmodel: net\nvotes: 1\n}\n"
PORT = "interface {\nmcastport: 7000\n}"
MTU = "netmtu: 1400"
OPTIONS = ("", TIE, HIGHEST, TIE + WAIT, WAIT, PAIR, PAIR + TIE, LAST_MAN, LAST_MAN + TIE, DEVICE)
VOTES = ("11", "111", "1111", "211")


def file(votes: str, options: str = "", totem: str = "") -> str:
    """Return a file in which node N has the N-th digit as its votes, or is missing for a dash."""
    listed = [(n, count) for n, count in enumerate(votes, 1) if count != "-"]
    nodes = "".join(node(f"192.0.2.{n}", n, f"quorum_votes: {count}") for n, count in listed)
    return conf(totem, nodes, f"quorum {{\nprovider: corosync_votequorum\n{options}}}")


@cache
def load(text: str, number: int) -> Settings:
    return read(text, StaticHost(addresses=(f"192.0.2.{number}/24",))).settings


def listed(text: str) -> list[NodeId]:
    return [entry.node_id for entry in load(text, 2).nodes]


def split(bus: Bus, *rings: Iterable[int]) -> list[int]:
    """Form the rings, and return their quorate members."""
    bus.form(*rings)
    bus.settle()
    return sorted(n for ring in rings for n in ring if node_of(bus, n).engine.quorate)


def add(bus: Bus, text: str) -> None:
    for number in listed(text):
        if number not in bus.nodes:
            bus.nodes[number] = Node(number, ServiceManager(load(text, number)))


def start(text: str, *, peer: str = "") -> Bus:
    """Start a cluster whose node 2 may be `corosync`."""
    bus = Bus([])
    add(bus, text)
    node_of(bus, 2).is_corosync = peer == "corosync"
    split(bus, listed(text))
    return bus


def read_file(member: Node, text: str) -> None:
    while member.pending_reads:
        result = ConfigurationRead(member.pending_reads.pop(0), None, is_unlisted=True)
        with suppress(ConfigErrors):
            changes = compare(member.engine.settings, load(text, member.id))
            result = ConfigurationRead(result.ticket, changes)
        member.tell(result)


def serve(bus: Bus, text: str, second: str = "") -> None:
    """Answer all reads with `text`, or with `second` on node 2."""
    while bus.settle() or any(member.pending_reads for member in bus.nodes.values()):
        for member in bus.nodes.values():
            read_file(member, second if second and member.id == 2 else text)


def reload(bus: Bus, text: str, second: str = "") -> dict[str, Any]:
    client = bus.stream_client(1)
    client.ask(REQUEST)
    serve(bus, text, second)
    return answer_to(client)[1]


def behaviour(bus: Bus, text: str) -> list[object]:
    """Return what clients see now, and who is quorate after any split and any second failure."""
    nodes = listed(text)
    world = QuorumModel(load(text, 2))
    world.states = {n: node_of(bus, n).engine.votequorum.state for n in nodes}
    world.rings = (frozenset(nodes),)
    seen: list[object] = [VotequorumClient(bus, n).info() for n in nodes]
    for rings in partitions(nodes):
        cut = world.with_rings(rings).expired(nodes)
        for each in (cut, *map(cut.restarted, nodes if len(rings) == 2 else ())):
            seen.append((rings, each.rings, [n for n in nodes if each.is_quorate(n)]))
    return seen


@cache
def fresh_behaviour(text: str) -> list[object]:
    return behaviour(start(text), text)


def check_reloads(first: str, *files: str) -> None:
    bus = start(first)
    for text in files:
        assert reload(bus, text)["is_applied"], text
        if list(bus.nodes) != listed(text):
            add(bus, text)
            split(bus, listed(text))
            bus.nodes = {n: bus.nodes[n] for n in listed(text)}
        assert behaviour(bus, text) == fresh_behaviour(text), f"differs from a start with {text}"


@pytest.mark.long
@pytest.mark.parametrize("options", OPTIONS)
def test_cluster_grows_and_shrinks_as_if_restarted(options: str) -> None:
    check_reloads(*(file(votes, options) for votes in (*VOTES, "111", "11")))


@pytest.mark.long
@pytest.mark.parametrize("count", [20, pytest.param(600, marks=pytest.mark.slow)])
def test_any_change_of_quorum_settings_acts_like_a_restart(count: int) -> None:
    files = [file(*each) for each in product(VOTES, OPTIONS)]
    assert not any(map(errors_of, files))
    for before, after in Random(1).sample(list(product(files, files)), count):
        check_reloads(before, after)


@pytest.mark.mutant
@pytest.mark.parametrize(("before", "after"), [("11", "111"), ("111", "1111")])
def test_frozen_tie_breaker_is_caught(before: str, after: str) -> None:
    with FROZEN_TIE_BREAKER.applied(), pytest.raises(AssertionError, match="differs from a start"):
        check_reloads(file(before, TIE), file(after, TIE))


def test_third_node_disables_the_tie_breaker() -> None:
    bus = start(file("11", TIE))
    reload(bus, file("111", TIE))
    add(bus, file("111", TIE))
    assert split(bus, [1], [2, 3]) == [2, 3]


@in_one_test(("votes", "options"), [("111", TIE), ("111", TIE + WAIT), ("11", HIGHEST)])
def test_tie_that_was_won_under_other_rules_is_void(votes: str, options: str) -> None:
    bus = start(file("11", TIE))
    assert split(bus, [1], [2]) == [1]
    assert reload(bus, file(votes, options))["is_applied"]
    assert not node_of(bus, 1).engine.quorate


@in_one_test("options", [TIE, LAST_MAN])
def test_new_timer_keeps_a_quorum_of_half_the_nodes(options: str) -> None:
    bus = start(file("1111", options))
    split(bus, [1, 2, 3])
    bus.wait(11 * SECOND)
    assert split(bus, [1, 2]) == [1, 2]
    assert reload(bus, file("1111", options, "token: 5000"))["is_applied"]
    assert node_of(bus, 1).engine.quorate


def test_removed_node_is_not_the_tie_breaker() -> None:
    bus = start(file("11111", TIE))
    reload(bus, file("-1111", TIE))
    assert split(bus, [2, 3], [4, 5]) == [2, 3]


def test_removed_node_that_lingers_does_not_disable_two_node() -> None:
    bus = start(file("111"))
    reload(bus, file("11", PAIR))
    split(bus, [1, 2, 3])
    assert split(bus, [1]) == [1]


# -- changes at run time ---------------------------------------------------------------------------


@pytest.mark.parametrize("peer", ["", "corosync"])
@in_one_test("command", [ipc.encode_setexpected(5), ipc.encode_setvotes(3, NodeId(3))])
def test_reload_restores_the_configured_votes(command: bytes, peer: str) -> None:
    bus = start(text := file("111"), peer=peer)
    assert VotequorumClient(bus, 1).execute(command) == CsError.OK
    assert behaviour(bus, text) != fresh_behaviour(text)
    reload(bus, text)
    assert behaviour(bus, text) == fresh_behaviour(text)


def test_odd_votes_from_a_command_disable_the_tie_breaker() -> None:
    bus = start(file("1111", TIE))
    assert VotequorumClient(bus, 1).execute(ipc.encode_setvotes(2, NodeId(4))) == CsError.OK
    split(bus, [1, 2, 3], [4])
    assert split(bus, [1, 2], [3, 4]) == [3, 4]


# -- other files and other software ----------------------------------------------------------------


@in_one_test("options", ["", HIGHEST, TIE + WAIT, LAST_MAN + TIE])
def test_different_quorum_options_veto_the_reload(options: str) -> None:
    bus = start(file("11", TIE))
    outcome = reload(bus, file("11", TIE), second=file("11", options))
    assert "node 1 has nodes 1, 2, auto_tie_breaker (lowest)" in outcome["vetoes"]["2"]


def test_quorum_rules_keep_their_released_format() -> None:
    rules = quorum_rules(load(file("11", LAST_MAN + TIE), 1))
    assert repr(rules) == "([(1, 1), (2, 1)], 2, False, 0, True, 'lowest', (10000000000,))"


@pytest.mark.parametrize(
    ("peer", "text", "problem"),
    [
        ("", file("111", TIE, PORT), "mcastport: 5405 -> 7000 is refused"),
        ("corosync", file("111", TIE, PORT), "could not communicate"),
        ("corosync", file("111", TIE + WAIT), "ignored by the members that run Corosync"),
        ("corosync", file("11", HIGHEST), "ignored by the members that run Corosync"),
    ],
    ids=["port", "port beside Corosync", "odd tie breaker", "fixed in Corosync"],
)
def test_refused_file_changes_no_node(peer: str, text: str, problem: str) -> None:
    bus = start(file("11", TIE), peer=peer)
    assert not reload(bus, text)["is_applied"]
    assert problem in node_of(bus, 1).engine.cfg.reload.error
    assert [member.changed for member in bus.nodes.values()] == [[], []]
    assert split(bus, [1], [2]) == [1]


def awaiting(bus: Bus, number: int) -> list[str]:
    return [item["key"] for item in node_of(bus, number).engine.status()["awaiting_restart"]]


@in_one_test("peer", ["", "corosync"])
def test_pending_keys_do_not_keep_a_new_node_out(peer: str) -> None:
    tracking = "expected_votes_tracking: 1\n"
    bus = start(file("11"), peer=peer)
    for text in (file("11", "", MTU), file("111", tracking, MTU)):
        assert reload(bus, text)["is_applied"]
    add(bus, text)
    assert split(bus, [1, 2, 3]) == [1, 2, 3]
    assert awaiting(bus, 1) == ["totem.netmtu", "quorum.expected_votes_tracking"]
    assert awaiting(bus, 3) == []
    assert node_of(bus, 1).engine.status()["settings_differ"] == []
    assert split(bus, [1], [2, 3]) == [2, 3]


def test_reload_ordered_by_corosync_leaves_a_key_pending() -> None:
    bus = start(file("11", PAIR), peer="corosync")
    node_of(bus, 2).queue.append(Multicast(GROUP_SERVICES, encode_reload_config(2)))
    serve(bus, file("111", "", MTU))
    assert len(node_of(bus, 1).engine.settings.nodes) == 3
    assert awaiting(bus, 1) == ["totem.netmtu"]


def test_wait_for_all_alone_is_applied_beside_corosync() -> None:
    bus = start(file("11"), peer="corosync")
    assert reload(bus, file("111", WAIT))["is_applied"]
    assert node_of(bus, 1).engine.quorate


@in_one_test("options", [TIE, PAIR])
def test_mixed_ring_gains_a_node_and_a_device(options: str) -> None:
    bus = start(file("11", options), peer="corosync")
    for text in (file("111", options), file("111"), file("11", DEVICE), file("11", PAIR)):
        assert reload(bus, text)["is_applied"]


def test_node_that_refuses_what_corosync_applies_needs_both_quorums() -> None:
    bus = start(file("11", PAIR), peer="corosync")
    node_of(bus, 2).queue.append(Multicast(GROUP_SERVICES, encode_reload_config(2)))
    serve(bus, file("111", "", PORT), second=file("111"))
    assert node_of(bus, 1).engine.quorate
    add(bus, file("111"))
    assert split(bus, [1], [2, 3]) == [2, 3]


# -- partitions ------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize(
    ("before", "after", "left", "right"),
    [
        (file("11", TIE), file("11", HIGHEST), [1], [2]),
        (file("11", HIGHEST), file("11", TIE), [1], [2]),
        (file("111"), file("113"), [1, 2], [3]),
        (file("11111"), file("-1-11"), [1, 2, 3], [4, 5]),
        (file("11111"), file("111"), [1, 2], [3, 4, 5]),
    ],
    ids=["highest", "lowest", "votes", "remove first", "remove last"],
)
def test_partition_at_any_step_leaves_at_most_one_quorum(
    before: str, after: str, left: list[int], right: list[int]
) -> None:
    for leader, steps, tail in product((left[0], right[0]), range(len(left + right) + 1), (0, 1)):
        bus = start(before)
        bus.stream_client(leader).ask(REQUEST)
        bus.settle()
        for member in bus.nodes.values():
            read_file(member, after)
        bus.steps(steps)
        bus.form(left, right, tail=tail)
        serve(bus, after)
        running = [n for n, member in bus.nodes.items() if not member.shut_down]
        quorate = {n for n in running if node_of(bus, n).engine.quorate}
        assert quorate <= set(left) or quorate <= set(right), ("two quorums", leader, steps, tail)
        assert set(split(bus, running)) >= set(listed(after)), (leader, steps, tail)


@pytest.mark.long
@pytest.mark.mutant
def test_missing_joint_quorum_is_caught() -> None:
    with NO_JOINT_QUORUM.applied(), pytest.raises(AssertionError, match="two quorums"):
        test_partition_at_any_step_leaves_at_most_one_quorum(file("111"), file("113"), [1, 2], [3])
