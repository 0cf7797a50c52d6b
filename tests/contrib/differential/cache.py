"""Calls of Django's cache, and of the extensions that come from django-redis."""

from collections.abc import Collection, Iterator
from decimal import Decimal
from random import Random
from typing import Any, Final

from django.conf import settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT
from django.core.cache.backends.redis import RedisCache
from django_redis.cache import RedisCache as DjangoRedisCache

from tests.contrib import redis_behaviour
from tests.contrib.differential.play import (
    LARGE,
    TTL_SECONDS,
    Call,
    Product,
    Subject,
    choose_calls,
)
from unisono.contrib.django import UnisonoCache

KEYS: Final = "a", "b", "é", 7
VALUES: Final = 0, 41, -1, 2**70, True, None, 1.5, "", "7", b"7", (1, [2]), {"k": 1}, Decimal(1)
DEFAULT: Final = "default"
TIMEOUTS: Final = DEFAULT, DEFAULT, None, 0, -1, TTL_SECONDS, 3 * TTL_SECONDS + 0.5
_SETTINGS: Final = {"KEY_PREFIX": "s[h]op*", "TIMEOUT": 2 * TTL_SECONDS}


class Cache(Subject):
    """Django's cache API. The reference is Django's own backend for Redis."""

    WEIGHTS: Final = {
        "set": 6, "add": 3, "get": 3, "get_or_set": 1, "has_key": 1, "touch": 2, "delete": 1,
        "incr": 2, "decr": 1, "incr_version": 1, "advance": 1, "clear": 1,
        "set_many": 2, "get_many": 2, "delete_many": 1,
    }  # fmt: skip

    def __init__(self, product: Product, allowed: Collection[str]) -> None:
        super().__init__(product, allowed)
        if not settings.configured:
            settings.configure()
        options = {"NAME": f"{product.prefix}cache", "REQUEST_TIMEOUT": 60}
        ours = UnisonoCache("", {**_SETTINGS, "OPTIONS": options})
        self._cache = self._open_redis() if product.is_redis else ours

    def _open_redis(self) -> Any:
        cache = RedisCache(self.product.url, _SETTINGS)
        self.callback(cache._cache.get_client().connection_pool.disconnect)
        return cache

    @classmethod
    def generate(cls, random: Random) -> Iterator[Call]:
        pick = random.choice
        for name in choose_calls(random, cls.WEIGHTS):
            key, timeout, version = pick(KEYS), pick(TIMEOUTS), pick([None, None, None, 2])
            value = LARGE if random.random() < 0.03 else pick([pick(VALUES), 1])
            keys = random.choices(KEYS, k=random.randint(0, 4))
            arguments = {
                **dict.fromkeys(["set", "add", "get_or_set"], (key, value, timeout, version)),
                "get": (key, pick([None, "missing"]), version),
                **dict.fromkeys(["has_key", "delete"], (key, version)),
                "touch": (key, timeout, version),
                **dict.fromkeys(["incr", "decr"], (key, pick([1, 0, -5, 2**40]), version)),
                "incr_version": (key,),
                "set_many": ({each: pick(VALUES) for each in keys}, timeout, version),
                **dict.fromkeys(["get_many", "delete_many"], (keys, version)),
            }
            yield name, *arguments.get(name, ())

    def __getattr__(self, name: str) -> Any:
        """Return a method of the cache."""
        method = getattr(self._cache, name)
        return lambda *given: method(*(DEFAULT_TIMEOUT if x == DEFAULT else x for x in given))

    def observe(self) -> object:
        """Return all values, now and as they expire."""
        seen = []
        for _ in range(3):
            seen.append([self._cache.get_many(KEYS, version) for version in (1, 2)])
            self.advance()
        return seen

    def touch(self, key: str, timeout: Any, version: int | None = None) -> object:
        answer = self.__getattr__("touch")(key, timeout, version)
        if self.product.is_redis and timeout is None and "Return values" in self.allowed:
            return self._cache.has_key(key, version)
        return answer

    def clear(self) -> object:
        answer = self._cache.clear()
        return None if "Return values" in self.allowed else answer

    def incr(self, key: str, delta: int, version: int | None = None) -> object:
        return self._is_countable(key, version) and self._cache.incr(key, delta, version)

    def decr(self, key: str, delta: int, version: int | None = None) -> object:
        return self._is_countable(key, version) and self._cache.decr(key, delta, version)

    def _is_countable(self, key: str, version: int | None) -> bool:
        value = self._cache.get(key, 0, version)
        is_other_number = isinstance(value, bool | float | Decimal) or value == 2**70
        return not (is_other_number and "Counters" in self.allowed)


