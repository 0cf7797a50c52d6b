"""What every test gets: nothing may leak or block the loop, and what is left out says why.

Asynchronous tests need no mark (anyio's plugin, automatic mode) and run on asyncio.
"""

import asyncio
import gc
import inspect
import os
import signal
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import AsyncIterator, Generator, Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from blockbuster import BlockBuster
from hypothesis import HealthCheck, settings

from tests.support import acceptance, requirements, selection
from tests.support.cases import EXAMPLES

settings.register_profile("dev", deadline=None, max_examples=EXAMPLES)
settings.register_profile(
    "ci",
    deadline=None,
    derandomize=True,
    max_examples=EXAMPLES,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("thorough", deadline=None, max_examples=5_000)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "ci" if os.environ.get("CI") else "dev"))

TESTS = Path(__file__).parent
LONG_SECONDS_MAX = 600
"""When a long test, or one beside real daemons, hangs; on a slow machine it may take minutes."""
WITH_DAEMONS = ("interop", "system/life")
REASON_CHARACTERS_MAX = 200
SPREAD = (
    "tests/ais/services/test_mutants.py",
    "tests/fencing/core/",
    "tests/mutants/",
    "tests/engine/services/test_quorum_enumeration.py",
    "tests/testing/simulator/test_cuts.py",
    "tests/testing/simulator/test_run.py",
    "tests/testing/simulator/test_scenarios.py",
    "tests/testing/simulator/test_shrink.py",
)
"""Where each test may run on any worker; those of any other file share addresses."""
LONGEST = (
    "tests/interop/test_fencing_cluster.py",
    "tests/interop/test_votequorum.py",
    "tests/interop/test_pacemaker_guests.py",
)
"""Files that take about a minute begin first: at the end, the other workers would wait for them."""
GARBAGE_OBJECTS = 20_000
"""New objects after which the youngest are looked through."""
THREAD_SECONDS_MAX = 2.0
LOOP_TURNS_MAX = 50
KERNEL_OBJECTS = ("socket:", "pipe:", "anon_inode:", "/memfd:", "/dev/shm/")
"""What a test must close itself; ordinary files may belong to pytest, hypothesis or coverage."""


@pytest.fixture(scope="session")
def anyio_backend() -> str:
    return "asyncio"


# -- what is left out, and how to repeat what failed ---------------------------------------------


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--record", action="store_true", help="keep the results: tests/support/acceptance.py"
    )


LEFT_OUT: pytest.StashKey[Counter[str]] = pytest.StashKey()
"""Kinds of tests that the marks of this run left out; with workers, each of them counts."""


class _FailuresAtOnce:
    """Names a test when it fails, not only at the end of the run."""

    def __init__(self, reporter: pytest.TerminalReporter) -> None:
        self._reporter = reporter

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            crash = getattr(report.longrepr, "reprcrash", None)
            reason = crash.message.partition("\n")[0][:REASON_CHARACTERS_MAX] if crash else ""
            self._reporter.write_line(f"\nFAILED {report.nodeid}: {reason}", red=True)


@pytest.hookimpl(trylast=True)
def pytest_configure(config: pytest.Config) -> None:
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        # As in whatever a script starts in the background; programs of tests inherit it.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    config.stash[LEFT_OUT] = Counter()
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    if reporter is not None and not hasattr(config, "workerinput"):
        config.pluginmanager.register(_FailuresAtOnce(reporter))
    if config.getoption("--record"):
        config.pluginmanager.register(acceptance.Recorder(is_worker=hasattr(config, "workerinput")))


@cache
def _folder(path: Path) -> str:
    """That of `tests` in which a file is."""
    return str(path.parent.relative_to(TESTS)) if TESTS in path.parents else ""


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        folder = _folder(item.path)
        if folder == "interop":
            item.add_marker(pytest.mark.interop)
        if not item.get_closest_marker("timeout"):
            if folder in WITH_DAEMONS or item.get_closest_marker("long"):
                item.add_marker(pytest.mark.timeout(LONG_SECONDS_MAX))
        if reason := selection.why_skipped(item, folder):
            item.add_marker(pytest.mark.skip(reason=reason))
        if isinstance(item, pytest.Function) and inspect.iscoroutinefunction(item.obj):
            _guard_loop(item.fixturenames)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Looking for garbage among what collecting makes, and keeps, took a quarter of its time."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


@pytest.hookimpl(trylast=True)
def pytest_collection_finish() -> None:
    """What is loaded now stays: without this much of the time goes into looking for garbage."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(GARBAGE_OBJECTS, 20, 20)


def pytest_deselected(items: Sequence[pytest.Item]) -> None:
    if items and not items[0].config.option.keyword:
        items[0].config.stash[LEFT_OUT].update(selection.kinds(items))


def pytest_sessionfinish(session: pytest.Session) -> None:
    output = getattr(session.config, "workeroutput", None)
    if output is not None:
        output["left_out"] = dict(session.config.stash[LEFT_OUT])


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    from xdist.scheduler import LoadFileScheduling

    class ByFile(LoadFileScheduling):
        def _split_scope(self, nodeid: str) -> str:
            return nodeid if nodeid.startswith(SPREAD) else str(super()._split_scope(nodeid))

        def _assign_work_unit(self, node: Any) -> None:
            """The next file for a worker; the others are in the order of their tests' number."""
            if first := next((file for file in LONGEST if file in self.workqueue), ""):
                self.workqueue.move_to_end(first, last=False)
            super()._assign_work_unit(node)

    return ByFile(config, log) if config.getoption("dist") == "loadfile" else None


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """A worker has ended; each of them collected, and left out, the same tests."""
    node.config.stash[LEFT_OUT] = Counter(getattr(node, "workeroutput", {}).get("left_out", {}))


