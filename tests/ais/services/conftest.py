from collections.abc import Iterator

import pytest

from tests.ais.services.cluster import ReplicaPair, run


@pytest.fixture
def cluster() -> Iterator[ReplicaPair]:
    yield from run()
