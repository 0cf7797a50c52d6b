"""Tests for the leak guards and reporting in conftest.py. Each case runs in a nested pytest."""

import os
import re
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

LEAKS = {
    "descriptors left open": """
        import socket
        KEPT = []
        def test_it():
            KEPT.append(socket.socketpair())
    """,
    "threads left running": """
        import threading
        def test_it():
            threading.Thread(target=threading.Event().wait, args=(10,), daemon=True).start()
    """,
    "shared memory left behind": """
        import os
        from pathlib import Path
        def test_it(request):
            path = Path(f"/dev/shm/unisono-guard-{os.getpid()}-x")
            path.touch()
            request.config.add_cleanup(path.unlink)
    """,
    "tasks left running": """
        import asyncio
        async def test_it():
            asyncio.get_running_loop().create_task(asyncio.sleep(10))
            await asyncio.sleep(0)
    """,
    "Blocking call to time.sleep": """
        from unisono._base import ids
        async def test_it():
            exec(compile("import time; time.sleep(0.01)", ids.__file__, "exec"), {})
    """,
}

CLEAN = """
    import asyncio, socket, threading
    async def test_loop():
        await asyncio.gather(asyncio.sleep(0.01), asyncio.to_thread(int))
    def test_plain():
        for end in socket.socketpair():
            end.close()
        threading.Thread(target=int).start()
"""


FAILURE_WITH_DEBRIS = """
    import gc, socket, threading
    proceed = threading.Event()
    def crash_later(connection):
        proceed.wait()
        raise OSError("the test has ended")
    thread = threading.Thread(target=crash_later, args=[socket.socket()], daemon=True)
    def test_fails():
        abandoned = socket.socket()
        thread.start()
        raise TimeoutError
    def test_innocent():
        proceed.set()
        thread.join()
        gc.collect()
    def test_own_warning_still_counts():
        socket.socket()
"""
MARKED_TESTS = """
    import pytest
    @pytest.mark.parametrize("x", ["a@b"])
    def test_fails(x):
        assert not x, "why"
    @pytest.mark.long
    def test_long(): pass
    @pytest.mark.root
    def test_root(): pass
    @pytest.mark.slow
    def test_slow(): pass
    @pytest.mark.slow
    @pytest.mark.root
    def test_slow_too(): pass
"""


def _run(case: str, directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the test module `case` in a nested pytest that uses our conftest.py."""
    (directory / "conftest.py").write_text("from tests.conftest import *\n")
    (directory / "test_case.py").write_text(textwrap.dedent(case))
    options = [
        "-q",
        "-p",
        "no:cacheprovider",
        "-p",
        "no:randomly",
        f"--rootdir={directory}",
        *arguments,
    ]
    return subprocess.run(
        [sys.executable, "-m", "pytest", *options, "-c", ROOT / "pyproject.toml", directory],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        check=False,
        capture_output=True,
        text=True,
    )


@pytest.mark.parametrize("message", LEAKS)
@pytest.mark.long
def test_leak_fails_the_test(message: str, tmp_path: Path) -> None:
    result = _run(LEAKS[message], tmp_path)
    assert result.returncode == 1, result.stdout
    assert message in result.stdout


@pytest.mark.long
@pytest.mark.parametrize("workers", [(), ("-n", "2", "--dist", "loadfile")], ids=["one", "two"])
def test_failures_are_reported_immediately_and_deselected_tests_at_the_end(
    workers: tuple[str, ...], tmp_path: Path
) -> None:
    result = _run(MARKED_TESTS, tmp_path, "-m", "not (root or long or slow)", *workers)
    first_report = result.stdout.index("FAILED test_case.py::test_fails[a@b]: AssertionError: why")
    assert first_report < result.stdout.index("= FAILURES =")
    left_out = [line for line in result.stdout.splitlines() if line.startswith("left out:")]
    assert left_out == [
        "left out: tests that take minutes (2): make release-check, or pytest -m slow PATH",
        "left out: tests that need root (1): make test-all, as root",
        "left out: tests that take longer (1): make test-all",
    ]


@pytest.mark.long
@pytest.mark.parametrize(
    ("case", "outcome"),
    [
        ("@pytest.mark.skip(reason='no root')\ndef test_it(): pass", "1 error"),
        ("def test_it(): pytest.skip('no root')", "1 failed"),
        ("pytest.importorskip('no_such_module')", "1 error"),
        ("@pytest.mark.xfail\ndef test_it(): assert False", "1 xfailed"),
    ],
    ids=["mark", "call", "module", "xfail"],
)
def test_skip_fails_on_request(case: str, outcome: str, tmp_path: Path) -> None:
    result = _run(f"import pytest\n{case}", tmp_path, "--no-skips")
    assert result.stdout.splitlines()[-1].startswith(outcome), result.stdout


@pytest.mark.long
def test_worker_can_report_a_counter_as_a_figure(tmp_path: Path) -> None:
    case = """
        from collections import Counter
        def test_it(record_property):
            record_property("calls", Counter("aab"))
    """
    result = _run(case, tmp_path, "-n1")
    assert result.returncode == 0, result.stdout


@pytest.mark.long
def test_guards_accept_a_clean_test(tmp_path: Path) -> None:
    result = _run(CLEAN, tmp_path)
    assert result.returncode == 0, result.stdout


@pytest.mark.long
def test_failure_does_not_spread_to_later_tests(tmp_path: Path) -> None:
    output = _run(FAILURE_WITH_DEBRIS, tmp_path, "-rA").stdout
    assert set(re.findall(r"(?m)^(?:FAILED|ERROR) \S+::(\w+)", output)) == {
        "test_fails",
        "test_own_warning_still_counts",
    }, output
