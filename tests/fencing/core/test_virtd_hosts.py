"""This host among fence_virtd's: their messages as captured, ours as they expect them."""

import json
from pathlib import Path

import pytest

from unisono._fencing.core import virtd_hosts
from unisono._fencing.core.backend import Inventory, Machine, Outcome, Result
from unisono._fencing.core.virtd_hosts import VirtdHosts
from unisono._fencing.wire.cpg_messages import (
    Message,
    Order,
    Store,
    decode_message,
    encode_message,
)
from unisono._fencing.wire.protocol import (
    DENIED,
    FAIL,
    OFF,
    ON,
    STATUS,
    STATUS_OFF,
    SUCCESS,
)

CAPTURED = Path(__file__).parents[2] / "vectors" / "fence-virt" / "cpg.jsonl"
WEB = Machine("web", "6695eb01-f6a4-8304-79aa-97f2502e193f", is_on=True)


def make() -> VirtdHosts:
    """Node 3 of three, with one machine."""
    hosts = VirtdHosts(3)
    hosts.on_view((1, 2, 3))
    hosts.set_machines(Inventory((WEB,)))
    assert sent(hosts) == [Store(*WEB[:2], 3, 1)]
    return hosts


def sent(hosts: VirtdHosts) -> list[Message]:
    return [decode_message(data) for data in hosts.drain()]


def hear(hosts: VirtdHosts, message: Message, node: int) -> None:
    hosts.receive(encode_message(message), node)


def test_captured_traffic_when_heard_by_a_third_host_then_it_knows_who_has_what() -> None:
    hosts = VirtdHosts(3)
    hosts.on_view((1, 2, 3))
    for line in CAPTURED.read_text().splitlines():
        vector = json.loads(line)
        hosts.receive(bytes.fromhex(vector["hex"]), vector["from"])
    assert [hosts.find_owner(name) for name in ("vm-a", "vm-b", "vm-c")] == [1, 2, None]
    assert not hosts.malformed
    assert not hosts.jobs


def test_machine_when_somebody_comes_or_asks_then_told_of_again() -> None:
    hosts = make()
    hosts.on_view((1, 2, 3, 4))
    hear(hosts, Order(1, "vm-a", STATUS, 0), 2)
    assert sent(hosts)[:2] == [Store(*WEB[:2], 3, 1)] * 2
    hosts.set_machines(Inventory((WEB,)))
    hosts.set_machines(Inventory((WEB._replace(name="x" * 65),)))
    assert not sent(hosts)


def test_owner_when_a_message_names_another_one_then_the_sender_counts() -> None:
    hosts = make()
    hear(hosts, Store("db", "", 1, 1), 2)
    assert hosts.find_owner("db") == 2
    hear(hosts, Store("db", "", 1, 5), 1)
    assert hosts.find_owner("db") == 2  # it runs there


def test_machine_when_it_may_run_on_a_host_that_says_nothing_then_no_other_is_asked() -> None:
    hosts = make()
    for node, state in ((1, 5), (2, 1)):
        hear(hosts, Store("db", "", node, state), node)
    hosts.on_view((1, 3))
    hear(hosts, Store("db", "", 1, 5), 1)
    assert hosts.find_owner("db") is None  # it ran on the host that is gone
    assert hosts.find_owner("db", clear=(2, 3)) == 1  # which is one of ours, and was fenced
    hear(hosts, Store("db", "", 1, 1), 1)
    assert hosts.find_owner("db") == 1
    hosts.on_view((1, 2, 3))
    hear(hosts, Store("db", "", 1, 5), 1)
    assert hosts.find_owner("db") == 1
    assert hosts.find_owner("db", clear=None) is None


@pytest.mark.parametrize(
    ("outcome", "result"),
    [(Outcome.DONE, SUCCESS), (Outcome.IS_OFF, STATUS_OFF), (Outcome.DENIED, DENIED),
        (Outcome.FAILED, FAIL), (Outcome.UNKNOWN, FAIL)],
)  # fmt: skip
def test_order_when_the_machine_is_here_then_carried_out_and_replied(
    outcome: Outcome, result: int
) -> None:
    hosts = make()
    hear(hosts, Order(7, "web", OFF, 5), 1)
    job = hosts.jobs.popleft()
    sent(hosts)
    hosts.reply(job, Result(outcome))
    assert sent(hosts) == [Order(7, "web", OFF, 5, result, 1)]


def test_order_when_the_machine_is_only_defined_here_then_left_to_where_it_may_run() -> None:
    hosts = make()
    hosts.set_machines(Inventory((WEB._replace(is_on=False),)))
    hear(hosts, Order(1, "web", OFF, 0), 1)
    assert [job.order.number for job in hosts.jobs] == [1]
    hear(hosts, Store(*WEB[:2], 2, 5), 2)
    hear(hosts, Order(2, "web", OFF, 0), 1)
    hear(hosts, Order(3, "web", ON, 0), 1)  # both would start it
    hear(hosts, Store(*WEB[:2], 2, 1), 2)
    hear(hosts, Order(4, "web", OFF, 0), 1)
    hosts.on_view((1, 3))  # nobody knows whether it runs there
    hear(hosts, Order(5, "web", OFF, 0), 1)
    hosts.set_machines(Inventory((WEB,)))
    hear(hosts, Order(6, "web", OFF, 0), 1)
    assert [job.order.number for job in hosts.jobs] == [1, 2, 6]


def test_order_when_nobody_has_the_machine_then_the_highest_node_says_that_it_failed() -> None:
    hosts = make()
    hear(hosts, Order(7, "nobody", OFF, 5), 1)
    assert sent(hosts)[-1] == Order(7, "nobody", OFF, 5, FAIL, 1)
    hosts.on_view((1, 3, 4))
    sent(hosts)
    hear(hosts, Order(8, "nobody", OFF, 5), 1)
    assert not [each for each in sent(hosts) if isinstance(each, Order)]


def test_reply_when_from_another_host_than_was_asked_then_ignored() -> None:
    hosts = make()
    number = hosts.order(1, OFF, "db")
    assert sent(hosts) == [Order(number, "db", OFF, 0)]
    hear(hosts, Order(number, "db", OFF, 0, SUCCESS, 3), 2)
    hear(hosts, Order(number, "db", OFF, 0, SUCCESS, 2), 1)
    assert not hosts.results
    hear(hosts, Order(number, "db", OFF, 0, SUCCESS, 3), 1)
    assert hosts.results[number].outcome is Outcome.DONE
    hosts.forget(number)
    assert not hosts.results


def test_order_when_its_host_is_gone_then_nobody_answers() -> None:
    hosts = make()
    number = hosts.order(1, OFF, "db")
    hosts.on_view((2, 3))
    assert hosts.results[number].outcome is Outcome.SILENT


def test_messages_when_too_many_or_broken_then_bounded_and_counted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(virtd_hosts, "FENCING_HOST_MACHINES_MAX", 2)
    monkeypatch.setattr(virtd_hosts, "FENCING_QUESTIONS_MAX", 2)
    hosts = make()
    hosts.receive(b"short", 1)
    assert hosts.malformed == 1
    for number in range(4):
        hear(hosts, Store(f"vm{number}", f"uuid{number}", 1, 1), 1)
        hear(hosts, Order(number, "web", OFF, 0), 1)
    assert [hosts.find_owner(f"vm{number}") for number in range(4)] == [1, 1, None, None]
    assert len(hosts.jobs) == 2
