"""The examples with replicated objects, each as three processes that are a cluster."""

import re
import signal
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.system.examples.program import SECONDS_MAX, Program
from unisono._cli.local_cluster import free_network


@contextmanager
def start(name: str, tmp_path: Path, *arguments: str) -> Iterator[list[Program]]:
    """Three processes; `%` in an argument is the number of each."""
    network = free_network(1)
    peers = [f"{network}1:{7000 + number}" for number in (1, 2, 3)]
    common = ("--key-file", str(tmp_path / "key"), "--peers", *peers)
    with ExitStack() as stack:
        programs = []
        for peer in peers:
            own = [each.replace("%", peer[-1]) for each in arguments]
            programs.append(stack.enter_context(Program(name, *common, "--listen", peer, *own)))
        yield programs


def ask(address: str, cookie: str = "", data: bytes | None = None) -> tuple[str, str]:
    """What a page says, and its cookie."""
    request = urllib.request.Request(address, data, {"Cookie": cookie})
    try:
        with urllib.request.urlopen(request, timeout=20) as answer:
            return answer.read().decode(), answer.headers.get("Set-Cookie", "").partition(";")[0]
    except urllib.error.HTTPError as error:
        return error.read().decode(), ""


@pytest.mark.long
def test_session_service_when_one_process_is_killed_then_the_others_know_the_session(
    tmp_path: Path,
) -> None:
    with start("session_service.py", tmp_path, "--http", "2718%") as programs:
        one, two, three = (
            program.expect("ready on ").removeprefix("ready on ") for program in programs
        )
        _, cookie = ask(f"{one}/login", data=b"name=ann")
        programs[0].kill()
        assert ask(two, cookie)[0] == "you are ann, one of 1\n"
        assert ask(f"{three}/logout", cookie, b"")[0] == "bye\n"
        assert ask(two, cookie)[0] == "log in first\n"


@pytest.mark.long
def test_job_scheduler_when_three_run_then_each_turn_is_one_process(tmp_path: Path) -> None:
    with start("job_scheduler.py", tmp_path, "--every", "0.2", "true") as programs:
        for program in programs:
            program.expect("ready")
        for program in programs:
            program.expect("turn ")
        for program in programs:
            program.process.send_signal(signal.SIGINT)
        said = [
            "\n".join([*program.said, program.process.communicate()[0].decode()])
            for program in programs
        ]
    everything = re.findall(r"turn (\d+)", "\n".join(said))
    assert len(everything) == len({*everything}) >= 3


SERVER = """
import os, time
parent = os.getppid()
with open({path!r}, "a") as file:
    file.write(f"{{parent}} {{os.environ['LEADER_TOKEN']}}\\n")
while os.getppid() == parent:
    time.sleep(0.01)
"""
"""A program that says who has started it, and ends with it."""


def read_lines(path: Path, number: int) -> list[list[int]]:
    """So many lines, as soon as they are there."""
    end = time.monotonic() + SECONDS_MAX
    while time.monotonic() < end:
        lines = path.read_text().splitlines() if path.exists() else []
        if len(lines) >= number:
            return [[int(word) for word in line.split()] for line in lines]
        time.sleep(0.01)
    raise AssertionError(f"{path} has not {number} lines")


@pytest.mark.long
def test_program_when_its_machine_dies_then_runs_on_another_one(tmp_path: Path) -> None:
    file = tmp_path / "runs"
    script = SERVER.format(path=str(file))
    with start("run_on_leader.py", tmp_path, sys.executable, "-c", script) as programs:
        ((first, token),) = read_lines(file, 1)
        next(program for program in programs if program.pid == first).kill()
        _, (second, next_token) = read_lines(file, 2)
        assert second != first
        assert next_token > token
