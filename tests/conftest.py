"""Shared test set-up: leak checks, blocking-call detection, test selection and reporting.

Asynchronous tests need no mark. They run on asyncio through anyio's pytest plugin.
"""

import asyncio
import gc
import inspect
import json
import os
import signal
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import AsyncIterator, Generator, Iterator, Sequence
from contextlib import ExitStack
from functools import cache
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from blockbuster import BlockBuster
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants
from hypothesis.internal.entropy import deterministic_PRNG

from tests.release.lists import record_slow_tests
from tests.support import process_group, requirements, scheduling, selection
from tests.support.cases import EXAMPLES
from tests.support.quarantine import Quarantine

settings.register_profile(
    "ci",
    deadline=None,
    derandomize=True,
    max_examples=EXAMPLES,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile(
    "fuzz",
    deadline=None,
    derandomize=False,
    database=None,
    max_examples=EXAMPLES,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("thorough", deadline=None, derandomize=False, max_examples=5_000)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "ci"))
if settings.get_current_profile_name() != "thorough":
    # Hypothesis would parse every loaded module for literals to try. That takes each worker several
    # seconds, and makes a test's examples depend on which other tests have been collected.
    pytest.MonkeyPatch().setattr(providers, "_get_local_constants", cache(Constants))

TESTS = Path(__file__).parent
REPEATED_VARIABLES = ("PYTHONHASHSEED", "UNISONO_EXAMPLES")
PYTEST = " ".join(
    [
        *(f"{name}={os.environ[name]}" for name in REPEATED_VARIABLES if name in os.environ),
        f"{sys.executable} -m pytest",
    ]
)
"""The start of a command that repeats a test of this run."""
LONG_SECONDS_MAX = 600
"""Timeout for long tests and tests with real daemons, which may take minutes on a slow machine."""
SLOW_SIMULATION_SECONDS_MAX = 2_400
"""Timeout for slow tests at a low priority, which get only what real daemons leave of the CPU."""
DAEMON_DIRECTORIES = ("interop", "system/life")
REASON_CHARACTERS_MAX = 200
GC_THRESHOLD = 20_000
"""Number of allocations between garbage collections of the youngest generation."""
THREAD_SECONDS_MAX = 2.0
LOOP_ITERATIONS_MAX = 50
KERNEL_OBJECTS = ("socket:", "pipe:", "anon_inode:", "/memfd:", "/dev/shm/")
"""Kinds of descriptor that a test must close. Regular files may belong to pytest or its plugins."""


@pytest.fixture(scope="session")
def anyio_backend() -> str:
    return "asyncio"


# -- selection and reporting -----------------------------------------------------------------------


DESELECTED: pytest.StashKey[Counter[str]] = pytest.StashKey()
"""Number of deselected tests by mark. Every xdist worker arrives at the same counts."""
STATE_HOMES: pytest.StashKey[Iterator[str]] = pytest.StashKey()


class _ImmediateFailureReporter:
    """A plugin that prints each failure as soon as it happens."""

    def __init__(self, reporter: pytest.TerminalReporter) -> None:
        self._reporter = reporter

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            crash = getattr(report.longrepr, "reprcrash", None)
            reason = crash.message.partition("\n")[0][:REASON_CHARACTERS_MAX] if crash else ""
            self._reporter.write_line(f"\nFAILED {report.nodeid}: {reason}", red=True)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--no-skips", action="store_true", help="fail the tests that cannot run here")


