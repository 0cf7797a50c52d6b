"""Randomised runs in which a hostile user competes for a victim's names."""

from collections.abc import Callable

import pytest

from tests.ais.client.hostile_runs import Violation, run_with_hostile_user
from tests.support.seeds import five_thousand_seeds
from unisono.ais._services.collection import Collection

pytestmark = pytest.mark.long


def test_data_crosses_between_users_only_with_consent() -> None:
    runs = [run_with_hostile_user(seed) for seed in range(10)]

    assert any(run.consent.crossings for run in runs), "sharing never worked"
    assert any(run.outcomes["ACCESS"] for run in runs), "the users never met"
    assert any(run.outcomes["survived"] for run in runs), "no checkpoint was left to check"


@pytest.mark.parametrize(
    ("check", "properties"),
    [
        ("check_owner", "leak|injection"),
        ("check", "leak|injection"),
        ("check_incarnation", "binding"),
    ],
)
def test_missing_check_is_detected(
    monkeypatch: pytest.MonkeyPatch, check: str, properties: str
) -> None:
    monkeypatch.setattr(Collection, check, lambda *_, **__: None)

    with pytest.raises(Violation, match=f"^({properties}):"):  # noqa: PT012  any seed will do
        for seed in range(40):
            run_with_hostile_user(seed)


@five_thousand_seeds
def test_data_crosses_only_with_consent_for_thousands_of_seeds(
    seeds: range, record_property: Callable[[str, object], None]
) -> None:
    record_property("seeds", len(seeds))
    for seed in seeds:
        run_with_hostile_user(seed)
