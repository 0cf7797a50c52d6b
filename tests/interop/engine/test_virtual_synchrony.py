"""Python clients keep extended virtual synchrony while real daemons are killed and restarted."""

import contextlib
import subprocess
import sys
import time
from pathlib import Path
from random import Random

import pytest

from tests.interop.engine.evs_checker import EvsChecker
from tests.rigs.namespaces.network import SECONDS_MAX
from tests.rigs.namespaces.ring import RingLab
from tests.rigs.namespaces.secure import secure
from tests.support.cases import fuzzed

CLIENT = str(Path(__file__).with_name("evs_client.py"))
ROUNDS = 50
APIS = {1: "asyncio", 2: "blocking", 3: "asyncio"}


def wait_for_full_group(lab: RingLab, directory: Path, since: float) -> None:
    """Wait until every client has seen a view of all clients after the time `since`."""

    def is_complete() -> bool:
        with contextlib.suppress(FileNotFoundError):
            states = [(directory / f"state.{n}").read_text().split() for n in lab.nodes]
            return all(
                float(timestamp) > since and int(size) == len(lab.nodes)
                for timestamp, size in states
            )
        return False

    lab.wait("a view of all clients", is_complete)


def crash_daemons(lab: RingLab, directory: Path, seed: int) -> None:
    """Kill and restart one or two daemons per round, sometimes while the ring is still forming."""
    random = Random(seed)
    killed_at = 0.0
    wait_for_full_group(lab, directory, killed_at)
    for _ in range(ROUNDS):
        if random.random() < 0.7:
            wait_for_full_group(lab, directory, killed_at)
        time.sleep(random.random() * random.choice((0.1, 0.5, 1.5)))
        victims = random.sample(lab.nodes, random.choice((1, 1, 1, 2)))
        for n in victims:
            lab.kill(n)
        killed_at = time.monotonic()
        for n in victims:
            time.sleep(random.choice((0, 0, 0.05, 0.5, 1.5)))
            lab.start(n, client=False)
    wait_for_full_group(lab, directory, killed_at)


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["stream", "qb"])
def test_daemon_crashes_preserve_virtual_synchrony(tmp_path: Path, protocol: str) -> None:
    with secure() as lab, contextlib.ExitStack() as stack:
        lab.start(client=False)
        clients = []
        for n, api in APIS.items():
            arguments = (api, protocol, str(tmp_path), str(n), str(len(APIS)))
            command = lab.network.host(n).command(sys.executable, CLIENT, *arguments)
            clients.append(stack.enter_context(subprocess.Popen(command)))
            stack.callback(clients[-1].kill)
        crash_daemons(lab, tmp_path, fuzzed([1])[0])
        (tmp_path / "stop").touch()
        assert [client.wait(SECONDS_MAX) for client in clients] == [0] * len(APIS)

    result = EvsChecker(tmp_path)
    assert not result.violations
    assert result.counts["sessions"] > len(APIS)
    assert result.counts["messages compared"] > 0

    # The checker must notice if one client misses messages that the others deliver.
    log = tmp_path / "events.1"
    lines = log.read_text().splitlines(keepends=True)
    log.write_text("".join(line for i, line in enumerate(lines) if i % 7 or "message" not in line))
    assert EvsChecker(tmp_path).violations.keys() >= {"no gaps", "same set"}
