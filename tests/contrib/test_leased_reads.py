"""Which of the adapters' reads ask for the primary's lease. `hosted` adds tooz and Patroni."""

from collections.abc import Iterator
from typing import Any

import pytest
from celery import Celery
from django.conf import UserSettingsHolder, global_settings, settings
from django.contrib.sessions.backends import cache as cache_sessions
from django.core.exceptions import ImproperlyConfigured

from unisono.contrib._celery.store import CeleryStore
from unisono.contrib.celery import Scheduler
from unisono.contrib.django import LockError, SessionStore, UnisonoCache, close_connections
from unisono.store.client.remote.channel import Channel
from unisono.store.wire.messages import LeasedRead, Read
from unisono.testing import Store

CONFIRMED, LEASED = {False}, {True}


@pytest.fixture
def store() -> Iterator[Store]:
    with Store() as store:
        with store.connect_blocking(timeout=60) as client:
            client.ready()
        yield store


@pytest.fixture
def reads(store: Store, monkeypatch: pytest.MonkeyPatch) -> Iterator[set[bool]]:
    """Record whether each read is leased. `UNISONO_URL` asks for the lease."""
    seen, send = set(), Channel.send

    def record(channel: Channel, message: Any) -> None:
        if isinstance(message, Read):
            seen.add(isinstance(message, LeasedRead))
        send(channel, message)

    monkeypatch.setattr(Channel, "send", record)
    monkeypatch.setenv("UNISONO_URL", f"{store.url}?timeout=60&reads=leased")
    previous, settings._wrapped = settings._wrapped, UserSettingsHolder(global_settings)
    yield seen
    settings._wrapped = previous
    close_connections()


@pytest.mark.parametrize(
    ("query", "option", "expected"),
    [
        ("", None, CONFIRMED),
        ("&reads=leased", None, LEASED),
        ("", "linearizable", CONFIRMED),
        ("&reads=leased", "linearizable", CONFIRMED),
        ("&reads=linearizable", None, CONFIRMED),
        ("&reads=linearizable", "leased", LEASED),
    ],
)
def test_cache_uses_the_lease_only_if_asked(
    store: Store, reads: set[bool], query: str, option: str | None, expected: set[bool]
) -> None:
    cache = UnisonoCache(f"{store.url}?timeout=60{query}", {"OPTIONS": {"READS": option}})
    assert (cache.get("a"), cache.get_many("ab"), cache.has_key("a")) == (None, {}, False)
    assert reads == expected


@pytest.mark.usefixtures("reads")
def test_cache_refuses_an_unknown_mode() -> None:
    with pytest.raises(ImproperlyConfigured, match="'leased' or 'linearizable', got False"):
        UnisonoCache("", {"OPTIONS": {"READS": False}})


def test_cache_lock_never_uses_the_lease(reads: set[bool]) -> None:
    with UnisonoCache("", {"OPTIONS": {"READS": "leased"}}).lock("job", timeout=600) as lock:
        assert lock.locked() and lock.owned() and lock.extend(1)
    assert reads == CONFIRMED


def test_entries_are_not_leased_in_the_block_of_a_cache_lock(reads: set[bool]) -> None:
    """The lock has its own connection, so it can come from a newer primary than the entries."""
    cache = UnisonoCache("", {})
    with cache.lock("outer", timeout=600):
        with cache.lock("inner", timeout=600):
            assert cache.get("a") is None
        assert cache.get("a") is None
    assert reads == CONFIRMED
    with pytest.raises(LockError), cache.lock("lost", timeout=600) as lock:
        lock.release()
    reads.clear()
    assert cache.get("a") is None
    assert reads == LEASED


@pytest.mark.parametrize(
    ("engine", "expected"), [(SessionStore, CONFIRMED), (cache_sessions.SessionStore, LEASED)]
)
def test_only_djangos_session_engine_inherits_the_lease(
    reads: set[bool], monkeypatch: pytest.MonkeyPatch, engine: Any, expected: set[bool]
) -> None:
    cache = UnisonoCache("", {"OPTIONS": {"READS": "leased"}})
    monkeypatch.setattr(cache_sessions, "caches", {"default": cache})
    (session := engine()).create()
    assert engine(session.session_key).load() == {}
    session.delete()
    assert reads == expected


@pytest.mark.parametrize(("query", "expected"), [("", CONFIRMED), ("?reads=leased", LEASED)])
def test_celery_uses_the_lease_only_if_its_own_url_asks(
    reads: set[bool], query: str, expected: set[bool]
) -> None:
    assert CeleryStore(f"unisono://{query}", {}).open_values("results").get("task") is None
    assert reads == expected


def test_beat_never_uses_the_lease(reads: set[bool]) -> None:
    app = Celery(broker="unisono://?reads=leased", set_as_current=False)
    app.conf.beat_schedule = {"report": {"task": "report", "schedule": 3600}}
    Scheduler(app).tick()
    assert reads == CONFIRMED
