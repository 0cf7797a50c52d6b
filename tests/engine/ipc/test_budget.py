"""Tests of the descriptor budget and each user's share of it."""

from unisono.engine.ipc.connection import REFUSED, DescriptorBudget
from unisono.engine.limits import HANDSHAKES_PER_UID_MAX, UNAUTHORIZED_HANDSHAKES_MAX


class Peer:
    """A pending handshake charged to a user."""

    def __init__(self, budget: DescriptorBudget, uid: int) -> None:
        self.budget, self.uid = budget, uid
        self.aborted = False

    def abort(self) -> None:
        self.aborted = True
        self.budget.remove_handshake(self, self.uid)


def add_peers(budget: DescriptorBudget, uid: int, count: int) -> list[Peer]:
    peers = [Peer(budget, uid) for _ in range(count)]
    for peer in peers:
        assert budget.add_handshake(peer, uid)
    return peers


def test_greedy_users_leave_room_for_the_next_one() -> None:
    budget = DescriptorBudget(1000)
    for uid in range(8):
        while budget.acquire(uid, 1):
            pass
        assert budget.free > 0
    assert budget.acquire(8, 1)


def test_released_descriptors_return_to_the_budget() -> None:
    budget = DescriptorBudget(100)
    assert budget.acquire(1, 8)
    assert not budget.acquire(1, 50)
    budget.release(1, 8)
    assert budget.free == 100


def test_excess_handshake_aborts_oldest_of_same_user() -> None:
    budget = DescriptorBudget()
    others = add_peers(budget, 1, 1)
    peers = add_peers(budget, 2, HANDSHAKES_PER_UID_MAX + 1)
    assert [peer.aborted for peer in peers[:2]] == [True, False]
    assert not others[0].aborted
    assert budget.limit - budget.free == HANDSHAKES_PER_UID_MAX + 1


def test_handshakes_yield_descriptors_only_to_same_user() -> None:
    budget = DescriptorBudget(20)
    peers = add_peers(budget, 1, 11)
    assert [peer.aborted for peer in peers] == [True] + [False] * 10
    assert budget.acquire(2, 5)
    assert not budget.acquire(1, 1)


def test_user_at_its_limit_cannot_start_a_handshake() -> None:
    budget = DescriptorBudget(20)
    assert budget.acquire(1, 10)
    assert not budget.add_handshake(Peer(budget, 1), 1)
    assert budget.add_handshake(Peer(budget, 2), 2)


def test_refused_peers_share_a_small_fixed_allowance() -> None:
    budget = DescriptorBudget(20)
    peers = add_peers(budget, REFUSED, 1000)
    assert sum(not peer.aborted for peer in peers) == UNAUTHORIZED_HANDSHAKES_MAX
    assert budget.free == 20
