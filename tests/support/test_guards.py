"""The guards that every test gets must bark; each case is run by a pytest of its own."""

import os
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
        from unisono._cli.demo import view
        async def test_it():
            exec(compile("import time; time.sleep(0.01)", view.__file__, "exec"), {})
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


CHOICE = """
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


def _run(case: str, folder: Path, *more: str) -> subprocess.CompletedProcess[str]:
    """The case, under the guards, in a pytest of its own."""
    (folder / "conftest.py").write_text("from tests.conftest import *\n")
    (folder / "test_case.py").write_text(textwrap.dedent(case))
    options = ["-q", "-p", "no:cacheprovider", "-p", "no:randomly", f"--rootdir={folder}", *more]
    return subprocess.run(
        [sys.executable, "-m", "pytest", *options, "-c", ROOT / "pyproject.toml", folder],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        check=False,
        capture_output=True,
        text=True,
    )


@pytest.mark.parametrize("complaint", LEAKS)
@pytest.mark.long
def test_guard_when_something_is_left_fails_the_test(complaint: str, tmp_path: Path) -> None:
    answer = _run(LEAKS[complaint], tmp_path)
    assert answer.returncode == 1, answer.stdout
    assert complaint in answer.stdout


@pytest.mark.long
@pytest.mark.parametrize("workers", [(), ("-n", "2", "--dist", "loadfile")], ids=["one", "two"])
def test_run_when_marks_choose_then_failures_are_named_at_once_and_the_rest_at_the_end(
    workers: tuple[str, ...], tmp_path: Path
) -> None:
    answer = _run(CHOICE, tmp_path, "-m", "not (root or long or slow)", *workers)
    at_once = answer.stdout.index("FAILED test_case.py::test_fails[a@b]: AssertionError: why")
    assert at_once < answer.stdout.index("= FAILURES =")
    left_out = [line for line in answer.stdout.splitlines() if line.startswith("left out:")]
    assert left_out == [
        "left out: tests that take minutes or hours (2): make acceptance",
        "left out: tests that need root (1): make test-all, as root",
        "left out: tests that take longer (1): make test-all",
    ]


def test_guards_when_nothing_is_left_stay_silent(tmp_path: Path) -> None:
    answer = _run(CLEAN, tmp_path)
    assert answer.returncode == 0, answer.stdout