@pytest.hookimpl(trylast=True)
def pytest_configure(config: pytest.Config) -> None:
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        # Background jobs of a shell ignore SIGINT, and the processes that tests start would inherit
        # that.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if not hasattr(config, "workerinput"):
        stack = ExitStack()
        stack.enter_context(process_group.anchored())
        config.add_cleanup(stack.close)
    state = tempfile.TemporaryDirectory(prefix="unisono-state-")
    config.add_cleanup(state.cleanup)
    config.stash[STATE_HOMES] = (f"{state.name}/{number}" for number in count())
    config.stash[DESELECTED] = Counter()
    config.pluginmanager.register(Quarantine())
    if config.getoption("no_skips"):
        config.pluginmanager.register(selection.NoSkips())
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    if reporter is not None and not hasattr(config, "workerinput"):
        config.pluginmanager.register(_ImmediateFailureReporter(reporter))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    scheduling.lower_priority_if_simulated(item)
    # Give each test an empty default directory for `unisono member`, outside the real home.
    os.environ["XDG_STATE_HOME"] = next(item.config.stash[STATE_HOMES])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, None, None]:
    """Hide CI from pytest while a mutant runs. A full diff of its failure can take minutes."""
    with pytest.MonkeyPatch.context() as patch:
        if item.get_closest_marker("mutant"):
            patch.delenv("CI", raising=False)
        return (yield)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> None:
    """Reduce a test's figures to plain types, because xdist cannot send even a `Counter`."""
    if item.user_properties:
        item.user_properties[:] = map(tuple, json.loads(json.dumps(item.user_properties)))


@cache
def _daemon_directory(path: Path) -> str:
    """Return the entry of `DAEMON_DIRECTORIES` that contains a test file, or ""."""
    return next((each for each in DAEMON_DIRECTORIES if TESTS / each in path.parents), "")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    record_slow_tests(config, items)
    for item in items:
        directory = _daemon_directory(item.path)
        if directory == "interop":
            item.add_marker(pytest.mark.interop)
        marks = {mark.name for mark in item.iter_markers()}
        is_long = marks & {"long", "slow"} or directory in DAEMON_DIRECTORIES
        if "slow" in marks and item.nodeid.startswith(scheduling.SIMULATED):
            item.add_marker(pytest.mark.timeout(SLOW_SIMULATION_SECONDS_MAX), append=False)
        elif is_long and "timeout" not in marks:
            item.add_marker(pytest.mark.timeout(LONG_SECONDS_MAX))
        if reason := selection.skip_reason(item, directory):
            item.add_marker(pytest.mark.skip(reason=reason))
        if isinstance(item, pytest.Function) and inspect.iscoroutinefunction(item.obj):
            _guard_loop(item.fixturenames)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Disable the garbage collector during collection, where it took a quarter of the time."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


@pytest.hookimpl(trylast=True)
def pytest_collection_finish() -> None:
    # The programs that tests start hash differently from each other, as they do in production.
    os.environ.pop("PYTHONHASHSEED", None)
    # Exempt everything loaded so far from garbage collection, which would slow down every test.
    # Hypothesis registers its generator on first use, and warns unless `gc.get_referrers` finds the
    # owner. That function does not see frozen objects, which on newer Pythons include the owner.
    with deterministic_PRNG():
        gc.collect()
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD, 20, 20)


def pytest_deselected(items: Sequence[pytest.Item]) -> None:
    if items and not items[0].config.option.keyword:
        items[0].config.stash[DESELECTED].update(selection.count_by_mark(items))


def pytest_sessionfinish(session: pytest.Session) -> None:
    output = getattr(session.config, "workeroutput", None)
    if output is not None:
        output["deselected"] = dict(session.config.stash[DESELECTED])


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    return scheduling.Scheduler(config, log) if config.getoption("dist") == "loadfile" else None


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """Copy the counts of deselected tests from a worker that has finished."""
    node.config.stash[DESELECTED] = Counter(getattr(node, "workeroutput", {}).get("deselected", {}))


