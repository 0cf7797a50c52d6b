"""A pytest plugin that keeps whatever a failed test leaves behind from failing later tests.

A test that fails or times out may abandon sockets, processes and threads. When they are finalised
later, Python emits a ResourceWarning or reports an exception, and pytest blames the test that
happens to be running. After a failure, this plugin therefore keeps all existing objects alive, and
ignores the errors of the threads that are still running.
"""

import gc
import sys
import threading
from collections.abc import Callable, Generator

import pytest


class Quarantine:
    def __init__(self) -> None:
        self._objects: list[object] = []
        self._threads: set[threading.Thread] = set()

    def pytest_sessionstart(self, session: pytest.Session) -> None:
        patch = pytest.MonkeyPatch()
        patch.setattr(threading, "excepthook", self._unless_abandoned(threading.excepthook))
        patch.setattr(sys, "unraisablehook", self._unless_abandoned(sys.unraisablehook))
        session.config.add_cleanup(patch.undo)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.failed:
            self._objects.append(gc.get_objects())
            gc.freeze()  # the next failure then lists only newer objects
            self._threads |= set(threading.enumerate()) - {threading.current_thread()}
        return report

    def _unless_abandoned(self, hook: Callable[..., object]) -> Callable[[object], None]:
        def report(error: object) -> None:
            if threading.current_thread() not in self._threads:
                hook(error)

        return report
