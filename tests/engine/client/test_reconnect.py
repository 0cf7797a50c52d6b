"""Stress test in which a daemon keeps disconnecting blocking groups. No thread may hang."""

import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.rigs.processes.programs import running
from unisono import blocking
from unisono.blocking import Gap, Group, Message

PAUSE_SECONDS = 0.001
"""The pause between messages, which leaves CPU time for reconnecting."""
TICK_SECONDS = 0.002
STALLED_TICKS_MAX = 30_000
"""About a minute. Counting the watcher's sleeps gives a loaded machine more time."""
END = b"end"


class Pair:
    """A group with one reader thread and one sender thread."""

    def __init__(self, group: Group) -> None:
        self.group = group
        self.gaps = 0
        self.read = 0
        self.sent = 0
        self.is_stopping = False
        self.threads = [
            threading.Thread(
                target=work, name=f"{work.__name__} {group.name.decode()}", daemon=True
            )
            for work in (self.reader, self.sender)
        ]

    def reader(self) -> None:
        for event in self.group:
            self.read += 1
            self.gaps += isinstance(event, Gap)
            if isinstance(event, Message) and event.data == END:
                return

    def sender(self) -> None:
        while not self.is_stopping:
            self.group.send(b"x" * (self.sent % 3 * 1000))
            self.sent += 1
            time.sleep(PAUSE_SECONDS)
        while self.threads[0].is_alive():
            self.group.send(END)
            self.sent += 1
            time.sleep(TICK_SECONDS)


@contextmanager
def run_dropping_daemon(
    directory: Path, protocol: str, seed: int
) -> Iterator["subprocess.Popen[str]"]:
    """Run a daemon process that drops connections on command."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    arguments = "-m", "tests.engine.client.dropping_daemon", directory, protocol, seed
    with running(*arguments, fork=True, **pipes) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        yield process
        process.stdin.close()
        process.wait(60)


def send_command(daemon: "subprocess.Popen[str]", command: str) -> None:
    assert daemon.stdin is not None
    daemon.stdin.write(f"{command}\n")
    daemon.stdin.flush()


def wait_for_gaps(pairs: list[Pair], gaps: int) -> None:
    """Wait for a total of `gaps` reconnects, and fail if any thread stops making progress."""
    seen: dict[str, tuple[int, int]] = {}
    tick = 0
    while sum(pair.gaps for pair in pairs) < gaps:
        time.sleep(TICK_SECONDS)
        tick += 1
        for pair in pairs:
            for thread, done in zip(pair.threads, (pair.read, pair.sent), strict=True):
                assert thread.is_alive(), f"{thread.name} ended"
                if seen.get(thread.name, (-1, 0))[0] != done:
                    seen[thread.name] = done, tick
                stalled_ticks = tick - seen[thread.name][1]
                assert stalled_ticks < STALLED_TICKS_MAX, (
                    f"{thread.name} hangs after {pair.gaps} gaps"
                )


@pytest.mark.long
@pytest.mark.parametrize("protocol", ["stream", "qb"])
@pytest.mark.parametrize(
    "gaps",
    [
        15,
        pytest.param(1_000, marks=pytest.mark.slow),
        pytest.param(10_000, marks=[pytest.mark.slow, pytest.mark.timeout(600)]),
    ],
)
def test_threads_survive_repeated_disconnects(tmp_path: Path, protocol: str, gaps: int) -> None:
    with run_dropping_daemon(tmp_path, protocol, seed=gaps) as daemon:
        node = blocking.connect(tmp_path, protocol=protocol, reconnect=True, timeout=60)
        node._node.open()
        pairs = [Pair(node.group(f"{number}")) for number in range(min(12, gaps // 5))]
        for pair in pairs:
            pair.group.join()
            for thread in pair.threads:
                thread.start()
        send_command(daemon, "drop")
        wait_for_gaps(pairs, gaps)
        send_command(daemon, "stop")
        for pair in pairs:
            pair.is_stopping = True
        for pair in pairs:
            for thread in pair.threads:
                thread.join(60)
                assert not thread.is_alive(), f"{thread.name} hangs after the drops"
        node._node.close()