def _guard_loop(names: list[str]) -> None:
    """Insert the event loop guards directly inside `no_leaked_resources`, before other fixtures.

    Parametrized tests share the list, so it may contain the guards already.
    """
    if "no_leaked_tasks" not in names:
        first = names.index("no_leaked_resources") + 1
        names[first:first] = ["loop_never_blocked", "no_leaked_tasks"]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    reporter = terminalreporter
    seed = getattr(reporter.config.option, "randomly_seed", None)
    for report in [*reporter.stats.get("failed", []), *reporter.stats.get("error", [])]:
        marks = " -m slow" if "slow" in getattr(report, "keywords", ()) else ""
        order = f" -p randomly --randomly-seed={seed}" if isinstance(seed, int) else ""
        reporter.write_line(f"repeat: {PYTEST} '{report.nodeid}'{marks}{order}")
    if reporter.verbosity > 0:
        for line in requirements.table(reporter.stats):
            reporter.write_line(line)
    for line in selection.summary(reporter.config.stash[DESELECTED]):
        reporter.write_line(line)


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """Provide a temporary directory with a short path, as socket paths have at most 107 bytes."""
    with tempfile.TemporaryDirectory(prefix="unisono-") as directory:
        yield Path(directory)


# -- leaks ------------------------------------------------------------


def _descriptors() -> dict[str, str]:
    """Map this process's open descriptors to their targets, for the kinds in `KERNEL_OBJECTS`."""
    found = {}
    for entry in os.listdir("/proc/self/fd"):
        try:
            target = os.readlink(f"/proc/self/fd/{entry}")
        except FileNotFoundError:
            continue
        if target.startswith(KERNEL_OBJECTS) and int(entry) > 2:  # pytest redirects the others
            found[entry] = target
    return found


def _shared_memory() -> set[str]:
    """Return the segments that have this process's pid in their name; the rest are not ours."""
    pid = str(os.getpid())
    return {name for name in os.listdir("/dev/shm") if pid in name.split("-")}


def _new_descriptors(before: dict[str, str]) -> dict[str, str]:
    return {fd: target for fd, target in _descriptors().items() if before.get(fd) != target}


def _new_threads(before: set[threading.Thread]) -> list[threading.Thread]:
    """Return the threads that the test started and that do not exit within a grace period."""
    end = time.monotonic() + THREAD_SECONDS_MAX
    left = [thread for thread in threading.enumerate() if thread not in before]
    for thread in left:
        thread.join(max(0.0, end - time.monotonic()))
    return [thread for thread in left if thread.is_alive()]


@pytest.fixture(autouse=True)
def no_leaked_resources() -> Iterator[None]:
    """Fail the test if it leaks a descriptor, a thread or a shared-memory segment."""
    descriptors, threads, segments = _descriptors(), set(threading.enumerate()), _shared_memory()
    yield
    if left := _new_threads(threads):
        pytest.fail(f"threads left running: {[thread.name for thread in left]}")
    if _new_descriptors(descriptors):
        gc.collect()  # a descriptor that only a reference cycle keeps open is not a leak
        if leaked := _new_descriptors(descriptors):
            pytest.fail(f"descriptors left open: {leaked}")
    if mapped := _shared_memory() - segments:
        pytest.fail(f"shared memory left behind: {sorted(mapped)}")


@cache
def _blocking_calls() -> BlockBuster:
    """Return the detector for blocking calls in our coroutines.

    File I/O is allowed, since start-up needs it. test_loop_io.py checks the running ring.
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
    """Make sleeps and blocking socket calls raise if they are made on the event loop."""
    _blocking_calls().activate()
    try:
        yield
    finally:
        _blocking_calls().deactivate()


@pytest.fixture
async def no_leaked_tasks() -> AsyncIterator[None]:
    """Fail the test if a task that it or its fixtures started is still running."""
    before = asyncio.all_tasks()
    yield
    for _ in range(LOOP_ITERATIONS_MAX):
        if not _tasks_since(before):
            return
        await asyncio.sleep(0)
    pytest.fail(f"tasks left running: {[task.get_name() for task in _tasks_since(before)]}")


def _tasks_since(before: set[asyncio.Task[object]]) -> list[asyncio.Task[object]]:
    """Return the tasks created since `before`, except those of anyio's test runner."""
    return [
        task
        for task in asyncio.all_tasks() - before
        if "TestRunner" not in getattr(task.get_coro(), "__qualname__", "")
    ]
