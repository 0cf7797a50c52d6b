"""Starts pretalx, and injects the faults."""

import os
import shutil
import signal
import subprocess
from argparse import Namespace
from collections.abc import Callable
from contextlib import ExitStack
from itertools import cycle

from tests.contrib.pretalx_trial.mail import Sink
from tests.contrib.pretalx_trial.visitors import ADDRESS, PASSWORD
from tests.contrib.trial_rig.environments import PYTHONPATH
from tests.contrib.trial_rig.faults import Faults, start_worker, wait_for_worker
from tests.contrib.trial_rig.processes import HOST, Program
from tests.contrib.trial_rig.stores import STORES
from tests.rigs.processes.programs import free_ports, wait_until

PACKAGES = ["pretalx==2026.2.1", "gunicorn==27.0.1", "django-redis==7.0.0"]
FAULTS = ["kill_primary", "kill_worker", "kill_backup", "kill_pool_process", "kill_web_worker"]
FAULTS += ["kill_primary_and_worker", "freeze_primary", "restart_servers", "restart_application"]


class Deployment(Faults):
    """A store, gunicorn with two processes, and two Celery workers with a mail server each."""

    def __init__(self, stack: ExitStack, options: Namespace, steps: int) -> None:
        directory, python = options.output, options.environment / "bin/python"
        super().__init__(STORES[options.store](stack, directory))
        if options.leaks:
            self.store.fill_histories()
        self.address = f"{HOST}:{free_ports(1, HOST)[0]}"
        variables = self.store.variables | {
            "PYTHONPATH": PYTHONPATH,
            "DJANGO_SETTINGS_MODULE": f"{__package__}.settings",
            "PRETALX_CONFIG_FILE": os.devnull,
            "PRETALX_DATA_DIR": str(directory / "pretalx"),
            "PRETALX_SITE_URL": f"http://{self.address}",
            "PRETALX_MAIL_HOST": HOST,
            "EARLY_ACKS": "1" * options.early_acks,
        }
        _create_database(options, steps, variables)
        command = [python, "-m", "gunicorn", "pretalx.wsgi", "--preload", "--workers=2"]
        command += ["--bind", self.address, "--timeout=90", "--no-control-socket"]
        self._web = Program(stack, directory / "gunicorn", command, **variables)
        self.deliveries: dict[str, list[float]] = {}
        self._workers: list[tuple[Program, Sink]] = []
        for name in "worker0", "worker1":
            sink = Sink(stack, self.deliveries)
            variables["PRETALX_MAIL_PORT"] = str(sink.server_address[1])
            command = [python, "-m", "celery", "-A", "pretalx.celery_app", "worker", "-n", name]
            command += ["--concurrency=1", "--loglevel=info"]
            self._workers.append((Program(stack, directory / name, command, **variables), sink))
        for worker, _ in self._workers:
            wait_for_worker(worker)
        self.programs += [self._web, *(each for each, _ in self._workers)]
        if options.leaks:  # of gunicorn's workers, the older one is spared
            self.spared = [self.store.servers[0], self._web, self._workers[0][0]]
        self._victims = cycle((1, 2))

    def prepare(self, fault: str) -> None:
        """Let the spared member be the primary, unless the next fault is meant for that."""
        if self.spared:
            self._wait_for_primary()
            self.store.move_primary(next(self._victims) if "primary" in fault else 0)

    def kill_web_worker(self) -> None:
        self._web.kill_child()

    def restart_application(self) -> None:
        if self._web in self.spared:
            self._web.kill_child(signal.SIGTERM)
        else:
            self._web.process.send_signal(signal.SIGHUP)
        for worker, _ in self._workers:
            if worker not in self.spared:
                start_worker(worker, Program.restart)

    def forget_sessions(self) -> None:
        self.store.forget_sessions()

    def _interrupt_task(self, kill: Callable[[Program], None]) -> Program:
        """Kill a worker that is about to send a mail, so that only a redelivery can save that."""
        self._workers.reverse()
        worker, sink = next(each for each in self._workers if each[0] not in self.spared)
        sink.trap = lambda: kill(worker)
        wait_until(lambda: sink.trap is None)
        return worker


def _create_database(options: Namespace, steps: int, variables: dict[str, str]) -> None:
    def run(*arguments: str) -> None:
        command = [options.environment / "bin/python", "-m", *arguments]
        subprocess.run(command, env=os.environ | variables, check=True, stdout=subprocess.DEVNULL)

    data, migrated = options.output / "pretalx", options.environment / "migrated"
    if migrated.exists():
        shutil.copytree(migrated, data)
    else:
        run("pretalx", "migrate")
        shutil.copytree(data, migrated)
    run(f"{__package__}.populate", str(steps), ADDRESS, PASSWORD)
