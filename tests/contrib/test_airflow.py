"""Run the trial in `airflow_trial`. AIRFLOW_ENVIRONMENT may name an environment to reuse."""

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.contrib.airflow_trial.deployment import PACKAGES, Deployment
from tests.contrib.trial_rig.environments import find_or_install

pytestmark = [pytest.mark.timeout(3600)]

TASKS = 200
Trial = Callable[[str], dict[str, Any]]


@pytest.fixture
def trial(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, record_property: Callable[..., None]
) -> Trial:
    """Return a function that runs the trial on a store, and checks that no task is lost."""
    default = tmp_path_factory.getbasetemp() / "airflow"
    environment = find_or_install("airflow", PACKAGES, "AIRFLOW_ENVIRONMENT", default)

    def run(store: str) -> dict[str, Any]:
        with ExitStack() as stack:
            report = Deployment(stack, tmp_path, environment, store, TASKS).run()
        print(report)
        record_property("report", report)
        assert report["faults"]["kill_primary"] and len(report["interrupted"]) == 2
        assert report["states"] == {"success": TASKS}
        assert report["finished"] == TASKS
        assert not report["exited"]
        return report

    return run


@pytest.mark.slow
def test_no_task_is_lost_or_fails(trial: Trial) -> None:
    """Only a task whose worker is killed while it runs may need a second try.

    On any broker, Airflow ignores the redelivery of a task that has begun, and fails that try once
    its heartbeats have stopped. Its retries and its check for stuck tasks would hide a lost
    message, so neither may be used for anything else.
    """
    report = trial("unisono")
    assert report["failed_tries"] == report["interrupted"]
    assert report["stuck_in_queue"] == report["finished_twice"] == []
    assert report["scheduler_exits"] == 0


@pytest.mark.slow
def test_redis_needs_a_second_try_for_interrupted_tasks_too(trial: Trial) -> None:
    report = trial("redis")
    assert {*report["failed_tries"]} >= {*report["interrupted"]}
