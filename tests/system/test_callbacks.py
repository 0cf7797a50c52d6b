"""SAM, AIS and the administration functions check their callbacks, and contain their failures."""

import tempfile
from pathlib import Path
from typing import Any

import pytest

from tests.replication.storage.model import create
from unisono import CsError, UsageError, admin, sam
from unisono._os import forks
from unisono.ais import sa


async def coroutine(*_: object) -> None:
    pass


class Service:
    def run(self, worker: sam.Worker) -> None:
        worker.report()


@pytest.mark.parametrize("target", [coroutine, tempfile.gettempdir, Service().run])
def test_supervisor_refuses_a_target_that_would_not_run(target: Any) -> None:
    with pytest.raises(UsageError):
        sam.Supervisor(target)


def test_asynchronous_health_check_never_counts_as_passed() -> None:
    worker = object.__new__(sam.Worker)
    worker._process, worker.interval = forks.current(), 1
    with pytest.raises(UsageError, match="async def"):
        worker.check(coroutine)
    with pytest.raises(UsageError, match="returned a coroutine"):
        worker._check(lambda: coroutine(1))


@pytest.mark.parametrize(
    "callbacks",
    [
        {"saTmrTimerExpiredCallback": coroutine},
        {"saTmrTimerExpiredCallback": lambda: None},
        {"saTmrTimerExpiredCalback": print},
    ],
)
def test_ais_refuses_a_callback_that_would_not_run(callbacks: Any) -> None:
    assert sa.saTmrInitialize(callbacks)[0] is CsError.INVALID_PARAM
    assert sa.saEvtInitialize(callbacks)[0] is CsError.INVALID_PARAM


def test_ais_dispatches_further_callbacks_after_a_failure(caplog: pytest.LogCaptureFixture) -> None:
    seen: list[int] = []

    def on_expired(_timer: int, number: int, _times: int) -> None:
        seen.append(number)
        if len(seen) == 2:
            sa.saTmrFinalize(handle)
        raise UsageError("mistake")

    _, handle, _ = sa.saTmrInitialize({"saTmrTimerExpiredCallback": on_expired})
    for number in range(2):
        sa.saTmrTimerStart(handle, (sa.SA_TIME_DURATION, 1_000, 0), number)
    assert sa.saTmrDispatch(handle, sa.SA_DISPATCH_BLOCKING) is CsError.OK
    assert seen == [0, 1]
    assert "mistake" in caplog.text


def test_failing_progress_does_not_abort_a_backup(tmp_path: Path) -> None:
    create(tmp_path / "data")
    with pytest.raises(UsageError, match="async def"):
        admin.backup_store(tmp_path / "data", tmp_path / "backup", progress=coroutine)
    admin.backup_store(tmp_path / "data", tmp_path / "backup", progress=lambda x, total: x / total)
    assert admin.inspect_store(tmp_path / "backup").problems == ()
