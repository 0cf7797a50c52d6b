"""Tests of the retry loop, on a virtual clock."""

import pytest

from unisono import ClusterError, CsError
from unisono._client.sync.retry import is_try_again, retry


@pytest.fixture
def delays(monkeypatch: pytest.MonkeyPatch, fast_retries: None) -> list[float]:
    """The pauses so far. Their sum is the current time."""
    delays: list[float] = []
    monkeypatch.setattr("unisono._client.sync.retry.sleep", delays.append)
    monkeypatch.setattr("unisono._client.sync.retry.now", lambda: sum(delays))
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
