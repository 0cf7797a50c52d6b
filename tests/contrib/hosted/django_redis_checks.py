"""Run the same checks on our backend and on django-redis with a real `redis-server`."""

import multiprocessing
import os
import time
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest
from django.conf import settings
from django.test import override_settings
from django_redis.cache import RedisCache
from redis import exceptions

from tests.contrib import redis_behaviour
from tests.rigs.processes.members import members
from tests.rigs.processes.programs import wait_until
from tests.rigs.processes.redis_server import redis_server
from unisono import Unavailable
from unisono.contrib.django import UnisonoCache, close_connections

settings.configure()
SETTINGS = {"KEY_PREFIX": "s[h]op*"}


@pytest.fixture(scope="module", params=["unisono", "redis"])
def cache(request: pytest.FixtureRequest) -> Iterator[Any]:
    if request.param == "unisono":
        with members(1) as cluster:
            yield UnisonoCache(cluster.sockets, {**SETTINGS, "OPTIONS": {"REQUEST_TIMEOUT": 60}})
            close_connections()
        return
    with redis_server() as url:
        yield RedisCache(url, SETTINGS)


@pytest.fixture(autouse=True)
def _clear(cache: Any) -> None:
    cache.clear()


@pytest.mark.parametrize("check", redis_behaviour.LOCK_CHECKS)
def test_lock(cache: Any, check: Any) -> None:
    def ttl() -> float | None:
        if isinstance(cache, RedisCache):
            return cache.ttl("job")
        return cache._store.locks.entries.entry(cache.make_key("job")).ttl

    check(partial(cache.lock, "job"), ttl, exceptions)


def test_lock_outlives_its_process_until_it_expires(cache: Any) -> None:
    def acquire_and_exit() -> None:
        assert cache.lock("job", timeout=2).acquire()
        close_connections()

    start = time.monotonic()
    child = multiprocessing.get_context("fork").Process(target=acquire_and_exit)
    child.start()
    child.join()
    with cache.lock("job", blocking_timeout=60):
        assert time.monotonic() - start >= 2


def test_expired_lock_breaks_no_write(cache: Any) -> None:
    lock = cache.lock("job", timeout=0.05)
    assert lock.acquire()
    wait_until(lambda: not lock.locked())
    cache.set("step", 1)
    assert cache.incr("step") == 2


def test_delete_pattern(cache: Any) -> None:
    cache.set("a", 0, version=2)
    for pattern, matches in redis_behaviour.PATTERNS.items():
        cache.set_many(dict.fromkeys(redis_behaviour.KEYS, 0))
        assert cache.delete_pattern(pattern) == len(matches), pattern
        assert not cache.get_many(matches)
    assert cache.delete_pattern("*", prefix="other") == 0
    assert cache.delete_pattern("*", version=2, itersize=10) == 1


@pytest.mark.parametrize("logs", [False, True])
@pytest.mark.parametrize("is_global", [False, True])
def test_ignored_outage(
    cache: Any, caplog: pytest.LogCaptureFixture, is_global: bool, logs: bool
) -> None:
    options = {} if is_global else {"IGNORE_EXCEPTIONS": True}
    location, timeout = "unix:///nonexistent", {}
    if isinstance(cache, UnisonoCache):
        location, timeout = "unix:/nonexistent", {"REQUEST_TIMEOUT": 0.01}
    with override_settings(
        DJANGO_REDIS_IGNORE_EXCEPTIONS=is_global,
        DJANGO_REDIS_LOG_IGNORED_EXCEPTIONS=logs,
        DJANGO_REDIS_LOGGER="shop",
    ):
        down = type(cache)(location, {"OPTIONS": options | timeout})
        assert (down.get("a", 7), down.get_many(["a"])) == (7, {})
        results = [down.set("a", 1), down.add("a", 1), down.set_many({"a": 1}), down.clear()]
        names = "has_key incr decr incr_version delete delete_many delete_pattern"
        results += [getattr(down, name)("a") for name in names.split()]
        assert results == [None] * 11
        assert [each.name for each in caplog.records if each.exc_info] == ["shop"] * 13 * logs
        assert down.get_or_set("a", 7) == 7 and "a" not in down
        with pytest.raises((exceptions.ConnectionError, Unavailable)):
            down.lock("job").acquire()


def test_large_value_and_batch(cache: Any) -> None:
    batch = {"export": os.urandom(20_000_000)} | {f"price/{n}": n for n in range(25_000)}
    cache.set_many(batch)
    assert cache.get_many(batch) == batch
    assert cache.touch("export") and not cache.add("export", 1)
    assert cache.delete_pattern("price/*") == 25_000
