"""Tests of the descriptor budget and each user's share of it."""

from unisono._engine.ipc.budget import REFUSED, Budget
from unisono._engine.limits import GREETINGS_PER_UID_MAX, GREETINGS_REFUSED_MAX


class Peer:
    """A pending handshake charged to a user."""

    def __init__(self, budget: Budget, uid: int) -> None:
        self.budget, self.uid = budget, uid
        self.ended = False

    def end(self) -> None:
        self.ended = True
        self.budget.forget(self, self.uid)


def await_peers(budget: Budget, uid: int, count: int) -> list[Peer]:
    peers = [Peer(budget, uid) for _ in range(count)]
    for peer in peers:
        assert budget.add_handshake(peer, uid)
    return peers


def test_greedy_users_leave_room_for_the_next_one() -> None:
    budget = Budget(1000)
    for uid in range(8):
        while budget.take(uid, 1):
            pass
        assert budget.free > 0
    assert budget.take(8, 1)


def test_released_descriptors_return_to_the_budget() -> None:
    budget = Budget(100)
    assert budget.take(1, 8)
    assert not budget.take(1, 50)
    budget.give_back(1, 8)
    assert budget.free == 100


def test_excess_handshake_aborts_oldest_of_same_user() -> None:
    budget = Budget()
    others = await_peers(budget, 1, 1)
    peers = await_peers(budget, 2, GREETINGS_PER_UID_MAX + 1)
    assert [peer.ended for peer in peers[:2]] == [True, False]
    assert not others[0].ended
    assert budget.limit - budget.free == GREETINGS_PER_UID_MAX + 1


def test_handshakes_yield_descriptors_only_to_same_user() -> None:
    budget = Budget(20)
    peers = await_peers(budget, 1, 11)
    assert [peer.ended for peer in peers] == [True] + [False] * 10
    assert budget.take(2, 5)
    assert not budget.take(1, 1)


def test_user_at_its_limit_cannot_start_a_handshake() -> None:
    budget = Budget(20)
    assert budget.take(1, 10)
    assert not budget.add_handshake(Peer(budget, 1), 1)
    assert budget.add_handshake(Peer(budget, 2), 2)


def test_refused_peers_share_a_small_fixed_allowance() -> None:
    budget = Budget(20)
    peers = await_peers(budget, REFUSED, 1000)
    assert sum(not peer.ended for peer in peers) == GREETINGS_REFUSED_MAX
    assert budget.free == 20
