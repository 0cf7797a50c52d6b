"""Start programs on this host, wait for them, and make sure that none outlives its test.

This is the base of the rig for real processes. `members` and `daemons` start Unisono's own programs
with it, `usage` measures them, and `downloads` fetches other products' servers:

    with running("redis-server", log=log) as server:
        wait_until(socket.exists, process=server, log=log)

    with members(3) as cluster, blocking.connect(cluster.sockets[0]) as client:
        cluster.kill(1)

The adapters' tests import the rig in other virtual environments, so it does not use pytest.
"""

import os
import re
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO, Any, TypeAlias, TypeVar

from tests.support import forked

T = TypeVar("T")
Process: TypeAlias = "subprocess.Popen[Any]"

SECONDS_MAX = 90
POLL_SECONDS_MIN, POLL_SECONDS_MAX = 0.002, 0.05


@contextmanager
def running(*command: object, **options: Any) -> Iterator[Process]:
    """Run a program during the block, and then kill it. The arguments are those of `spawn`.

    If the options give the program a process group of its own, the whole group is killed.
    """
    process = spawn(*command, **options)
    try:
        yield process
    finally:
        if options.get("start_new_session") or options.get("process_group") == 0:
            kill_group(process)
        process.kill()
        for pipe in filter(None, (process.stdin, process.stdout, process.stderr)):
            with suppress(BrokenPipeError):
                pipe.close()
        process.wait()


def spawn(
    *command: object,
    fork: bool = False,
    log: Path | None = None,
    variables: Mapping[str, str] | None = None,
    **options: Any,
) -> Process:
    """Start a program, which the caller must stop.

    Args:
        *command: The program and its arguments. With `fork`, the arguments of Python.
        fork: Run the program in a fork of this process, which saves the time for its imports.
        log: The file to which the program appends its output, unless `options` redirect it.
        variables: Additions to the environment.
        **options: Further arguments of `subprocess.Popen`.
    """
    words = [*map(str, command)]
    if variables:
        options["env"] = {**os.environ, **variables}
    with ExitStack() as stack:
        if log:
            file = stack.enter_context(log.open("ab"))
            options = {"stdout": file, "stderr": file, **options}
        return forked.start(*words, **options) if fork else subprocess.Popen(words, **options)


def kill_group(leader: Process) -> None:
    """Kill what is left of a process group, and wait for its leader."""
    with suppress(ProcessLookupError):
        os.killpg(leader.pid, signal.SIGKILL)
    leader.wait()


def poll(
    condition: Callable[[], T],
    seconds: float,
    pause: float = POLL_SECONDS_MIN,
    pause_max: float = POLL_SECONDS_MAX,
) -> T:
    """Poll a condition with back-off, and return its first true result, or its last on timeout."""
    deadline, pause_max = time.monotonic() + seconds, max(pause, pause_max)
    while not (result := condition()) and time.monotonic() <= deadline:
        time.sleep(pause)
        pause = min(1.2 * pause, pause_max)
    return result


def wait_until(
    condition: Callable[[], T],
    seconds: float = SECONDS_MAX,
    *,
    process: "Process | None" = None,
    log: Path | None = None,
    describe: Callable[[], object] = str,
    pause: float = POLL_SECONDS_MIN,
) -> T:
    """Poll a condition, and return its first true result. An expensive one needs a longer `pause`.

    Raises:
        AssertionError: After `seconds`, or if `process` exits first. It includes the `log` and
            the result of `describe`.
    """

    def failure(reason: str) -> str:
        return f"{reason}\n{log.read_text(errors='replace') if log else ''}{describe()}"

    def check() -> T:
        status = process.poll() if process else None
        result = condition()
        assert result or status is None, failure(f"exited with {status}")
        return result

    result = poll(check, seconds, pause)
    assert result, failure(f"timed out after {seconds} s")
    return result


def wait_for_log(process: Process, log: Path, pattern: str, offset: int = 0) -> None:
    """Wait until a process's log matches a regular expression after byte `offset`."""
    wait_until(
        lambda: re.search(pattern, log.read_bytes()[offset:].decode(errors="replace")),
        process=process,
        log=log,
    )


def read_until(stream: IO[str] | None, text: str) -> str:
    """Return a program's output up to and including the next line that contains `text`."""
    assert stream is not None
    seen = ""
    for line in stream:
        seen += line
        if text in line:
            return seen
    raise AssertionError(f"the output ended without {text!r}:\n{seen}")


def free_ports(count: int, host: str = "127.0.0.1") -> list[int]:
    """Return distinct TCP ports that are unused at the moment."""
    with ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server((host, 0))) for _ in range(count)]
        return [each.getsockname()[1] for each in servers]
