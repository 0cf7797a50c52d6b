"""Django's cache and sessions, beside django-redis."""

import os
from collections.abc import Iterator
from typing import Any

from bench.breadth.data import VALUE, batches, key
from bench.breadth.lab import Lab, row


def django_caches(lab: Lab, **options: Any) -> Iterator[tuple[str, Any]]:
    """Configure Django, and return the cache of each system."""
    import django
    from django.conf import settings
    from django.core.cache import caches
    from django.utils.module_loading import import_string

    if not settings.configured:
        settings.configure(SECRET_KEY="x")
        django.setup()
    lab.start()
    options = {"OPTIONS": {"REQUEST_TIMEOUT": 120, **options}}
    found = {"unisono": import_string("unisono.contrib.django.UnisonoCache")(lab.url, options)}
    lab.callback(import_string("unisono.contrib.django.close_connections"))
    for system, server in lab.redises:
        found[system] = import_string("django_redis.cache.RedisCache")(server.url, {})
    for system, cache in found.items():
        caches["default"] = cache
        cache.set("ready", 1)
        yield system, cache


@row(100, 1000)
def django_many(lab: Lab, n: int) -> None:
    groups = [{key(i): VALUE for i in batch} for batch in batches(10_000, n)]
    for system, cache in django_caches(lab):
        for step, call in (
            ("set_many", cache.set_many),
            ("get_many", cache.get_many),
            ("delete_many", cache.delete_many),
        ):
            with lab.timed(f"{step}, per key", 10_000, system):
                [*map(call, groups)]
        [*map(cache.set_many, groups)]
        with lab.timed("delete_pattern of all, per key", 10_000, system):
            cache.delete_pattern("k*", itersize=1000)


@row(5_000, 50_000)
def django_single(lab: Lab, n: int) -> None:
    """Single calls on a cache with `n` keys, and on one that is full."""
    from importlib import import_module

    for system, cache in django_caches(lab, MAX_BYTES=(n + 1500) * 240):
        for batch in batches(n):
            cache.set_many({key(i): VALUE for i in batch})
        lab.wait_until_idle()  # the members are still starting the timers of those keys
        engine = import_module(
            "unisono.contrib.django"
            if system == "unisono"
            else "django.contrib.sessions.backends.cache"
        )
        sessions = []

        def log_in(i):
            session = engine.SessionStore()
            session["user"] = i
            session.save()
            sessions.append(session.session_key)

        def change(i):
            session = engine.SessionStore(sessions[i])
            session["user"] += 1
            session.save()

        def hold(i):
            with cache.lock(f"l{i}", timeout=10):
                pass

        cache.set("n", 0)
        calls = {
            "get": lambda i: cache.get(key(i)),
            "set": lambda i: cache.set(key(i), VALUE),
            "get_or_set, miss": lambda i: cache.get_or_set(f"g{i}", VALUE),
            "add, present": lambda i: cache.add(key(i), 1),
            "incr": lambda i: cache.incr("n"),
            "touch": lambda i: cache.touch(key(i), 500),
            "delete, present": lambda i: cache.delete(f"g{i}"),
            "delete, absent": lambda i: cache.delete(f"g{i}"),
            "add, half present": lambda i: cache.add(f"g{i // 2}", 1),
            "lock": hold,
            "session: create": log_in,
            "session: change": change,
            "session: log out": lambda i: engine.SessionStore(sessions[i]).flush(),
        }
        for step, call in calls.items():
            with lab.timed(step, 200, system):
                [*map(call, range(200))]
        with lab.timed("delete_pattern('*none*'), per key", n, system):
            cache.delete_pattern("*none*", itersize=1000)
        cache.set_many({f"f{i}": VALUE for i in range(2000)})
        with lab.timed("set in a full cache", 200, system):
            for i in range(200):
                cache.set(f"h{i}", VALUE)
        with lab.timed("clear, per key", n, system):
            cache.clear()


@row(1_000_000, 10_000_000)
def django_large(lab: Lab, n: int) -> None:
    data, count = os.urandom(n), 50_000_000 // n
    for system, cache in django_caches(lab):
        for step, call in (
            ("set", lambda: cache.set("k", data)),
            ("get", lambda: len(cache.get("k"))),
        ):
            with lab.timed(f"{step}, per MB", 50, system):
                for _ in range(count):
                    call()
