"""Starts Airflow, injects the faults, and reports what has become of each task."""

import json
import os
import secrets
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from itertools import chain, cycle
from pathlib import Path
from typing import Any

from tests.contrib.trial_rig import journal
from tests.contrib.trial_rig.environments import PYTHONPATH
from tests.contrib.trial_rig.faults import Faults, start_worker, wait_for_worker
from tests.contrib.trial_rig.postgres import Postgres
from tests.contrib.trial_rig.processes import HOST, Program
from tests.contrib.trial_rig.stores import STORES
from tests.rigs.processes.programs import free_ports, wait_for_log, wait_until
from tests.rigs.processes.usage import list_children

PACKAGES = ["apache-airflow==3.3.2", "apache-airflow-providers-celery==3.26.0"]
PACKAGES += ["apache-airflow-providers-postgres==7.1.2", "redis==8.2.1"]
PACKAGES += ["celery==5.6.3"]  # the provider imports a name that 5.7.0 has removed
_HERE = Path(__file__).parent
_TASKS_BETWEEN_FAULTS = 5
_SECONDS_MAX = 1500
"""Allows for the 600 s after which Airflow gives up on a queued task, so that the report has it."""


class Deployment(Faults):
    """A store, PostgreSQL, Airflow's three servers, and two workers that run one task each."""

    def __init__(
        self, stack: ExitStack, directory: Path, environment: Path, store: str, tasks: int
    ) -> None:
        super().__init__(STORES[store](stack, directory))
        self._stack, self._directory = stack, directory
        self._airflow, self._journal = environment / "bin/airflow", directory / "journal"
        self._journal.touch()
        self._faults, self._scheduler_exits = Counter[str](), 0
        self._database = Postgres(stack, directory / "postgres.log")
        port = free_ports(1, HOST)[0]
        self._variables = self.store.variables | _configure_celery(self.store.variables)
        self._variables |= {
            "PYTHONPATH": PYTHONPATH,
            "JOURNAL": str(self._journal),
            "TASKS": str(tasks),
            "AIRFLOW_HOME": str(directory / "airflow"),
            "AIRFLOW__DATABASE__SQL_ALCHEMY_CONN": self._database.url,
            "AIRFLOW__API__BASE_URL": f"http://{HOST}:{port}",
            "AIRFLOW__API_AUTH__JWT_SECRET": secrets.token_hex(32),
            "AIRFLOW__CORE__DAGS_FOLDER": str(_HERE / "dags"),
            "AIRFLOW__CORE__DAGS_ARE_PAUSED_AT_CREATION": "False",
            "AIRFLOW__CORE__LOAD_EXAMPLES": "False",
            # A short queue keeps the scheduler sending throughout the faults.
            "AIRFLOW__CORE__PARALLELISM": "8",
            # On two cores, the default is 1, with which the scheduler forks no senders.
            "AIRFLOW__CELERY__SYNC_PARALLELISM": "2",
        }
        self._database.create_schema(environment / "migrated.sql", self._migrate)
        api = self._start("api", "api-server", "--apps=execution", "-H", HOST, "-p", str(port))
        command = "celery", "worker", "--concurrency=1", "--skip-serve-logs", "--celery-hostname"
        self._workers = [self._start(name, *command, name) for name in ("worker0", "worker1")]
        self._scheduler = self._start("scheduler", "scheduler", "--skip-serve-logs")
        for worker in self._workers:
            wait_for_worker(worker)
        wait_for_log(api.process, api.log, "Uvicorn running")
        # The first request builds the routes, which can outlast all the retries of a task.
        with closing(HTTPConnection(HOST, port, timeout=_SECONDS_MAX)) as connection:
            connection.request("GET", "/execution/health")
            assert connection.getresponse().status == 200

    def run(self) -> dict[str, Any]:
        """Run the DAG, and inject faults for as long as the scheduler has tasks to send."""
        start = time.monotonic()
        deadline = start + _SECONDS_MAX
        self._start_dag_and_kill_holder()
        # Workers come first, because Airflow takes 300 s to notice an interrupted task.
        faults = ["kill_primary_and_worker", "kill_worker"]
        for fault in chain(faults, cycle(["kill_primary", "kill_primary", "kill_backup"])):
            self._wait_for_progress(deadline)
            if not self._has_unsent() or time.monotonic() > deadline:
                break
            print(time.strftime("%X"), fault, flush=True)
            getattr(self, fault)()
            self._faults[fault] += 1
        self._wait(self._has_ended, deadline)
        return self._report() | {"seconds": round(time.monotonic() - start)}

    def _start_dag_and_kill_holder(self) -> None:
        """Kill a worker that has received a task but not begun it, so the broker must move it."""
        worker = self._workers[0]
        for child in list_children(worker.process.pid):
            os.kill(child, signal.SIGSTOP)
        self._start("processor", "dag-processor")
        wait_until(lambda: "] received" in worker.log.read_text(), _SECONDS_MAX, log=worker.log)
        worker.kill()
        start_worker(worker)
        self._faults["kill_holder"] += 1

    def _interrupt_task(self, kill: Callable[[Program], None]) -> Program:
        self._workers.reverse()
        journal.trap((worker := self._workers[0]).directory)
        kill(worker)
        return worker

    def _wait_for_progress(self, deadline: float) -> None:
        goal = len(self._count_finished()) + _TASKS_BETWEEN_FAULTS
        self._wait(lambda: len(self._count_finished()) >= goal or not self._has_unsent(), deadline)

    def _wait(self, condition: Callable[[], bool], deadline: float) -> None:
        """Restart the scheduler meanwhile if it exits, as a service manager would."""
        while not condition() and time.monotonic() < deadline:
            time.sleep(1)
            if self._scheduler.process.poll() is not None:
                self._scheduler_exits += 1
                self._scheduler.kill()
                self._scheduler.start()

    def _count_finished(self) -> Counter[str]:
        return Counter(task for _, task in journal.read(self._journal, "finished"))

    def _has_unsent(self) -> bool:
        return bool(self._database.query("SELECT 1 FROM task_instance WHERE state = 'scheduled'"))

    def _has_ended(self) -> bool:
        return bool(self._database.query("SELECT 1 FROM dag_run WHERE end_date IS NOT NULL"))

    def _report(self) -> dict[str, Any]:
        query, scheduler = self._database.query, self._scheduler.log.read_text()
        finished = self._count_finished()
        # `task_instance_history` lacks the tries that failed before they began, as a send can.
        earlier_tries = query("SELECT task_id FROM task_instance, generate_series(2, try_number)")
        stuck = query("SELECT task_id FROM log WHERE event LIKE 'stuck in queued%'")
        return {
            "faults": self._faults,
            "states": Counter(state for (state,) in query("SELECT state FROM task_instance")),
            "finished": len(finished),
            "finished_twice": sorted(task for task, count in finished.items() if count > 1),
            "interrupted": sorted(task for _, task in journal.read(self._journal, "trapped")),
            "failed_tries": sorted(task for (task,) in earlier_tries),
            "stuck_in_queue": sorted(task for (task,) in stuck),
            "send_timeouts": scheduler.count("Celery Task Timeout Error"),
            "scheduler_exits": self._scheduler_exits,
            "exited": self.list_exited(),
        }

    def _migrate(self) -> None:
        command = [self._airflow, "db", "migrate"]
        subprocess.run(command, env=os.environ | self._variables, check=True)

    def _start(self, name: str, *arguments: str) -> Program:
        directory = self._directory / name
        command = [self._airflow, *arguments, "--pid", directory / "pid"]
        variables = self._variables | {"WORKER": str(directory)}
        self.programs.append(program := Program(self._stack, directory, command, **variables))
        return program


def _configure_celery(store: dict[str, str]) -> dict[str, str]:
    if "SENTINELS" not in store:
        return dict(line.split("=", 1) for line in (_HERE / "unisono.env").read_text().splitlines())
    url = ";".join(f"sentinel://{address}" for address in store["SENTINELS"].split(","))
    return {
        "AIRFLOW__CORE__EXECUTOR": "CeleryExecutor",
        "AIRFLOW__CELERY__BROKER_URL": url,
        "AIRFLOW__CELERY__RESULT_BACKEND": url,
        "AIRFLOW__CELERY__EXTRA_CELERY_CONFIG": json.dumps(
            {
                # With Airflow's default of a day, the task of a killed worker would look lost.
                "broker_transport_options": {"master_name": "trial", "visibility_timeout": 30},
                "result_backend_transport_options": {"master_name": "trial"},
                "result_backend_always_retry": True,
            }
        ),
    }
