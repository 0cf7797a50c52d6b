"""Runs with a hostile user find no violation, unless an access check is missing."""

import pytest

from tests.ais.client.hostile_runs import Violation, run_with_hostile_user
from unisono.ais.services.collection import Collection


@pytest.mark.long
def test_hostile_user_is_kept_from_the_objects_of_others() -> None:
    assert run_with_hostile_user(3).outcomes["ACCESS"]


@pytest.mark.slow
@pytest.mark.mutant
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