def _guard_loop(names: list[str]) -> None:
    """Let the guards of the loop enclose all but those of the process. The list is shared."""
    if "no_leaked_tasks" not in names:
        first = names.index("nothing_left_behind") + 1
        names[first:first] = ["loop_never_blocked", "no_leaked_tasks"]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    reporter = terminalreporter
    seed = getattr(reporter.config.option, "randomly_seed", None)
    for report in [*reporter.stats.get("failed", []), *reporter.stats.get("error", [])]:
        order = f" -p randomly --randomly-seed={seed}" if isinstance(seed, int) else ""
        reporter.write_line(f"repeat: {sys.executable} -m pytest '{report.nodeid}'{order}")
    for line in requirements.table(reporter.stats):
        reporter.write_line(line)
    for line in selection.summary(reporter.config.stash[LEFT_OUT]):
        reporter.write_line(line)


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """An empty directory with a short name: a socket's path has to fit into 107 bytes."""
    with tempfile.TemporaryDirectory(prefix="unisono-") as directory:
        yield Path(directory)


# -- leaks ------------------------------------------------------------


def _descriptors() -> dict[str, str]:
    """Each open kernel object of this process, by descriptor."""
    found = {}
    for entry in os.listdir("/proc/self/fd"):
        try:
            target = os.readlink(f"/proc/self/fd/{entry}")
        except FileNotFoundError:
            continue
        if target.startswith(KERNEL_OBJECTS):
            found[entry] = target
    return found


def _shared_memory() -> set[str]:
    """Segments that carry this process's id; others belong to tests that run beside this one."""
    mine = str(os.getpid())
    return {name for name in os.listdir("/dev/shm") if mine in name.split("-")}


def _new_descriptors(before: dict[str, str]) -> dict[str, str]:
    return {fd: target for fd, target in _descriptors().items() if before.get(fd) != target}


def _new_threads(before: set[threading.Thread]) -> list[threading.Thread]:
    """Threads that the test started and that do not end soon."""
    end = time.monotonic() + THREAD_SECONDS_MAX
    left = [thread for thread in threading.enumerate() if thread not in before]
    for thread in left:
        thread.join(max(0.0, end - time.monotonic()))
    return [thread for thread in left if thread.is_alive()]


@pytest.fixture(autouse=True)
def nothing_left_behind() -> Iterator[None]:
    """No descriptor, thread or shared-memory segment survives its test."""
    descriptors, threads, segments = _descriptors(), set(threading.enumerate()), _shared_memory()
    yield
    if left := _new_threads(threads):
        pytest.fail(f"threads left running: {[thread.name for thread in left]}")
    if _new_descriptors(descriptors):
        gc.collect()  # what only a reference cycle holds is not a leak
    if open_still := _new_descriptors(descriptors):
        pytest.fail(f"descriptors left open: {open_still}")
    if mapped := _shared_memory() - segments:
        pytest.fail(f"shared memory left behind: {sorted(mapped)}")


@cache
def _blocking_calls() -> BlockBuster:
    """Calls that no coroutine of ours may make. Files are left out: small local ones are stored
    synchronously on purpose (the ring sequence must be on disk before the next datagram leaves).
    """
    buster = BlockBuster("unisono")
    buster.functions = {
        name: function
        for name, function in buster.functions.items()
        if name.startswith(("time.", "socket.", "builtins."))
    }
    return buster


@pytest.fixture
def loop_never_blocked() -> Iterator[None]:
    """A sleep or a blocking socket call under the loop raises where it happens."""
    _blocking_calls().activate()
    try:
        yield
    finally:
        _blocking_calls().deactivate()


@pytest.fixture
async def no_leaked_tasks() -> AsyncIterator[None]:
    """Every task that the test or its fixtures started has ended when they have."""
    before = asyncio.all_tasks()
    yield
    for _ in range(LOOP_TURNS_MAX):
        if not _tasks_since(before):
            return
        await asyncio.sleep(0)
    pytest.fail(f"tasks left running: {[task.get_name() for task in _tasks_since(before)]}")


def _tasks_since(before: set[asyncio.Task[object]]) -> list[asyncio.Task[object]]:
    """New tasks, without the one that the test runner makes for each of its own steps."""
    return [
        task
        for task in asyncio.all_tasks() - before
        if "TestRunner" not in getattr(task.get_coro(), "__qualname__", "")
    ]
