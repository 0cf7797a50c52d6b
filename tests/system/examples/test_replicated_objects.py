"""Tests that run each replicated object example as a cluster of three processes."""

import re
import select
import signal
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.system.examples.program import SECONDS_MAX, Program
from unisono.cli.demo.local_cluster import end_lock_delay, free_network


@contextmanager
def start(name: str, tmp_path: Path, *arguments: str) -> Iterator[list[Program]]:
    """Start three instances of an example, replacing `%` in arguments with the instance number."""
    network = free_network(1)
    peers = [f"{network}1:{7000 + number}" for number in (1, 2, 3)]
    common = ("--key-file", str(tmp_path / "key"), "--peers", *peers)
    with ExitStack() as stack:
        programs = []
        for peer in peers:
            own = ["--data-dir", str(tmp_path / peer)]
            own += [item.replace("%", peer[-1]) for item in arguments]
            programs.append(stack.enter_context(Program(name, *common, "--listen", peer, *own)))
        yield programs


def fetch(address: str, cookie: str = "", data: bytes | None = None) -> tuple[str, str]:
    """Send an HTTP request, and return the response body and the cookie that it sets."""
    request = urllib.request.Request(address, data, {"Cookie": cookie})
    try:
        with urllib.request.urlopen(request, timeout=20) as result:
            return result.read().decode(), result.headers.get("Set-Cookie", "").partition(";")[0]
    except urllib.error.HTTPError as error:
        return error.read().decode(), ""


@pytest.mark.long
def test_session_service_keeps_sessions_when_a_process_is_killed(
    tmp_path: Path,
) -> None:
    with start("session_service.py", tmp_path, "--http", "2718%") as programs:
        one, two, three = (
            program.expect("ready on ").removeprefix("ready on ") for program in programs
        )
        _, cookie = fetch(f"{one}/login", data=b"name=ann")
        programs[0].kill()
        assert fetch(two, cookie)[0] == "you are ann, one of 1\n"
        assert fetch(f"{three}/logout", cookie, b"")[0] == "bye\n"
        assert fetch(two, cookie)[0] == "log in first\n"


@pytest.mark.long
def test_session_service_expires_idle_sessions(tmp_path: Path) -> None:
    with start("session_service.py", tmp_path, "--http", "2719%", "--idle", "0.01") as programs:
        one, *_ = [program.expect("ready on ").removeprefix("ready on ") for program in programs]
        _, cookie = fetch(f"{one}/login", data=b"name=ann")
        for pause in (0.25, 1, 4, 16):  # each request prolongs the session
            time.sleep(pause)
            if fetch(one, cookie)[0] == "log in first\n":
                return
        pytest.fail("the session has not expired")


@pytest.mark.long
def test_job_scheduler_runs_each_interval_once(tmp_path: Path) -> None:
    with start("job_scheduler.py", tmp_path, "--every", "0.2", "./missing") as programs:
        for program in programs:
            program.expect("ready")
        end_lock_delay(next(tmp_path.glob("*/owner.sock")))
        running = {
            program.process.stdout: program for program in programs if program.process.stdout
        }
        for _ in range(2):
            leader = running.pop(select.select(running, [], [], SECONDS_MAX)[0][0])
            leader.expect("cannot start")
            leader.expect("cannot start")
            leader.process.send_signal(signal.SIGINT)
        running.popitem()[1].process.send_signal(signal.SIGINT)
        lines_read = [
            "\n".join([*program.lines_read, program.process.communicate()[0].decode()])
            for program in programs
        ]
    everything = re.findall(r"interval (\d+)", "\n".join(lines_read))
    assert len(everything) == len({*everything}) >= 3
