"""Fixtures that run real daemons: a single node, and a pair on the secure transport."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.cli.scrapes import await_pair
from tests.support import forked
from unisono import ClusterError, blocking
from unisono.cli.demo.local_cluster import Daemon, configuration, free_network, make_key

CONFIGURATION = Path(__file__).parents[1] / "rigs/processes/one-node.conf"
START_SECONDS_MAX = 60.0
POLL_INTERVAL_SECONDS = 0.003


@pytest.fixture
def instance(tmp_path: Path) -> Iterator[Path]:
    """Run a single-node daemon and yield its instance directory."""
    directory = tmp_path / "one"
    text = tmp_path / "one.conf"
    text.write_text(CONFIGURATION.read_text().replace("127.0.0.", free_network(1)))
    with (tmp_path / "log").open("wb") as log:
        daemon = forked.start(
            *("-m", "unisono.engine.daemon", "-f", "-c", text, "--instance", directory),
            stdout=log,
            stderr=log,
        )
        try:
            _await_start(directory, daemon, tmp_path / "log")
            yield directory
        finally:
            daemon.terminate()
            assert daemon.wait(START_SECONDS_MAX) == 0


def _await_start(directory: Path, daemon: "subprocess.Popen[bytes]", log: Path) -> None:
    for _ in range(int(START_SECONDS_MAX / POLL_INTERVAL_SECONDS)):
        try:
            with blocking.connect(directory, timeout=START_SECONDS_MAX) as node:
                node.admin.status()
        except ClusterError:
            try:
                daemon.wait(POLL_INTERVAL_SECONDS)
            except subprocess.TimeoutExpired:
                continue
            pytest.fail(log.read_text())
        else:
            return
    pytest.fail(f"the daemon did not start\n{log.read_text()}")


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Path]:
    """Run two connected daemons that use ust, and yield the first one's instance directory.

    A quorum device is configured, but corosync-qdevice is not running.
    """
    text = configuration(2, free_network(2), make_key(tmp_path))
    text = text.replace("quorum {", "quorum {\n    device {\n        model: net\n    }")
    daemons = [Daemon(tmp_path / f"n{index}", index, text) for index in range(2)]
    with ExitStack() as stack:
        for daemon in daemons:
            stack.callback(daemon.stop)
            daemon.start()
        await_pair(tmp_path / "n0")
        yield tmp_path / "n0"