class Extensions(Cache):
    """`lock` and `delete_pattern`. The reference is django-redis."""

    WEIGHTS: Final = {
        "fill": 2, "delete_pattern": 3, "delete": 1, "clear": 1, "advance": 1,
        "create_lock": 2, "acquire": 6, "release": 3, "extend": 2, "reacquire": 1, "inspect": 3,
    }  # fmt: skip
    LOCKS: Final = "job", "ajob"

    def __init__(self, product: Product, allowed: Collection[str]) -> None:
        super().__init__(product, allowed)
        self._locks = [self._cache.lock("job", timeout=x) for x in (None, TTL_SECONDS, TTL_SECONDS)]

    def _open_redis(self) -> Any:
        cache = DjangoRedisCache(self.product.url, _SETTINGS)
        self.callback(cache.client.get_client().connection_pool.disconnect)
        return cache

    @classmethod
    def generate(cls, random: Random) -> Iterator[Call]:
        pick = random.choice
        for name in choose_calls(random, cls.WEIGHTS):
            lock, version = random.randrange(3), pick([None, None, None, 2])
            made_up = "".join(random.choices("aab*?[]^-\\!j", k=random.randint(1, 5)))
            pattern = pick([made_up, pick([*redis_behaviour.PATTERNS])])
            arguments = {
                "fill": (version,),
                "delete_pattern": (pattern, version, pick([None, None, None, "other"])),
                "delete": (pick(cls.LOCKS), version),
                "create_lock": (lock, pick(cls.LOCKS), version, pick([None, TTL_SECONDS])),
                **dict.fromkeys(["acquire", "release", "reacquire", "inspect"], (lock,)),
                "extend": (lock, pick([1, 2]) * TTL_SECONDS, pick([False, True])),
            }
            yield name, *arguments.get(name, ())

    def observe(self) -> object:
        values = [self._cache.get_many(redis_behaviour.KEYS, version=x) for x in (1, 2)]
        return [dict(each) for each in values], [*map(self.inspect, range(len(self._locks)))]

    def fill(self, version: int | None) -> None:
        self._cache.set_many(dict.fromkeys(redis_behaviour.KEYS, 0), None, version=version)

    def delete_pattern(self, pattern: str, version: int | None, prefix: str | None) -> object:
        return self._cache.delete_pattern(pattern, version=version, prefix=prefix)

    def delete(self, key: str, version: int | None) -> object:
        return self._cache.delete(key, version=version)

    def create_lock(self, lock: int, key: str, version: int | None, timeout: int | None) -> None:
        self._locks[lock] = self._cache.lock(key, version=version, timeout=timeout)

    def acquire(self, lock: int) -> object:
        return self._locks[lock].acquire(blocking=False)

    def release(self, lock: int) -> object:
        return self._locks[lock].release()

    def extend(self, lock: int, seconds: int, replace_ttl: bool) -> object:
        return self._locks[lock].extend(seconds, replace_ttl)

    def reacquire(self, lock: int) -> object:
        return self._locks[lock].reacquire()

    def inspect(self, lock: int) -> object:
        return self._locks[lock].locked(), self._locks[lock].owned()
