#!/usr/bin/env bash
# Django 5.2.20: `cache.aincr()` is not the asynchronous form of `cache.incr()`.
#
# `incr` is atomic on the local-memory backend and keeps the key's expiry. `aincr` is inherited from BaseCache, which
# reads the value and then sets it. Concurrent calls therefore lose updates, and each call replaces the expiry with the
# cache's default timeout. The Redis and Memcached backends inherit the same method.
cd "$(dirname "$0")"
packages=(django==5.2.20)
. ./python.sh
observe <<'END'
import asyncio
import time

from django.core.cache.backends.base import BaseCache
from django.core.cache.backends.locmem import LocMemCache
from django.core.cache.backends.memcached import PyMemcacheCache
from django.core.cache.backends.redis import RedisCache

cache = LocMemCache("finding", {"TIMEOUT": 1})


async def count():
    await asyncio.gather(*(cache.aincr("concurrent") for _ in range(10)))


cache.set("concurrent", 0, timeout=None)
asyncio.run(count())
expect("value after ten concurrent calls of aincr", cache.get("concurrent"), 1)

cache.set_many({"sync": 0, "async": 0}, timeout=None)
cache.incr("sync")
asyncio.run(cache.aincr("async"))
time.sleep(1.5)
expect("keys without expiry that are left", cache.get_many(["sync", "async"]), {"sync": 1})
expect("Redis and Memcached inherit it", {RedisCache.aincr, PyMemcacheCache.aincr} == {BaseCache.aincr}, True)
END
