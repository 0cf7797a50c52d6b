#!/usr/bin/env bash
# django-redis 7.0.0: `touch` raises redis-py's ConnectionError in an outage, although IGNORE_EXCEPTIONS is set.
#
# The option catches only ConnectionInterrupted, into which the client's other methods convert connection errors.
cd "$(dirname "$0")"
packages=(django==5.2.20 django-redis==7.0.0 redis==8.2.1)
. ./python.sh
observe <<'END'
from django.conf import settings
from django_redis.cache import RedisCache

settings.configure()
cache = RedisCache("unix:///nonexistent", {"OPTIONS": {"IGNORE_EXCEPTIONS": True}})
for method, expected in ("get", None), ("delete", None), ("incr", None), ("touch", "ConnectionError"):
    try:
        outcome = getattr(cache, method)("key")
    except Exception as error:
        outcome = type(error).__name__
    expect(f"{method} without a server", outcome, expected)
END
