"""What one host daemon hears and has to do: orders, losses, life signs, answers."""

import pytest

from unisono._base.ids import SECOND, Nanos
from unisono._fencing.core import cluster as cluster_module
from unisono._fencing.core.backend import Machine, Outcome
from unisono._fencing.core.cluster import ORDER_NS_MAX, CarryOut, Cluster, Look
from unisono._fencing.core.decision import Step, Word
from unisono._fencing.core.inquiry import Inquiry
from unisono._fencing.core.life_signs import LifeSigns, is_later
from unisono._fencing.core.operations import (
    Act,
    Ask,
    Done,
    Here,
    Operation,
    Say,
    encode_operation,
)
from unisono._fencing.wire.protocol import OFF, REBOOT, STATUS


def seconds(count: float) -> Nanos:
    return Nanos(int(count * SECOND))


def make() -> Cluster:
    """Host 1 of two."""
    cluster = Cluster(10, seconds(0))
    cluster.node = 1
    cluster.on_view((1, 2), (), seconds(0))
    cluster.on_ring(1, (1, 2), seconds(0))
    say(cluster, 1, Here(10, 1, "host1", []))
    say(cluster, 2, Here(20, 1, "host2", []))
    return cluster


def say(cluster: Cluster, node: int, operation: Operation, at: float = 0) -> bool:
    return cluster.apply(encode_operation(operation), node, seconds(at), seconds(at))


def test_order_when_its_question_was_heard_then_carried_out_once() -> None:
    cluster = make()
    say(cluster, 2, Ask(5, "key", "web"))
    assert cluster.jobs.popleft() == Look(2, 5, "web")
    for _ in range(2):
        say(cluster, 2, Act(5, 1, OFF, "web"), 1)
    assert [*cluster.jobs] == [CarryOut(2, 5, OFF, "web")]


def test_order_when_late_or_for_another_host_or_after_another_view_then_ignored() -> None:
    cluster = make()
    for number in (5, 6, 7):
        say(cluster, 2, Ask(number, "key", "web"))
    cluster.jobs.clear()
    say(cluster, 2, Act(5, 1, OFF, "web"), ORDER_NS_MAX / SECOND + 1)
    say(cluster, 2, Act(6, 2, OFF, "web"))
    cluster.on_view((1, 2), (), seconds(1))
    say(cluster, 2, Act(7, 1, OFF, "web"), 1)
    assert not cluster.jobs


def test_question_when_another_host_answers_the_request_then_not_looked_for() -> None:
    cluster = make()
    say(cluster, 1, Ask(5, "key", "web"))
    say(cluster, 2, Ask(5, "key", "web"))
    assert [*cluster.jobs] == [Look(1, 5, "web")]


