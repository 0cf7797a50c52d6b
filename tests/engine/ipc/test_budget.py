"""The descriptors of all clients together, and each user's part."""

from unisono._engine.ipc.budget import REFUSED, Budget
from unisono._engine.limits import GREETINGS_PER_UID_MAX, GREETINGS_REFUSED_MAX


class Peer:
    """A greeting that is counted for a user."""

    def __init__(self, budget: Budget, uid: int) -> None:
        self.budget, self.uid = budget, uid
        self.ended = False

    def end(self) -> None:
        self.ended = True
        self.budget.forget(self, self.uid)


def await_peers(budget: Budget, uid: int, count: int) -> list[Peer]:
    peers = [Peer(budget, uid) for _ in range(count)]
    for peer in peers:
        assert budget.await_greeting(peer, uid)
    return peers


def test_users_when_each_takes_all_it_can_then_the_next_one_gets_some() -> None:
    budget = Budget(1000)
    for uid in range(8):
        while budget.take(uid, 1):
            pass
        assert budget.free > 0
    assert budget.take(8, 1)


def test_descriptors_when_given_back_then_all_are_free() -> None:
    budget = Budget(100)
    assert budget.take(1, 8)
    assert not budget.take(1, 50)
    budget.give_back(1, 8)
    assert budget.free == 100


def test_silent_peers_when_one_more_comes_then_the_oldest_of_its_user_ends() -> None:
    budget = Budget()
    others = await_peers(budget, 1, 1)
    peers = await_peers(budget, 2, GREETINGS_PER_UID_MAX + 1)
    assert [peer.ended for peer in peers[:2]] == [True, False]
    assert not others[0].ended
    assert budget.limit - budget.free == GREETINGS_PER_UID_MAX + 1


def test_silent_peers_when_descriptors_run_out_then_they_give_way_to_their_user_alone() -> None:
    budget = Budget(20)
    peers = await_peers(budget, 1, 11)
    assert [peer.ended for peer in peers] == [True] + [False] * 10
    assert budget.take(2, 5)
    assert not budget.take(1, 1)


def test_user_when_its_connections_take_its_part_then_no_more_peers() -> None:
    budget = Budget(20)
    assert budget.take(1, 10)
    assert not budget.await_greeting(Peer(budget, 1), 1)
    assert budget.await_greeting(Peer(budget, 2), 2)


def test_refused_peers_when_they_stay_silent_then_a_few_places_are_all_they_get() -> None:
    budget = Budget(20)
    peers = await_peers(budget, REFUSED, 1000)
    assert sum(not peer.ended for peer in peers) == GREETINGS_REFUSED_MAX
    assert budget.free == 20
