"""Python programs as processes of their own, without a new interpreter that loads everything again.

What the loading itself does, and what is missing when nothing is loaded yet, is seen only by tests
that start an interpreter.
"""

import io
import os
import runpy
import signal
import subprocess
import sys
import traceback
import warnings
from collections.abc import Mapping
from typing import Any, NoReturn

DESCRIPTORS_MAX = 1 << 16


def start(
    *command: str | os.PathLike[str], env: Mapping[str, str] | None = None, **options: Any
) -> "subprocess.Popen[Any]":
    """As `Popen([sys.executable, *command], **options)`: `-m MODULE ...` or `FILE ...`."""
    words = [os.fspath(word) for word in command]

    def run() -> NoReturn:
        # Popen asks for this before it would load another program, which therefore never comes.
        # It waits for the end of a pipe of its own, and nothing else of the test's is to stay open.
        os.closerange(3, DESCRIPTORS_MAX)
        if env is not None:
            os.environ.clear()
            os.environ.update(env)
        os._exit(_run(words))

    with warnings.catch_warnings():
        # Threads do not come along, and no program needs those of the test.
        warnings.simplefilter("ignore", DeprecationWarning)
        return subprocess.Popen([sys.executable, *words], preexec_fn=run, **options)  # noqa: PLW1509  # it never returns


def run(
    *command: str | os.PathLike[str], timeout: float | None = None, **options: Any
) -> "subprocess.CompletedProcess[str]":
    """As `subprocess.run([sys.executable, *command], capture_output=True, text=True)`."""
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True, **options}
    with start(*command, **pipes) as process:
        try:
            output, errors = process.communicate(timeout=timeout)
        finally:
            process.kill()
    return subprocess.CompletedProcess(list(command), process.returncode, output, errors)


def _run(words: list[str]) -> int:
    """What an interpreter does from its first line to its exit status."""
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGALRM, signal.SIG_DFL)  # pytest's time limit
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)
    signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    warnings.simplefilter("ignore")  # here they are errors
    sys.stdin = io.TextIOWrapper(io.FileIO(0, closefd=False))
    sys.stdout = io.TextIOWrapper(io.BufferedWriter(io.FileIO(1, "w", closefd=False)))
    sys.stderr = io.TextIOWrapper(io.FileIO(2, "w", closefd=False), write_through=True)
    try:
        status = 0
        if words[0] == "-m":
            sys.argv = words[1:]
            sys.modules.pop(words[1], None)
            runpy.run_module(words[1], run_name="__main__", alter_sys=True)
        else:
            sys.argv = words
            sys.path.insert(0, os.path.dirname(words[0]))
            runpy.run_path(words[0], run_name="__main__")
    except SystemExit as end:
        status = end.code if isinstance(end.code, int) else 1 if end.code else 0
        if isinstance(end.code, str):
            print(end.code, file=sys.stderr)
    except BaseException:  # noqa: BLE001  # told of, as an interpreter does
        traceback.print_exc()
        status = 1
    sys.stdout.flush()
    return status
