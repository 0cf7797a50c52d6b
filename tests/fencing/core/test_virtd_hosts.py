"""Tests for interoperation with fence_virtd's cpg backend."""

import json
from pathlib import Path

import pytest

from tests.support.cases import in_one_test
from unisono.fencing.core import virtd_hosts
from unisono.fencing.core.backend import Inventory, Machine, Outcome, Result
from unisono.fencing.core.decision import PowerState
from unisono.fencing.core.virtd_hosts import VirtdHosts
from unisono.fencing.wire.cpg_messages import (
    CpgRequest,
    Message,
    VmAnnouncement,
    decode_message,
    encode_message,
)
from unisono.fencing.wire.protocol import DENIED, FAIL, OFF, ON, STATUS, STATUS_OFF, SUCCESS

CAPTURED = Path(__file__).parents[2] / "vectors" / "fence-virt" / "cpg.jsonl"
WEB = Machine("web", "6695eb01-f6a4-8304-79aa-97f2502e193f", is_on=True)


def make_state() -> VirtdHosts:
    """Return the state of node 3 in a group of three, with one local VM."""
    hosts = VirtdHosts(3, first_sequence=1)
    hosts.on_view((1, 2, 3))
    hosts.set_machines(Inventory((WEB,)))
    assert sent(hosts) == [VmAnnouncement(*WEB[:2], 3, 1)]
    return hosts


def sent(hosts: VirtdHosts) -> list[Message]:
    return [decode_message(data) for data in hosts.drain()]


def deliver(hosts: VirtdHosts, message: Message, node: int) -> None:
    hosts.receive(encode_message(message), node)


def find_owner(hosts: VirtdHosts, target: str) -> int | None:
    return max(hosts._find(target), default=(False, None))[1]


def test_owners_are_learned_from_captured_traffic() -> None:
    hosts = VirtdHosts(3, first_sequence=1)
    hosts.on_view((1, 2, 3))
    for line in CAPTURED.read_text().splitlines():
        vector = json.loads(line)
        hosts.receive(bytes.fromhex(vector["hex"]), vector["from"])
    assert [find_owner(hosts, name) for name in ("vm-a", "vm-b", "vm-c")] == [1, 2, None]
    assert not hosts.malformed
    assert not hosts.jobs


def test_vms_are_announced_on_view_change_and_request() -> None:
    hosts = make_state()
    hosts.on_view((1, 2, 3, 4))
    deliver(hosts, CpgRequest(1, "vm-a", STATUS, 0), 2)
    assert sent(hosts)[:2] == [VmAnnouncement(*WEB[:2], 3, 1)] * 2
    hosts.set_machines(Inventory((WEB,)))
    hosts.set_machines(Inventory((WEB._replace(name="x" * 65),)))
    assert not sent(hosts)


def test_sender_overrides_claimed_owner() -> None:
    hosts = make_state()
    deliver(hosts, VmAnnouncement("db", "", 1, 1), 2)
    assert find_owner(hosts, "db") == 2
    deliver(hosts, VmAnnouncement("db", "", 1, 5), 1)
    assert find_owner(hosts, "db") == 2  # the running copy wins


def test_survey_accepts_only_complete_lists_that_follow_its_request() -> None:
    hosts = make_state()
    _, survey = hosts.start_survey()
    first, _ = sent(hosts)
    for _ in range(2):
        deliver(hosts, VmAnnouncement("old", "c", 1, 5), 1)
    deliver(hosts, first, 3)
    for name, state in (("a", 5), ("b", 3)):
        for node in (1, 2):
            deliver(hosts, VmAnnouncement(name, name, node, state), node)
    assert not survey.complete
    deliver(hosts, VmAnnouncement("a", "a", 1, 5), 1)
    assert survey.complete == {1: [("a", "a", PowerState.OFF), ("b", "b", PowerState.ON)]}
    deliver(hosts, first, 2)  # another daemon's survey must not make this one pass for fence_virtd
    assert not sent(hosts)


@in_one_test(
    ("outcome", "result"),
    [(Outcome.DONE, SUCCESS), (Outcome.IS_OFF, STATUS_OFF), (Outcome.DENIED, DENIED),
        (Outcome.FAILED, FAIL), (Outcome.UNKNOWN, FAIL)],
)  # fmt: skip
def test_request_for_local_vm_is_executed_and_answered(outcome: Outcome, result: int) -> None:
    hosts = make_state()
    deliver(hosts, CpgRequest(7, "web", OFF, 5), 1)
    job = hosts.jobs.popleft()
    sent(hosts)
    hosts.reply(job, Result(outcome))
    assert sent(hosts) == [CpgRequest(7, "web", OFF, 5, result, 1)]


