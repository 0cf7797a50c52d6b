"""Installs and starts pretalx, and injects the faults."""

import os
import shutil
import signal
import subprocess
import time
from argparse import Namespace
from collections.abc import Callable
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path

from tests.contrib.pretalx_trial.mail import Sink
from tests.contrib.pretalx_trial.processes import HOST, Program
from tests.contrib.pretalx_trial.stores import Redis, Unisono
from tests.contrib.pretalx_trial.visitors import ADDRESS, PASSWORD
from tests.rigs.processes.programs import free_ports, wait_until

ROOT = Path(__file__).resolve().parents[3]
PACKAGES = ["pretalx==2026.2.1", "gunicorn==27.0.1", "django-redis==7.0.0"]
STORES = {"unisono": Unisono, "redis": Redis}
FAULTS = ["kill_primary", "kill_worker", "kill_backup", "kill_pool_process", "kill_web_worker"]
FAULTS += ["kill_primary_and_worker", "freeze_primary", "restart_servers", "restart_application"]
_DOWN_SECONDS = 5


def install(environment: Path, python: str) -> None:
    subprocess.run([python, "-m", "venv", environment], check=True)
    pip = [environment / "bin/pip", "install", "-q"]
    subprocess.run([*pip, f"{ROOT}[django,celery]", *PACKAGES], check=True)


class Deployment:
    """A store, gunicorn with two processes, and two Celery workers with a mail server each."""

    def __init__(self, stack: ExitStack, options: Namespace, steps: int) -> None:
        directory, python = options.output, options.environment / "bin/python"
        self.store = STORES[options.store](stack, directory)
        self._wait_for_primary()
        if options.leaks:
            self.store.fill_histories()
        self.address = f"{HOST}:{free_ports(1, HOST)[0]}"
        variables = self.store.variables | {
            "PYTHONPATH": f"{ROOT}/src:{ROOT}",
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
            _wait_for_start(worker, 0)
        self.programs = [*self.store.servers, self._web, *(each for each, _ in self._workers)]
        self.spared: list[Program] = []
        """The programs that no fault restarts. Of gunicorn's workers, that is the older one."""
        if options.leaks:
            self.spared = [self.store.servers[0], self._web, self._workers[0][0]]
        self._victims = cycle((1, 2))

    def prepare(self, fault: str) -> None:
        """Let the spared member be the primary, unless the next fault is meant for that."""
        if self.spared:
            self._wait_for_primary()
            self.store.move_primary(next(self._victims) if "primary" in fault else 0)

    def list_exited(self) -> list[str]:
        return [each.directory.name for each in self.programs if each.process.poll() is not None]

    def kill_primary(self) -> None:
        self._crash(self._wait_for_primary())

    def kill_backup(self) -> None:
        primary = self._wait_for_primary()
        self._crash(next(each for each in reversed(self.store.servers) if each is not primary))

    def kill_worker(self) -> None:
        _start_worker(self._interrupt_task(Program.kill), Program.start)

    def kill_pool_process(self) -> None:
        self._interrupt_task(Program.kill_child)

    def kill_web_worker(self) -> None:
        self._web.kill_child()

    def kill_primary_and_worker(self) -> None:
        primary, worker = self._wait_for_primary(), self._interrupt_task(Program.kill)
        self._crash(primary)
        _start_worker(worker, Program.start)

    def freeze_primary(self) -> None:
        """Imitate the loss of a host, which closes no connection, and then its reboot."""
        primary = self._wait_for_primary()
        primary.process.send_signal(signal.SIGSTOP)
        time.sleep(2 * _DOWN_SECONDS)
        self._crash(primary)

    def restart_servers(self) -> None:
        for server in self.store.servers:
            if server in self.spared:
                self._crash(server)
            else:
                server.restart()
            self._wait_for_primary()

    def restart_application(self) -> None:
        if self._web in self.spared:
            self._web.kill_child(signal.SIGTERM)
        else:
            self._web.process.send_signal(signal.SIGHUP)
        for worker, _ in self._workers:
            if worker not in self.spared:
                _start_worker(worker, Program.restart)

    def forget_sessions(self) -> None:
        self.store.forget_sessions()

    def _crash(self, server: Program) -> None:
        if server in self.spared:  # its clients have to reconnect all the same
            server.process.send_signal(signal.SIGSTOP)
            time.sleep(_DOWN_SECONDS)
            server.process.send_signal(signal.SIGCONT)
        else:
            server.kill()
            time.sleep(_DOWN_SECONDS)
            server.start()
        self._wait_for_primary()

    def _interrupt_task(self, kill: Callable[[Program], None]) -> Program:
        """Kill a worker that is about to send a mail, so that only a redelivery can save that."""
        self._workers.reverse()
        worker, sink = next(each for each in self._workers if each[0] not in self.spared)
        sink.trap = lambda: kill(worker)
        wait_until(lambda: sink.trap is None)
        return worker

    def _wait_for_primary(self) -> Program:
        for _ in range(120):
            if primary := self.store.find_primary():
                return primary
            time.sleep(0.5)
        raise TimeoutError("the store has not recovered")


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


def _start_worker(worker: Program, start: Callable[[Program], None]) -> None:
    offset = worker.log.stat().st_size
    start(worker)
    _wait_for_start(worker, offset)


def _wait_for_start(worker: Program, offset: int) -> None:
    wait_until(lambda: b" ready." in worker.log.read_bytes()[offset:])
