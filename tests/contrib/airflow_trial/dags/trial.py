"""A DAG of TASKS independent tasks, which runs once."""

import os
import time
from datetime import UTC, datetime, timedelta

from airflow.sdk import DAG, BaseOperator, Context, get_parsing_context

from tests.contrib.trial_rig import journal


class Work(BaseOperator):
    def execute(self, context: Context) -> None:
        if context["ti"].try_number == 1:
            journal.stop_if_trapped(self.task_id)
        time.sleep(1)
        journal.record("finished", self.task_id)


with DAG("trial", schedule="@once", start_date=datetime(2020, 1, 1, tzinfo=UTC)):
    for name in (f"task{number}" for number in range(int(os.environ["TASKS"]))):
        if get_parsing_context().task_id in (None, name):  # a worker needs only its own task
            Work(task_id=name, retries=3, retry_delay=timedelta(seconds=1))
