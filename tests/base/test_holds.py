"""The deadlines of holds, and what enforcing them costs."""

from random import Random
from unittest.mock import patch

import pytest

from tests.support.cases import fuzzed
from unisono._base.holds import Hold, LeaseKeeper, LeaseState


class Keeper(LeaseKeeper):
    """A keeper of one lease of 80 s, whose renewals the test confirms."""

    def __init__(self) -> None:
        super().__init__(lambda: self.time, lambda function, *arguments: function(*arguments))
        self.time, self.state = 0.0, LeaseState(1, 80, 0)

    def hold(self, grace: float | None = None, ttl: float | None = None) -> Hold:
        self.add(hold := Hold(self, self.state, None, 0))
        hold.arm(grace, ttl)
        return hold

    def confirm(self) -> None:
        self._extend(self.state, self.time)

    def _renew(self, state: LeaseState, now: float) -> None:
        self._begin_renewal(state, now)

    def _on_idle(self) -> None:
        pass


def test_steps_do_not_visit_every_hold() -> None:
    keeper, count = Keeper(), 500
    with patch.object(Hold, "check", autospec=True) as check:
        holds = [keeper.hold() for _ in range(count)]
        for hold in holds:
            keeper.time += 0.1
            keeper.confirm()
            hold.release()
            keeper.advance(keeper.time)
    assert check.call_count == count  # when each was armed


@pytest.mark.parametrize("seed", fuzzed(range(10)))
def test_hold_is_lost_exactly_when_its_deadline_has_passed(seed: int) -> None:
    keeper, random = Keeper(), Random(seed)
    for _ in range(300):
        keeper.time += random.choice([0.1, 1, 1, 20])
        overdue = {x for x in keeper.state.armed if x.loss or keeper.time >= x.deadline}
        if random.random() < 0.3:
            keeper.confirm()  # which must revive none of them
        keeper.advance(keeper.time)
        assert {x for x in keeper.state.armed if x.loss} == overdue
        assert all(keeper.due <= x.deadline for x in keeper.state.armed if not x.loss)
        keeper.hold(random.choice([None, 1, 50]), random.choice([None, None, 3, 100]))
        if random.random() < 0.8:
            random.choice([*keeper.state.holds]).release()
