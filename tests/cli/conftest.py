"""Fixtures that run real daemons: a single node, and a pair on the secure transport."""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.cli.scrapes import await_pair
from tests.rigs.processes.daemons import run_one_node
from unisono.cli.demo.local_cluster import Daemon, configuration, free_network, make_key


@pytest.fixture
def instance(tmp_path: Path) -> Iterator[Path]:
    """Run a single-node daemon and yield its instance directory."""
    with run_one_node(tmp_path) as daemon:
        yield daemon.instance
    assert daemon.process.returncode == 0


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


@pytest.fixture
def folder() -> Iterator[Path]:
    """Yield a directory whose path is short enough for the demos to accept it as TMPDIR."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        yield Path(name)
