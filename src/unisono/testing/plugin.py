"""A pytest plugin that provides the `cluster` fixture.

Enable it with `pytest_plugins = ["unisono.testing.plugin"]` in the top-level conftest.py. Each test
that uses the fixture runs once per seed; select the seeds with `--cluster-seed N` and
`--cluster-seeds COUNT`.
"""

import re
from collections.abc import Callable
from functools import partial
from typing import Final, TypeAlias

import pytest

from unisono.testing.cluster import Cluster

MakeCluster: TypeAlias = Callable[..., Cluster]
_SEED: Final = "cluster_seed"
_SEEDS: Final = "cluster_seeds"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register the `--cluster-seed` and `--cluster-seeds` options."""
    group = parser.getgroup("unisono", "simulated clusters")
    group.addoption(
        "--cluster-seed",
        type=int,
        default=1,
        help="first seed for the `cluster` fixture (default 1)",
    )
    group.addoption(
        "--cluster-seeds",
        type=int,
        default=1,
        help="number of seeds with which to run each test that uses `cluster` (default 1)",
    )


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Parametrise each test that uses the `cluster` fixture with the selected seeds."""
    if _SEED in metafunc.fixturenames:
        first = metafunc.config.getoption(_SEED, 1)
        number = metafunc.config.getoption(_SEEDS, 1)
        # Include seeds named in test IDs, so that `test_duty.py::test_split[seed37]` reruns a
        # failure.
        named = re.findall(r"\[(?:.*-)?seed(\d+)\b", " ".join(metafunc.config.args))
        seeds = sorted({*range(first, first + number), *map(int, named)})
        metafunc.parametrize(_SEED, seeds, ids=[f"seed{seed}" for seed in seeds])


@pytest.fixture
def cluster(cluster_seed: int) -> MakeCluster:
    """Provide a factory for simulated clusters that use the current test's seed.

    Args:
        cluster_seed: The seed, which this plugin supplies.

    Returns:
        A callable that takes the same arguments as `Cluster`, as in `cluster(3)`. Passing `seed`
        overrides the test's seed.
    """
    return partial(Cluster, seed=cluster_seed)
