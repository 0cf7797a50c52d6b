"""Fixtures that run rings and AIS daemons in the test process."""

import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.ais.daemon.serving import Services
from tests.engine.daemon.conftest import Ring
from unisono.engine.config.settings import QuorumSettings


@asynccontextmanager
async def services_on(directory: Path, size: int) -> AsyncIterator[Services]:
    ring = Ring(directory, size)
    quorum = QuorumSettings(votequorum=True, expected_votes=size)
    for number in range(1, size + 1):
        ring.make(number, quorum=quorum).start()
    await ring.until_agreed(*range(1, size + 1))
    created = Services(ring)
    try:
        yield created
    finally:
        await created.close()
        ring.close()


@pytest.fixture
async def services(tmp_path: Path) -> AsyncIterator[Services]:
    """A one-node ring."""
    async with services_on(tmp_path, 1) as created:
        yield created


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Services]:
    """A three-node ring."""
    async with services_on(tmp_path, 3) as created:
        yield created


@pytest.fixture
def public_directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


@pytest.fixture
async def pair(public_directory: Path) -> AsyncIterator[Services]:
    """A two-node ring whose sockets are accessible to other users."""
    async with services_on(public_directory, 2) as created:
        yield created
