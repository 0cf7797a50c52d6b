"""Fixtures for the tests on booted guests. tests/README.md lists the environment variables."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

import pytest

from tests.rigs import debian
from tests.rigs.guests import image
from tests.rigs.guests.qemu import GuestPair
from tests.servers.guests import cluster

CACHE: Final = debian.ROOT / "build" / "guests"


@pytest.fixture(scope="session")
def tree() -> Path:
    subprocess.run(["bash", debian.ROOT / "tools" / "setup.sh", "guests"], check=True)
    existing = os.environ.get("UNISONO_GUEST_TREE")
    return Path(existing).resolve() if existing else debian.debian_tree(image.PACKAGES)


def _packages(variable: str, name: str, *options: str) -> list[Path]:
    """Return the two packages in the directory that `variable` names, or else build them."""
    if existing := os.environ.get(variable):
        directory = Path(existing).resolve()
    else:
        directory = debian.build_packages(CACHE / name, "--no-lintian", *options)
    packages = sorted(directory.glob("unisono*.deb"))
    assert len(packages) == 2, f"expected unisono and unisono-corosync in {directory}"
    return packages


@pytest.fixture(scope="session")
def debs() -> list[Path]:
    return _packages("UNISONO_DEBS", "deb")


@pytest.fixture(scope="session")
def next_debs() -> list[Path]:
    return _packages("UNISONO_NEXT_DEBS", "deb-next", "--suffix", "+next")


@pytest.fixture(scope="session")
def snapshots() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="unisono-snapshots-") as directory:
        yield Path(directory)


@pytest.fixture(params=["unisono", "corosync"])
def daemon(request: pytest.FixtureRequest) -> str:
    """Select the daemon that is installed at first. Stock Corosync is the control."""
    return str(request.param)


@pytest.fixture
def lab(
    request: pytest.FixtureRequest, tree: Path, daemon: str, tmp_path: Path
) -> Iterator[GuestPair]:
    """Provide two guests that are powered off."""
    packages = request.getfixturevalue("debs") if daemon == "unisono" else []
    logs = CACHE / "logs" / request.node.name
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    print(f"steps, consoles and journals: {logs}")
    lab = GuestPair(image.build(CACHE, daemon, tree, packages), tmp_path, logs)
    yield lab
    lab.close()


@pytest.fixture
def resume(lab: GuestPair, daemon: str, snapshots: Path) -> cluster.Resume:
    """Provide a function that turns `lab` into a healthy cluster, which is booted only once."""

    def resume(fencing: cluster.Fencing) -> None:
        lab.restore(snapshots / f"{daemon}-{fencing}", partial(cluster.start, lab, fencing))
        cluster.wait_for_progress(lab, job=lab.one, writers=lab.guests)
        assert [cluster.daemon_of(guest) for guest in lab.guests] == [daemon, daemon]

    return resume
