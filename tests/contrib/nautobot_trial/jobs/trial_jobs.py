"""A job that records when it enters and leaves a `cache.lock`."""

import time

from django.core.cache import cache
from nautobot.apps.jobs import Job, register_jobs

from tests.contrib.trial_rig import journal

_LOCK_SECONDS = 30
"""How long a killed job keeps the lock."""


class Exclusive(Job):
    class Meta:
        has_sensitive_variables = False

    def run(self) -> None:
        job, lock = self.job_result.pk, cache.lock("trial", timeout=_LOCK_SECONDS)
        if not lock.acquire(blocking=False):
            journal.record("waited", job)
            lock.acquire()
        journal.record("entered", job)
        journal.stop_if_trapped(job)
        time.sleep(1)
        journal.record("left", job)
        lock.release()


register_jobs(Exclusive)
