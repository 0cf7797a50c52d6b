"""Run the trial in `nautobot_trial`. NAUTOBOT_ENVIRONMENT may name an environment to reuse."""

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.contrib.nautobot_trial.deployment import PACKAGES, Deployment
from tests.contrib.trial_rig.environments import find_or_install

pytestmark = [pytest.mark.timeout(3600)]

Trial = Callable[[str], dict[str, Any]]


@pytest.fixture
def trial(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, record_property: Callable[..., None]
) -> Trial:
    """Return a function that runs the trial on a store, and checks that the locks have held."""
    default = tmp_path_factory.getbasetemp() / "nautobot"
    environment = find_or_install("nautobot-server", PACKAGES, "NAUTOBOT_ENVIRONMENT", default)

    def run(store: str) -> dict[str, Any]:
        with ExitStack() as stack:
            report = Deployment(stack, tmp_path, environment, store).run()
        print(report)
        record_property("report", report)
        assert report["waited_for_lock"] and report["statuses"]["prefixes"][201]
        assert not report["overlaps"] and not report["repeated_prefixes"]
        assert not report["exited"] and not report["failed_start_hooks"]
        return report

    return run


@pytest.mark.slow
def test_no_job_and_no_request_fails(trial: Trial) -> None:
    report = trial("unisono")
    statuses = {name: [*counts] for name, counts in report["statuses"].items()}
    assert statuses == {"health": [200], "jobs": [201], "prefixes": [201]}
    assert report["jobs"].keys() == {"SUCCESS"}
    assert not report["never_finished"]


@pytest.mark.slow
def test_redis_runs_jobs_but_may_fail_some_during_a_failover(trial: Trial) -> None:
    report = trial("redis")
    assert report["jobs"]["SUCCESS"] and report["jobs"].keys() <= {"SUCCESS", "FAILURE"}
