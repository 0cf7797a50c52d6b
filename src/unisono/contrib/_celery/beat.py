"""A scheduler for `celery beat` that may run on any number of hosts.

The store holds only the time of each entry's last run. It never holds the schedule, so a host with
older settings cannot delete or change the entries of one with newer settings.
"""

from datetime import datetime
from typing import Any, Final

from celery import beat

from unisono import blocking
from unisono.contrib._celery.store import CeleryStore

_RETRY_SECONDS: Final = 5.0
_SKEW_SECONDS_MAX: Final = 300.0
"""A run further in the future is ignored, or one wrong clock would stop an entry on all hosts."""


class Scheduler(beat.Scheduler):
    """Sends each due task from one host. Select it with `beat_scheduler = "unisono"`."""

    def setup_schedule(self) -> None:
        """Load `beat_schedule`."""
        conf = self.app.conf
        self.merge_inplace(conf.beat_schedule)
        self.install_default_entries(self.schedule)
        self._store = CeleryStore(conf.broker_write_url, conf.broker_transport_options)
        self._loaded: set[str] = set()

    def tick(self) -> float:
        """Send the tasks that are due, and return the seconds until the next call."""
        pauses: list[float] = [self.max_interval]
        for entry in [*self.schedule.values()]:
            try:
                if entry.name not in self._loaded or entry.is_due()[0]:
                    self._send_if_due(entry)
                    self._loaded.add(entry.name)
                is_due, pause = entry.is_due()
                pauses.append(0 if is_due else pause or self.max_interval)
            except Exception:
                self.logger.exception("Failed to schedule %s", entry.name)
                pauses.append(_RETRY_SECONDS)
        return min(pauses)

    def _send_if_due(self, entry: Any) -> None:
        """Send a task before recording its run, so that a crash cannot skip it."""
        cluster, name = self._store.cluster, f"{self._store.prefix}beat"
        runs = cluster.open(name, blocking.Dict[str, float])
        with cluster.lock(f"{name}/{entry.name}"):
            last, now = runs.get(entry.name), entry.default_now()
            if last is not None and last <= now.timestamp() + _SKEW_SECONDS_MAX:
                entry.last_run_at = datetime.fromtimestamp(last, now.tzinfo)
            if entry.is_due()[0]:
                now = entry.default_now()  # an earlier time could leave a crontab due
                self.logger.info("Scheduler: Sending due task %s (%s)", entry.name, entry.task)
                self.apply_async(entry, advance=False)
                entry.last_run_at = now
            if entry.last_run_at.timestamp() != last:
                runs.set(entry.name, entry.last_run_at.timestamp())
