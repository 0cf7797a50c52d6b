"""What the replicas of a round have of its operations, when some leave as soon as they come."""

from unisono.replicated import Dict
from unisono.replicated._core.command_machine import CommandMachine, encode_writer
from unisono.replicated._core.receipts import Receipts
from unisono.replicated._core.replica import ReplicaCore

ME, OTHER = (1, 1), (2, 1)
NAME = b"writer 1"


def test_operation_when_those_before_it_left_at_once_then_still_waits_for_all() -> None:
    receipts = Receipts(ME)
    receipts.partners = frozenset({OTHER})
    first, second = (ME, NAME, 1, b"safe"), (ME, NAME, 2, b"while the ring broke")
    receipts.arrive(first)
    assert [*receipts.take_all()] == [first]
    receipts.arrive(second)
    receipts.hear(OTHER, 1, 0)
    assert [*receipts.take_common()] == []
    receipts.hear(OTHER, 2, 0)
    assert [*receipts.take_common()] == [second]


def test_arrivals_when_the_ring_tells_of_them_then_no_message_but_for_the_disk() -> None:
    receipts = Receipts(ME)
    receipts.partners = frozenset({OTHER})
    receipts.arrive((OTHER, NAME, 1, b"safe"))
    assert receipts.has_news(arrivals=True)
    assert not receipts.has_news(arrivals=False)
    receipts.store(1)
    assert receipts.has_news(arrivals=False)
    receipts.encode(b"a round!")
    assert not receipts.has_news(arrivals=True)


def test_operations_when_in_no_file_then_nothing_is_kept_for_the_disk() -> None:
    machine = CommandMachine(Dict, encode_writer(NAME, *ME))
    core = ReplicaCore(ME, NAME, machine, live=machine, nodes_needed=1, has_worth=True)

    def deliver() -> None:
        while (message := core.take()) is not None:
            core.receive(message, ME)
        for message in core.take_operations()[0]:
            core.receive(message, ME)

    core.view([ME], quorate=True)
    deliver()
    core.write(b"", b"")
    deliver()
    assert core.settle() == 2
    assert not core._positions
