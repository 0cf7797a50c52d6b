"""Tests of the queue in which clients' messages take turns."""

from collections import Counter

from unisono._base.ids import ClientId
from unisono.engine.core import FairQueue
from unisono.engine.ipc_interface import HoldClient, ReleaseClient
from unisono.engine.ring_interface import Multicast


def message(client: int, size: int) -> Multicast:
    return Multicast(b"g", bytes(size), client=client)


def test_busy_clients_get_equal_bytes_whatever_their_message_size() -> None:
    """Each client has only one message queued at a time, like one that is held after each."""
    queue, sizes, sent = FairQueue(1_000), {1: 100_000, 2: 5_000, 3: 20_000}, Counter[int]()
    for client, size in sizes.items():
        queue.push(message(client, size))
    for _ in range(1_000):
        client = queue.pop().client
        sent[client] += sizes[client]
        queue.push(message(client, sizes[client]))
    assert max(sent.values()) < 1.05 * min(sent.values())


def test_quiet_client_overtakes_flood_and_each_client_stays_in_order() -> None:
    queue = FairQueue(1 << 20)
    for size in (9_000, 0, 8_000, 1):
        queue.push(message(1, size))
    queue.pop()
    queue.push(message(2, 5))
    assert [len(queue.pop().payload) for _ in range(4)] == [5, 0, 8_000, 1]
    assert queue.bytes_waiting == 0


def test_client_is_held_once_until_half_of_its_share_is_free() -> None:
    queue = FairQueue(2_500)
    for _ in range(4):
        queue.push(message(1, 1_000))
    assert queue.take_effects() == [HoldClient(ClientId(1))]
    queue.pop()
    queue.pop()
    assert queue.take_effects() == []
    queue.pop()
    assert queue.take_effects() == [ReleaseClient(ClientId(1))]


def test_departed_clients_are_forgotten_while_the_queue_stays_busy() -> None:
    queue = FairQueue(1_000)
    queue.push(message(1, 0))
    for client in range(2, 3_000):
        queue.push(message(client, 0))
        queue.pop()
    assert len(queue._flows) < 1_100


def test_flooder_is_the_client_with_the_fullest_queue() -> None:
    queue = FairQueue(8_000)
    queue.push(message(1, 100))
    assert queue.find_flooder() is None
    queue.push(message(2, 9_000))
    queue.push(message(3, 3_000))
    assert queue.find_flooder() == 2
