"""Tests of the retry loop, on a virtual clock."""

import pytest

from unisono import ClusterError, ClusterTimeout, CsError
from unisono.engine.client.sync.retry import is_try_again, retry


@pytest.fixture
def delays(monkeypatch: pytest.MonkeyPatch, fast_retries: None) -> list[float]:
    """The pauses so far. Their sum is the current time."""
    delays: list[float] = []
    monkeypatch.setattr("unisono.engine.client.sync.retry.sleep", delays.append)
    monkeypatch.setattr("unisono.engine.client.sync.retry.now", lambda: sum(delays))
    return delays


def test_retry_backs_off_until_deadline(delays: list[float]) -> None:
    def attempt() -> None:
        raise ClusterError(CsError.TRY_AGAIN)

    with pytest.raises(ClusterError, match="try again"):
        retry(attempt, is_try_again, 15, delay=1, delay_max=5)
    assert delays == [1, 2, 4, 5]


def test_retry_stops_at_permanent_error(delays: list[float]) -> None:
    codes = iter([CsError.TRY_AGAIN, CsError.TRY_AGAIN, CsError.ACCESS])

    def attempt() -> None:
        raise ClusterError(next(codes))

    with pytest.raises(ClusterError, match="Permission denied"):
        retry(attempt, is_try_again, None, delay=1)
    assert delays == [1, 1]


def test_timeout_of_last_attempt_keeps_the_reason_for_retrying(delays: list[float]) -> None:
    """It remains a timeout, because that attempt may still take effect."""

    def attempt() -> None:
        raise ClusterTimeout if sum(delays) == 2 else ClusterError(CsError.TRY_AGAIN, "no quorum")

    with pytest.raises(ClusterTimeout, match="no quorum"):
        retry(attempt, is_try_again, 2, delay=1)
