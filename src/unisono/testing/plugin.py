"""A pytest plugin that provides the `unisono_store` and `cluster` fixtures.

Enable it with `pytest_plugins = ["unisono.testing.plugin"]` in the top-level conftest.py. Each test
that uses `cluster` runs once per seed; select the seeds with `--cluster-seed N` and
`--cluster-seeds COUNT`.
"""

import re
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from contextvars import Context
from functools import partial
from pathlib import Path
from typing import Final, TypeAlias

import pytest

from unisono.contrib._common import close_connections
from unisono.store.client.url import TEST_URL_VARIABLE, URL_VARIABLE, format_url
from unisono.testing.cluster import Cluster
from unisono.testing.store import Store, create_socket_directory

MakeCluster: TypeAlias = Callable[..., Cluster]
_SEED: Final = "cluster_seed"
_SEEDS: Final = "cluster_seeds"
_AT_IMPORT: Final = "unisono_url_at_import"
_ISOLATES: Final = "unisono_isolate_adapters"
_SOCKET: Final = pytest.StashKey[Path]()


class _AdapterStore:
    """Keeps a test without `unisono_store` from the real cache and broker. It starts on demand."""

    def __init__(self) -> None:
        self._mutex, self._stack, self._url = threading.Lock(), ExitStack(), ""

    def find_url(self) -> str:
        with self._mutex:
            if not self._url:
                # The caller's deadline must not apply to the member.
                self._url = Context().run(self._stack.enter_context, Store()).url
                self._stack.callback(close_connections)
            return self._url

    def close(self) -> None:
        with self._mutex:
            stack, self._url = self._stack.pop_all(), ""
        stack.close()

    def pytest_runtest_logfinish(self) -> None:
        self.close()


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register the plugin's options."""
    parser.addini(
        _AT_IMPORT,
        f"set {URL_VARIABLE} before collection, for modules that connect at import",
        type="bool",
    )
    parser.addini(
        _ISOLATES,
        "give Django's cache and Celery an empty store, even in tests without `unisono_store`",
        type="bool",
        default=True,
    )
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


def pytest_configure(config: pytest.Config) -> None:
    """Apply `unisono_isolate_adapters` and `unisono_url_at_import`."""
    patch = pytest.MonkeyPatch()
    config.add_cleanup(patch.undo)
    if config.getini(_ISOLATES):
        config.pluginmanager.register(store := _AdapterStore())
        config.add_cleanup(store.close)
        patch.setattr("unisono.contrib._common.find_test_url", store.find_url)
    if config.getini(_AT_IMPORT):
        directory = create_socket_directory()
        config.add_cleanup(directory.cleanup)
        path = config.stash[_SOCKET] = Path(directory.name, "store")
        patch.setenv(URL_VARIABLE, format_url([f"unix:{path}"]))


@pytest.fixture
def unisono_store(pytestconfig: pytest.Config, monkeypatch: pytest.MonkeyPatch) -> Iterator[Store]:
    """Provide an empty `Store`, which a plain `connect()` then uses.

    So do the adapters for Django and Celery, whatever their settings say.
    """
    with Store(pytestconfig.stash.get(_SOCKET, None)) as store:
        monkeypatch.setenv(URL_VARIABLE, store.url)
        monkeypatch.setenv(TEST_URL_VARIABLE, store.url)
        yield store
        close_connections()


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
