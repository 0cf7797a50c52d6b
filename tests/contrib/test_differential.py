"""Redis is the specification: both products must give the same answers to generated calls.

A failure prints a short sequence of calls, which can be passed to `Comparison.play`.
"""

import re
from collections.abc import Callable, Iterator
from functools import partialmethod
from pathlib import Path
from typing import Any

import pytest

from tests.contrib.differential.broker import Broker
from tests.contrib.differential.cache import Cache, Extensions
from tests.contrib.differential.differences import DIFFERENCES
from tests.contrib.differential.play import Comparison, Subject, start_comparison
from tests.contrib.differential.results import Results
from tests.support.time_zones import EAST, WEST, local_zone
from unisono.contrib._celery import transport
from unisono.contrib.celery import Backend

pytestmark = pytest.mark.timeout(600)

GUIDE = Path(__file__).parents[2] / "docs/how-to/move-off-redis.md"
SHORT_RUNS = {Broker: 12, Results: 5, Cache: 12, Extensions: 8}
"""The number of sequences for each subject."""
LONG_RUN = 500


@pytest.fixture
def comparison() -> Iterator[Comparison]:
    with start_comparison() as comparison:
        yield comparison


def check_agreement(comparison: Comparison, kind: type[Subject], sequences: int) -> None:
    for seed, found in comparison.search(kind, range(sequences), DIFFERENCES):
        pytest.fail(f"seed {seed}: {comparison.shrink(kind, found, DIFFERENCES)}")
    # A mistake in a subject would raise the same error on both products.
    assert not [name for name, count in comparison.successes.items() if not count]


@pytest.mark.interop
@pytest.mark.parametrize("zone", [WEST, EAST])
@pytest.mark.parametrize("kind", SHORT_RUNS)
def test_answers_match_redis(comparison: Comparison, kind: type[Subject], zone: str) -> None:
    with local_zone(zone):
        check_agreement(comparison, kind, SHORT_RUNS[kind])


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("kind", SHORT_RUNS)
def test_answers_match_redis_in_a_long_run(comparison: Comparison, kind: type[Subject]) -> None:
    check_agreement(comparison, kind, LONG_RUN)


# -- the differences that remain -------------------------------------------------------------------


@pytest.mark.interop
@pytest.mark.filterwarnings("ignore:Cache key will cause errors if used with memcached")
def test_each_listed_difference_exists(comparison: Comparison) -> None:
    for name, (kind, calls) in DIFFERENCES.items():
        assert comparison.play(kind, calls, DIFFERENCES.keys() - {name}), name


def test_guide_explains_each_difference() -> None:
    section = GUIDE.read_text().partition("## Differences from Redis\n")[2].partition("\n## ")[0]
    _, *names = re.findall(r"(?m)^\| ([^|]+) \| [^|]+ \|$", section)
    assert names == [*DIFFERENCES]


def test_guide_shows_the_settings_of_the_trial() -> None:
    (shown,) = re.findall(r"(?ms)^```python\n(.*?)^```", GUIDE.read_text())
    tried = (Path(__file__).parent / "pretalx_trial" / "unisono_settings.py").read_text()
    assert tried.replace("CELERY_TASK_ALWAYS_EAGER = False\n", "").endswith(f"import *\n\n{shown}")


# -- faults that the short run must find -----------------------------------------------------------


def return_dict_from_mget(patch: pytest.MonkeyPatch) -> None:
    def mget(backend: Backend, keys: list[Any]) -> dict[Any, Any]:
        return {key: x for key, x in zip(keys, correct(backend, keys), strict=True) if x}

    correct = Backend.mget
    patch.setattr(Backend, "get", lambda backend, key: correct(backend, [key])[0])
    patch.setattr(Backend, "mget", mget)


def requeue_at_the_head(patch: pytest.MonkeyPatch) -> None:
    in_place = partialmethod(transport.KombuChannel.basic_reject, in_place=True)
    patch.setattr(transport.KombuChannel, "basic_reject", in_place)


def rotate_by_one_queue(patch: pytest.MonkeyPatch) -> None:
    def pop(source: transport.QueueSource) -> transport.Fetched:
        source._turns.rotate(-1)
        return source.ready.popleft()

    patch.setattr(transport.QueueSource, "pop", pop)


@pytest.mark.interop
@pytest.mark.mutant
@pytest.mark.parametrize(
    ("kind", "inject"),
    [
        (Results, return_dict_from_mget),
        (Broker, requeue_at_the_head),
        (Broker, rotate_by_one_queue),
    ],
)
def test_short_run_finds_fault(
    comparison: Comparison, kind: type[Subject], inject: Callable[[pytest.MonkeyPatch], None]
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        inject(patch)
        _, found = next(comparison.search(kind, range(SHORT_RUNS[kind]), DIFFERENCES))
    assert found.unisono != "raises AttributeError", "the mutant no longer fits the adapter"
    assert comparison.play(kind, found.calls, DIFFERENCES) is None