def test_stopped_copy_defers_to_hosts_that_may_run_the_vm() -> None:
    hosts = make_state()
    hosts.set_machines(Inventory((WEB._replace(is_on=False),)))
    deliver(hosts, CpgRequest(1, "web", OFF, 0), 1)
    assert [job.request.sequence for job in hosts.jobs] == [1]
    deliver(hosts, VmAnnouncement(*WEB[:2], 2, 5), 2)
    deliver(hosts, CpgRequest(2, "web", OFF, 0), 1)
    deliver(hosts, CpgRequest(3, "web", ON, 0), 1)  # both hosts would start it
    deliver(hosts, VmAnnouncement(*WEB[:2], 2, 1), 2)
    deliver(hosts, CpgRequest(4, "web", OFF, 0), 1)
    hosts.on_view((1, 3))  # it may still run on node 2
    deliver(hosts, CpgRequest(5, "web", OFF, 0), 1)
    hosts.set_machines(Inventory((WEB,)))
    deliver(hosts, CpgRequest(6, "web", OFF, 0), 1)
    assert [job.request.sequence for job in hosts.jobs] == [1, 2, 6]


def test_highest_node_fails_request_for_unknown_vm() -> None:
    hosts = make_state()
    deliver(hosts, CpgRequest(7, "nobody", OFF, 5), 1)
    assert sent(hosts)[-1] == CpgRequest(7, "nobody", OFF, 5, FAIL, 1)
    hosts.on_view((1, 3, 4))
    sent(hosts)
    deliver(hosts, CpgRequest(8, "nobody", OFF, 5), 1)
    assert not [message for message in sent(hosts) if isinstance(message, CpgRequest)]


def test_reply_from_wrong_host_is_ignored() -> None:
    hosts = make_state()
    sequence = hosts.forward(1, OFF, "db")
    assert sent(hosts) == [CpgRequest(sequence, "db", OFF, 0)]
    deliver(hosts, CpgRequest(sequence, "db", OFF, 0, SUCCESS, 3), 2)
    deliver(hosts, CpgRequest(sequence, "db", OFF, 0, SUCCESS, 2), 1)
    assert not hosts.results
    deliver(hosts, CpgRequest(sequence, "db", OFF, 0, SUCCESS, 3), 1)
    assert hosts.results[sequence].outcome is Outcome.DONE
    hosts.forget(sequence)
    assert not hosts.results


def test_forwarded_request_is_silent_if_owner_leaves() -> None:
    hosts = make_state()
    sequence = hosts.forward(1, OFF, "db")
    hosts.on_view((2, 3))
    assert hosts.results[sequence].outcome is Outcome.SILENT


def test_forwarded_request_outlasts_the_departure_of_another_host() -> None:
    hosts = make_state()
    sequence = hosts.forward(1, OFF, "db")
    hosts.on_view((1, 3))
    assert not hosts.results
    deliver(hosts, CpgRequest(sequence, "db", OFF, 0, SUCCESS, 3), 1)
    assert hosts.results[sequence].outcome is Outcome.DONE


RESTARTS = pytest.mark.parametrize(
    "views",
    [[((2, 3), ()), ((1, 2, 3), ())], [((1, 2, 3), (1,))]],
    ids=["two views", "one view"],
)
"""The members and the departed nodes of each view in which node 1 restarts."""
Views = list[tuple[tuple[int, ...], tuple[int, ...]]]


@RESTARTS
def test_restarted_host_gets_no_reply_to_its_earlier_request(views: Views) -> None:
    hosts = make_state()
    deliver(hosts, CpgRequest(1, "web", OFF, 0), 1)
    for view in views:
        hosts.on_view(*view)
    deliver(hosts, CpgRequest(1, "web", OFF, 0), 1)
    earlier, current = hosts.jobs
    sent(hosts)
    hosts.reply(earlier, Result(Outcome.DONE))
    hosts.reply(current, Result(Outcome.FAILED))
    assert sent(hosts) == [CpgRequest(1, "web", OFF, 0, FAIL, 1)]


@RESTARTS
def test_restart_of_owner_ends_forwarded_request_and_partial_list(views: Views) -> None:
    hosts = make_state()
    _, survey = hosts.start_survey()
    deliver(hosts, sent(hosts)[0], 3)
    sequence = hosts.forward(1, OFF, "b")
    deliver(hosts, VmAnnouncement("a", "a", 1, 1), 1)
    for view in views:
        hosts.on_view(*view)
    for name in "aba":
        deliver(hosts, VmAnnouncement(name, name, 1, 1), 1)
    assert [vm.name for vm in survey.complete[1]] == ["a", "b"]
    assert hosts.results[sequence].outcome is Outcome.SILENT


def test_malformed_and_excess_messages_are_dropped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(virtd_hosts, "FENCING_HOST_MACHINES_MAX", 2)
    monkeypatch.setattr(virtd_hosts, "FENCING_PENDING_QUERIES_MAX", 2)
    hosts = make_state()
    hosts.receive(b"short", 1)
    assert hosts.malformed == 1
    for sequence in range(4):
        deliver(hosts, VmAnnouncement(f"vm{sequence}", f"uuid{sequence}", 1, 1), 1)
        deliver(hosts, CpgRequest(sequence, "web", OFF, 0), 1)
    assert [find_owner(hosts, f"vm{sequence}") for sequence in range(4)] == [1, 1, None, None]
    assert len(hosts.jobs) == 2
