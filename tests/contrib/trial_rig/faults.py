"""The faults that any application with Celery workers can be given."""

import signal
import time
from abc import ABC, abstractmethod
from collections.abc import Callable

from tests.contrib.trial_rig.processes import Program
from tests.contrib.trial_rig.stores import Redis, Unisono
from tests.rigs.processes.programs import wait_until

_DOWN_SECONDS = 5
_START_SECONDS_MAX = 300


class Faults(ABC):
    """The base of a deployment. Each fault returns once its victims are running again."""

    def __init__(self, store: Unisono | Redis) -> None:
        self.store = store
        self.programs = [*store.servers]
        self.spared: list[Program] = []
        """The programs that no fault restarts."""
        self._wait_for_primary()

    def list_exited(self) -> list[str]:
        return [each.directory.name for each in self.programs if each.process.poll() is not None]

    def kill_primary(self) -> None:
        self._crash(self._wait_for_primary())

    def kill_backup(self) -> None:
        primary = self._wait_for_primary()
        self._crash(next(each for each in reversed(self.store.servers) if each is not primary))

    def kill_worker(self) -> None:
        start_worker(self._interrupt_task(Program.kill))

    def kill_pool_process(self) -> None:
        self._interrupt_task(Program.kill_child)

    def kill_primary_and_worker(self) -> None:
        primary, worker = self._wait_for_primary(), self._interrupt_task(Program.kill)
        self._crash(primary)
        start_worker(worker)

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

    @abstractmethod
    def _interrupt_task(self, kill: Callable[[Program], None]) -> Program:
        """Call `kill` on a worker that is in the middle of a task, and return that worker."""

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

    def _wait_for_primary(self) -> Program:
        for _ in range(120):
            if primary := self.store.find_primary():
                return primary
            time.sleep(0.5)
        raise TimeoutError("the store has not recovered")


def start_worker(worker: Program, start: Callable[[Program], None] = Program.start) -> None:
    offset = worker.log.stat().st_size
    start(worker)
    wait_for_worker(worker, offset)


def wait_for_worker(worker: Program, offset: int = 0) -> None:
    def is_ready() -> bool:
        return b" ready." in worker.log.read_bytes()[offset:]

    wait_until(is_ready, _START_SECONDS_MAX, process=worker.process, log=worker.log)
