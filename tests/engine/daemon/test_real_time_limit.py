"""Tests of the limit on a real-time daemon. `bench.scheduling` shows its effect under a flood."""

import os
import subprocess
import sys

import pytest

from tests.rigs.processes.daemons import SECONDS_MAX
from unisono._base.ids import MS, SECOND
from unisono.engine.daemon.real_time_limit import WORK_NS, RealTimeLimit

SPINNER = """
import os, signal, time
from unisono.engine.daemon.real_time_limit import RealTimeLimit
os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
rests = []
with RealTimeLimit(lambda: 0, rests.append).enforced():
    while len(rests) < 3:
        pass
os.kill(os.getpid(), signal.SIGPROF)
print(signal.getitimer(signal.ITIMER_PROF))
"""


class Host:
    """A virtual clock, and the time for which the daemon has rested."""

    def __init__(self) -> None:
        self.now = 0
        self.rested_ns = 0
        self.limit = RealTimeLimit(lambda: self.now, self._sleep)

    def _sleep(self, seconds: float) -> None:
        self.now += round(seconds * SECOND)
        self.rested_ns += round(seconds * SECOND)

    def work(self, other_ns: int) -> None:
        """Let the daemon work 100 times, with `other_ns` in between in which it does not run."""
        for _ in range(100):
            self.now += WORK_NS + other_ns
            self.limit.check()


@pytest.mark.parametrize(
    ("processors", "other_ns", "share"),
    [({0}, 0, 0.25), ({3}, 10 * MS, 0.2), ({0}, 30 * MS, 0), ({0, 1}, 0, 0)],
    ids=["flood", "flood beside interrupts", "half idle", "two processors"],
)
def test_daemon_rests_only_when_it_is_busy_on_one_processor(
    monkeypatch: pytest.MonkeyPatch, processors: set[int], other_ns: int, share: float
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _pid: processors)
    host = Host()
    host.work(other_ns)
    assert host.rested_ns / host.now == share


def test_limit_interrupts_an_endless_loop_and_leaves_no_timer() -> None:
    output = subprocess.check_output([sys.executable, "-c", SPINNER], timeout=SECONDS_MAX)
    assert output == b"(0.0, 0.0)\n"
