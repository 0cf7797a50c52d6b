"""Run Python programs in a fork of the test process, which saves the time of importing them.

Tests of start-up behaviour, such as which modules get imported, need a new interpreter instead.
"""

import gc
import io
import logging
import os
import runpy
import signal
import subprocess
import sys
import traceback
import warnings
from collections.abc import Awaitable, Mapping
from typing import Any, NoReturn

DESCRIPTORS_MAX = 1 << 16
_INHERITED: list[object] = []
"""Objects that a child keeps alive, because their finalizers would close reused descriptors."""


def start(
    *command: str | os.PathLike[str], env: Mapping[str, str] | None = None, **options: Any
) -> "subprocess.Popen[Any]":
    """Start `-m MODULE ...` or `FILE ...` like `Popen([sys.executable, *command], **options)`."""
    arguments = [os.fspath(word) for word in command]

    def run() -> NoReturn:
        # Popen calls this just before exec, which never happens because we do not return. Closing
        # the inherited descriptors also closes the error pipe that Popen is waiting on.
        _detach_log_handlers()
        os.closerange(3, DESCRIPTORS_MAX)
        if env is not None:
            os.environ.clear()
            os.environ.update(env)
        os._exit(_run(arguments))

    with warnings.catch_warnings():
        # The child has none of the test's threads, and needs none of them.
        warnings.simplefilter("ignore", DeprecationWarning)
        return subprocess.Popen([sys.executable, *arguments], preexec_fn=run, **options)  # noqa: PLW1509  # the callback never returns


def run(
    *command: str | os.PathLike[str], timeout: float | None = None, **options: Any
) -> "subprocess.CompletedProcess[str]":
    """Run a program like `subprocess.run(..., capture_output=True, text=True)`; see `start`."""
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True, **options}
    with start(*command, **pipes) as process:
        try:
            output, errors = process.communicate(timeout=timeout)
        finally:
            process.kill()
    return subprocess.CompletedProcess(list(command), process.returncode, output, errors)


def _detach_log_handlers() -> None:
    """Drop pytest's handlers, which would write to whatever file reuses their descriptors."""
    for logger in (logging.root, *logging.root.manager.loggerDict.values()):
        if isinstance(logger, logging.Logger):
            _INHERITED.extend(logger.handlers)
            logger.handlers = []
    logging.root.setLevel(logging.WARNING)


def _run(arguments: list[str]) -> int:
    """Reset the process as a new interpreter would, run the program and return its exit status."""
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGALRM, signal.SIG_DFL)  # installed by pytest-timeout
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for number in (signal.SIGHUP, signal.SIGQUIT):  # ignored under nohup or in a background job
        signal.signal(number, signal.SIG_DFL)
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)
    signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    warnings.simplefilter("ignore")  # pytest turns warnings into errors
    sys.stdin = io.TextIOWrapper(io.FileIO(0, closefd=False))
    sys.stdout = io.TextIOWrapper(io.BufferedWriter(io.FileIO(1, "w", closefd=False)))
    sys.stderr = io.TextIOWrapper(io.FileIO(2, "w", closefd=False), write_through=True)
    try:
        status = 0
        if arguments[0] == "-m":
            sys.argv = arguments[1:]
            sys.modules.pop(arguments[1], None)
            runpy.run_module(arguments[1], run_name="__main__", alter_sys=True)
        else:
            sys.argv = arguments
            sys.path.insert(0, os.path.dirname(arguments[0]))
            runpy.run_path(arguments[0], run_name="__main__")
    except SystemExit as exit_request:
        status = (
            exit_request.code
            if isinstance(exit_request.code, int)
            else 1
            if exit_request.code
            else 0
        )
        if isinstance(exit_request.code, str):
            print(exit_request.code, file=sys.stderr)
    except BaseException:  # noqa: BLE001  # print the traceback, as the interpreter does
        traceback.print_exc()
        status = 1
    sys.stdout.flush()
    return status


async def exit_in_child(main: Awaitable[None]) -> None:
    """Await `main`, in which a forked child calls `sys.exit` to unwind its `with` blocks.

    Up to Python 3.13 the child goes on to clean up the event loop, like any exiting program. On
    later versions it could hang there, because asyncio forgets the running loop at a fork.
    """
    try:
        await main
    except SystemExit as request:
        if sys.version_info < (3, 14):
            raise
        gc.collect()
        os._exit(request.code if isinstance(request.code, int) else 1)
