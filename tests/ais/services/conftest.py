from collections.abc import Iterator

import pytest

from tests.ais.services.cluster import Cluster, run


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    yield from run()
