"""Starts Nautobot, uses it during the faults, and reports what has become of each request."""

import json
import os
import secrets
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPException
from itertools import pairwise
from pathlib import Path
from threading import Event
from typing import Any

from tests.contrib.trial_rig import journal
from tests.contrib.trial_rig.environments import PYTHONPATH
from tests.contrib.trial_rig.faults import Faults, wait_for_worker
from tests.contrib.trial_rig.postgres import Postgres
from tests.contrib.trial_rig.processes import HOST, Program
from tests.contrib.trial_rig.stores import STORES
from tests.rigs.processes.programs import free_ports, poll, wait_until

PACKAGES = ["nautobot==3.3.0"]
FAULTS = ["kill_primary", "kill_worker", "kill_backup", "kill_pool_process"]
FAULTS += ["kill_primary", "kill_primary_and_worker"]
_PAUSE_SECONDS = 5
_DRAIN_SECONDS = 600


class Deployment(Faults):
    """A store, PostgreSQL, uWSGI with four processes, and two workers that run one job each."""

    def __init__(self, stack: ExitStack, directory: Path, environment: Path, store: str) -> None:
        super().__init__(STORES[store](stack, directory))
        self._server, self._journal = environment / "bin/nautobot-server", directory / "journal"
        self._journal.touch()
        self._database = Postgres(stack, directory / "postgres.log")
        self._address, self._token = f"{HOST}:{free_ports(1, HOST)[0]}", secrets.token_hex(20)
        self._variables = self.store.variables | {
            "PYTHONPATH": PYTHONPATH,
            "JOURNAL": str(self._journal),
            "TOKEN": self._token,
            "NAUTOBOT_CONFIG": str(Path(__file__).with_name("settings.py")),
            "NAUTOBOT_ROOT": str(directory / "nautobot"),
            "NAUTOBOT_DB_HOST": HOST,
            "NAUTOBOT_DB_PORT": str(self._database.port),
            "NAUTOBOT_DB_NAME": "postgres",
            "NAUTOBOT_DB_USER": "postgres",
        }
        self._database.create_schema(environment / "migrated.sql", lambda: self._manage("migrate"))
        self._manage("shell", "-c", f"from {__package__}.populate import populate; populate()")

        def start(name: str, *arguments: str) -> Program:
            variables = self._variables | {"WORKER": str(directory / name)}
            return Program(stack, directory / name, [self._server, *arguments], **variables)

        web = start("uwsgi", "start", "--master", "--processes=4", "--http-socket", self._address)
        command = "celery", "worker", "--concurrency=1", "--loglevel=info", "--hostname"
        self._workers = [start(name, *command, name) for name in ("worker0", "worker1")]
        self.programs += [web, *self._workers]
        for worker in self._workers:
            wait_for_worker(worker)
        wait_until(lambda: self._request("/health/")[0] == 200, log=web.log, pause=1)
        self._statuses = {name: Counter[int]() for name in ("health", "jobs", "prefixes")}
        self._jobs: list[str] = []
        self._prefixes: list[str] = []

    def run(self) -> dict[str, Any]:
        """Inject the faults while clients use Nautobot, and wait for the jobs."""
        start, stop = time.monotonic(), Event()

        def repeat(step: Callable[[], None], seconds: float) -> None:
            while not stop.wait(seconds):
                step()

        steps = [(self._check_health, 2), (self._start_job, 2), (self._allocate_prefixes, 3)]
        with ThreadPoolExecutor(len(steps)) as pool:
            clients = [pool.submit(repeat, *each) for each in steps]
            try:
                for fault in FAULTS:
                    time.sleep(_PAUSE_SECONDS)
                    assert not self.list_exited(), "a restart would hide that a program has exited"
                    print(time.strftime("%X"), fault, flush=True)
                    getattr(self, fault)()
            finally:
                stop.set()
        for client in clients:
            client.result()
        poll(lambda: not self._count_jobs().keys() - {"SUCCESS", "FAILURE"}, _DRAIN_SECONDS, 2)
        seconds = round(time.monotonic() - start)
        return {"faults": Counter(FAULTS), "seconds": seconds} | self._report()

    def _interrupt_task(self, kill: Callable[[Program], None]) -> Program:
        """Kill a worker whose job holds the lock."""
        self._workers.reverse()
        journal.trap((worker := self._workers[0]).directory)
        kill(worker)
        return worker

    def _check_health(self) -> None:
        self._statuses["health"][self._request("/health/")[0]] += 1

    def _start_job(self) -> None:
        status, body = self._request("/api/extras/jobs/Exclusive/run/", {"data": {}})
        self._statuses["jobs"][status] += 1
        if status == 201:
            self._jobs.append(json.loads(body)["job_result"]["id"])

    def _allocate_prefixes(self) -> None:
        """Make two requests at once, which only Nautobot's own `cache.lock` keeps apart."""
        [[parent]] = self._database.query("SELECT id FROM ipam_prefix WHERE prefix_length = 8")
        path = f"/api/ipam/prefixes/{parent}/available-prefixes/"
        request = {"prefix_length": 24, "status": "Active"}
        with ThreadPoolExecutor() as pool:
            for status, body in pool.map(self._request, [path] * 2, [request] * 2):
                self._statuses["prefixes"][status] += 1
                if status == 201:
                    self._prefixes.append(json.loads(body)["prefix"])

    def _count_jobs(self) -> Counter[str]:
        """Count the states of the jobs that Nautobot has accepted."""
        states = dict(self._database.query("SELECT id, status FROM extras_jobresult"))
        return Counter(states[job] for job in self._jobs)

    def _report(self) -> dict[str, Any]:
        # A job that is trapped does nothing more, so that is when it leaves the critical section.
        events = journal.read(self._journal, "entered", "left", "trapped")
        finished = Counter(job for event, job in events if event == "left")
        logs = "".join(each.log.read_text() for each in self._workers)
        return {
            "statuses": self._statuses,
            "jobs": self._count_jobs(),
            "never_finished": sorted({*self._jobs} - finished.keys()),
            "finished_twice": sorted(job for job, count in finished.items() if count > 1),
            "interrupted": len(journal.read(self._journal, "trapped")),
            "waited_for_lock": len(journal.read(self._journal, "waited")),
            "overlaps": [(a, b) for a, b in pairwise(events) if a[0] == b[0] == "entered"],
            "repeated_prefixes": len(self._prefixes) - len({*self._prefixes}),
            "failed_start_hooks": logs.count("Signal handler <function"),
            "exited": self.list_exited(),
        }

    def _request(self, path: str, data: object = None) -> tuple[int, bytes]:
        """Return the status and body of the response, or 0 if there is none."""
        headers = {"Authorization": f"Token {self._token}", "Content-Type": "application/json"}
        method, request = ("GET", None) if data is None else ("POST", json.dumps(data))
        try:
            with closing(HTTPConnection(self._address, timeout=90)) as connection:
                connection.request(method, path, request, headers | {"Accept": "application/json"})
                status, body = (response := connection.getresponse()).status, response.read()
        except (OSError, HTTPException) as error:
            status, body = 0, repr(error).encode()
        if status not in (200, 201):
            print(time.strftime("%X"), path, status, body[:300], flush=True)
        return status, body

    def _manage(self, *arguments: str) -> None:
        subprocess.run([self._server, *arguments], env=os.environ | self._variables, check=True)