def test_questions_when_too_many_then_the_oldest_is_forgotten(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(cluster_module, "FENCING_QUESTIONS_MAX", 2)
    cluster = make()
    for number in range(3):
        say(cluster, 2, Ask(number, f"key{number}", "web"))
    cluster.jobs.clear()
    for number in range(3):
        say(cluster, 2, Act(number, 1, OFF, "web"))
    assert [job.number for job in cluster.jobs] == [1, 2]


def test_message_when_it_is_no_operation_then_counted() -> None:
    cluster = make()
    assert not cluster.apply(b"nonsense", 2, seconds(0), seconds(0))
    assert cluster.malformed == 1


def test_daemon_when_it_is_gone_or_its_node_back_without_it_then_all_are_told() -> None:
    cluster = make()
    cluster.on_view((1,), (2,), seconds(1))
    cluster.on_ring(2, (1,), seconds(1))
    (loss,) = cluster.find_losses()
    assert (loss.node, loss.incarnation, loss.ring) == (2, 20, 2)
    say(cluster, 1, loss)
    assert not [*cluster.find_losses()]
    assert [host.node for host in cluster.find_lost()] == [2]
    cluster.on_ring(3, (1, 2), seconds(2))
    (back,) = cluster.find_losses()
    say(cluster, 1, back)
    assert not [*cluster.find_losses()]
    assert not [*cluster.find_lost()]  # it runs
    cluster.on_gap(seconds(3))
    assert cluster.members == frozenset()


# -- answers ---------------------------------------------------------------------------------------


def ask(cluster: Cluster, action: int) -> tuple[Inquiry, int]:
    inquiry = Inquiry("key", action, "web")
    return inquiry, cluster.ask(inquiry).number


def test_answer_when_its_daemon_was_replaced_since_then_does_not_count() -> None:
    cluster = make()
    say(cluster, 2, Say(1, 1, Word.ON, "web"))
    inquiry, number = ask(cluster, STATUS)
    for node in (1, 2):
        say(cluster, node, Say(1, number, Word.ABSENT))
    assert inquiry.is_answered((1, 2))
    assert inquiry.decide(cluster.records, (1, 2), is_quorate=True).step is Step.ASK
    say(cluster, 2, Here(21, 1, "host2", []))
    decision = inquiry.decide(cluster.records, (1, 2), is_quorate=True)
    assert (decision.step, inquiry.doubt) == (Step.WAIT, decision.reason)


def test_answer_when_to_an_older_question_then_ignored() -> None:
    cluster = make()
    inquiry, old = ask(cluster, STATUS)
    number = cluster.ask(inquiry).number
    assert number != old
    say(cluster, 2, Say(1, old, Word.ABSENT))
    assert not inquiry.is_answered((2,))
    cluster.forget(inquiry)
    say(cluster, 2, Say(1, number, Word.ABSENT))
    assert not inquiry.is_answered((2,))


@pytest.mark.parametrize(
    ("action", "done", "step", "outcome"),
    [
        (OFF, Done(1, 0, Outcome.DONE, "", True), Step.ANSWER, Outcome.DONE),
        (OFF, Done(1, 0, Outcome.DONE, "it was off"), Step.ASK, Outcome.SILENT),
        (OFF, Done(1, 0, Outcome.UNKNOWN, "it has moved"), Step.ASK, Outcome.SILENT),
        (REBOOT, Done(1, 0, Outcome.DONE, "", True), Step.ANSWER, Outcome.DONE),
    ],
)
def test_machine_when_a_host_has_switched_it_then_certain_only_if_it_ended_there(
    action: int, done: Done, step: Step, outcome: Outcome
) -> None:
    cluster = make()
    inquiry, number = ask(cluster, action)
    say(cluster, 1, Say(1, number, Word.ABSENT))
    say(cluster, 2, Say(1, number, Word.ON, "web"))
    decision = inquiry.decide(cluster.records, (1, 2), is_quorate=True)
    assert inquiry.begin(decision) == [Act(number, 2, action, "web")]
    assert not inquiry.is_carried_out((1, 2))
    say(cluster, 2, done._replace(number=number))
    assert inquiry.is_carried_out((1, 2))
    assert not inquiry.failure
    number = cluster.ask(inquiry).number
    for node in (1, 2):
        say(cluster, node, Say(1, number, Word.ABSENT))
    found = inquiry.decide(cluster.records, (1, 2), is_quorate=True)
    assert (found.step, found.outcome) == (step, outcome)


def test_machine_when_a_host_fails_to_switch_it_then_the_reason_is_kept() -> None:
    cluster = make()
    inquiry, number = ask(cluster, OFF)
    say(cluster, 2, Say(1, number, Word.ON, "web"))
    inquiry.begin(inquiry.decide(cluster.records, (1, 2), is_quorate=True))
    say(cluster, 2, Done(1, number, Outcome.FAILED, "it hangs"))
    assert inquiry.failure == "it hangs"


def test_hosts_when_two_have_different_machines_of_one_name_then_refused() -> None:
    cluster = make()
    inquiry, number = ask(cluster, OFF)
    for node in (1, 2):
        say(cluster, node, Say(1, number, Word.ON, "web", f"uuid{node}"))
    found = inquiry.decide(cluster.records, (1, 2), is_quorate=True)
    assert (found.step, found.outcome) == (Step.ANSWER, Outcome.FAILED)


def test_hosts_when_one_with_another_machine_of_that_name_is_lost_then_refused() -> None:
    cluster = make()
    say(cluster, 2, Here(20, 1, "host2", [Machine("web", "uuid2", is_on=True)]))
    inquiry, number = ask(cluster, OFF)
    say(cluster, 1, Say(1, number, Word.ON, "web", "uuid1"))
    found = inquiry.decide(cluster.records, (1,), is_quorate=True)
    assert (found.step, found.outcome) == (Step.ANSWER, Outcome.FAILED)


# -- life signs ------------------------------------------------------------------------------------


def test_life_signs_when_a_host_falls_with_its_daemon_then_its_last_word_counts() -> None:
    signs = LifeSigns(seconds(0))
    signs.on_ring((1, 2), seconds(1))
    signs.on_view((1, 2), (), seconds(1))
    signs.hear(2, seconds(5))
    signs.on_view((1,), (2,), seconds(11))
    signs.on_ring((1,), seconds(11))
    assert signs.get(2) == seconds(5)
    assert is_later(6, signs.get(2))
    assert not is_later(5, signs.get(2))


def test_life_signs_when_a_host_has_no_daemon_then_it_lives_while_it_is_in_the_ring() -> None:
    signs = LifeSigns(seconds(0))
    signs.on_ring((1, 2), seconds(1))
    signs.on_view((1,), (), seconds(1))
    signs.on_ring((1,), seconds(11))
    assert signs.get(2) == seconds(11)
    signs.on_ring((1, 2), seconds(20))
    assert signs.get(2) == seconds(20)


def test_life_signs_when_a_host_falls_and_is_back_at_once_then_it_lives() -> None:
    signs = LifeSigns(seconds(0))
    signs.on_view((1, 2), (), seconds(1))
    signs.on_ring((1, 2), seconds(1))
    signs.on_view((1,), (2,), seconds(11))
    signs.on_ring((1, 2), seconds(11))
    assert signs.get(2) == seconds(11)


def test_life_signs_when_the_clock_is_set_back_or_something_was_missed_then_the_latest() -> None:
    signs = LifeSigns(seconds(100))
    signs.hear(2, seconds(200))
    signs.hear(2, seconds(50))
    assert signs.get(2) == seconds(200)
    signs.on_gap(seconds(300))
    assert signs.get(2) == signs.get(3) == seconds(300)
    signs.hear_of(3, 400.5)
    signs.hear_of(3, None)
    assert signs.get(3) == seconds(400.5)
