"""How many reads and writes the cache sends, and that its answers are the same below level 6."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any
from unittest.mock import Mock

import pytest
from django.conf import UserSettingsHolder, global_settings, settings
from django.contrib.sessions.backends.base import UpdateError
from django.core.cache import caches

from unisono.contrib import _chunks, _django
from unisono.contrib.django import SessionStore, UnisonoCache, close_connections
from unisono.store.client.remote.channel import Channel
from unisono.store.wire.calls import DictCalls
from unisono.store.wire.messages import Read, Write
from unisono.testing import Store

Count = Callable[[Callable[[], Any]], tuple[Any, str]]


@pytest.fixture
def cache() -> Iterator[UnisonoCache]:
    previous, settings._wrapped = settings._wrapped, UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "x"
    with Store() as store:
        caches["default"] = cache = UnisonoCache(store.url, {"OPTIONS": {"REQUEST_TIMEOUT": 60}})
        cache.set("key", 1)
        yield cache
        del caches["default"]
        close_connections()
    settings._wrapped = previous


@pytest.fixture
def count(monkeypatch: pytest.MonkeyPatch) -> Count:
    """Return a call's result, and an `r` for each of its reads and a `w` for each write."""
    sent, send = list[Any](), Channel.send
    monkeypatch.setattr(Channel, "send", lambda self, x: (sent.append(x), send(self, x)))

    def run(call: Callable[[], Any]) -> tuple[Any, str]:
        sent.clear()
        result, requests = call(), [x for x in sent if isinstance(x, Read | Write)]
        return result, "".join("r" if isinstance(x, Read) else "w" for x in requests)

    return run


@pytest.fixture
def level_5(monkeypatch: pytest.MonkeyPatch) -> None:
    for call in DictCalls.amend, DictCalls.amend_many, DictCalls.either_contains:
        monkeypatch.setattr(call, "level", 99)


def test_each_call_takes_one_request(cache: UnisonoCache, count: Count) -> None:
    assert count(lambda: cache.add("key", 2)) == (False, "w")
    assert count(lambda: cache.add("new", 2)) == (True, "w")
    assert count(lambda: cache.touch("absent")) == (False, "w")
    assert count(lambda: cache.touch("key")) == (True, "w")
    assert count(lambda: cache.delete("key")) == (True, "w")


def test_limit_on_entries_costs_no_request_until_it_is_reached(
    cache: UnisonoCache, count: Count, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_django, "Timer", Mock())  # it would report the hit at any moment
    options = {"MAX_ENTRIES": 6, "NAME": "few", "REQUEST_TIMEOUT": 60}
    cache = UnisonoCache(cache._url, {"OPTIONS": options})
    cache.set("first", 1)
    cache.set("large", bytes(2 * _chunks.CHUNK_BYTES))  # its chunks are not entries
    assert count(lambda: cache.set("a", 1))[1] == "w"
    assert count(lambda: cache.get("first")) == (1, "r")
    assert count(lambda: cache.add("b", 1)) == (True, "w")
    assert count(lambda: cache.set_many(dict.fromkeys("acd", 2))) == ([], "w")
    cache.set("e", 1)
    assert [*cache.get_many(["first", "large", *"abcde"])] == ["first", *"acde"]


def test_deleting_many_keys_names_each_once(
    cache: UnisonoCache, monkeypatch: pytest.MonkeyPatch
) -> None:
    cache.set_many(keys := dict.fromkeys(map(str, range(100, 200)), 1))
    sent, send = list[Any](), Channel.send
    monkeypatch.setattr(Channel, "send", lambda self, x: (sent.append(x), send(self, x)))
    cache.delete_many(keys)
    assert [x.runs.count(b":1:150") for x in sent if isinstance(x, Write)] == [1]
    assert not cache.get_many(keys)


def test_calls_that_keep_having_no_effect_stay_out_of_the_log(
    cache: UnisonoCache, count: Count
) -> None:
    for call in lambda: cache.add("key", 2), lambda: cache.touch("x"), lambda: cache.delete("x"):
        assert [count(call) for _ in range(5)][2:] == [(False, "r")] * 3
    assert cache.lock("x").acquire() and cache.delete("x") and not cache.lock("x").locked()
    assert cache.touch("key") and cache.delete("key")
    assert [count(partial(cache.add, str(n), 1)) for n in range(8)][5:] == [(True, "w")] * 3


def test_lock_takes_two_writes_and_its_waiters_read(cache: UnisonoCache, count: Count) -> None:
    lock, rival = cache.lock("lock", timeout=600), cache.lock("lock", sleep=0.001)
    assert count(lock.acquire) == (True, "w")
    assert count(lambda: rival.acquire(blocking_timeout=0.05))[1].count("w") == 1
    assert count(lock.release) == (None, "w") and not lock.locked()


def test_session_takes_one_request_for_each_step(cache: UnisonoCache, count: Count) -> None:
    session = SessionStore()
    session["user"] = 1
    assert count(session.save)[1] == "w"
    later = SessionStore(session.session_key)
    assert count(lambda: later.update({"user": 2}))[1] == "r"
    assert count(later.save)[1] == "w"
    assert SessionStore(session.session_key)["user"] == 2
    assert count(session.flush)[1] == "w"
    with pytest.raises(UpdateError):
        later.save()


@pytest.mark.parametrize("fixtures", [(), ("level_5",)])
@pytest.mark.parametrize("value", [1, bytes(1_000)], ids=["small", "chunked"])
def test_answers_depend_on_neither_level_nor_size(
    cache: UnisonoCache, request: pytest.FixtureRequest, fixtures: tuple[str, ...], value: Any
) -> None:
    for name in (*fixtures, "monkeypatch"):
        patches = request.getfixturevalue(name)
    patches.setattr(_chunks, "CHUNK_BYTES", 300)
    entries = cache._store.entries
    for _ in range(4):
        cache.set("key", value)
        assert cache.touch("key", 5_000) and not cache.add("key", 0)
        assert {round(each.ttl or 0, -3) for each in entries.entries()} == {5_000}
        assert cache._replace("key", 2, None) and (cache.get("key"), entries.count()) == (2, 1)
        cache.set("key", value)
        assert cache.delete("key") and entries.count() == 0
        assert (
            cache.set_many({"key": value, "other": 1}) == [] == cache.set_many({"key": 3, "b": 4})
        )
        assert (cache.get("key"), entries.count()) == (3, 3)
        cache.set("key", value)
        cache.delete_many(["key", "other", "b", "absent"])
        assert entries.count() == 0
        for _ in range(3):
            assert not (cache.delete("key") or cache.touch("key") or cache._replace("key", 2, None))


@pytest.mark.usefixtures("level_5")
def test_lower_level_is_not_asked_again(cache: UnisonoCache, count: Count) -> None:
    cache._store._level_check_at = 0  # the fixture's write has already asked
    assert [count(lambda: cache.touch("key"))[1] for _ in range(2)] == ["wrw", "rw"]
    assert count(lambda: cache.set("key", 2))[1] == "w"


def test_pages_do_not_repeat_all_remaining_keys(
    cache: UnisonoCache, monkeypatch: pytest.MonkeyPatch
) -> None:
    values = {f"key/{number:04}": bytes(20_000) for number in range(300)}
    cache.set_many(values)
    names, sizes, send = [*map(cache.make_key, values)], list[int](), Channel.send

    def record(channel: Channel, message: Any) -> None:
        sizes.append(len(getattr(message, "arguments", b"")))
        send(channel, message)

    monkeypatch.setattr(Channel, "send", record)
    for read in lambda: cache.get_many(values), lambda: cache._store.entries.get_many(names):
        sizes.clear()
        assert len(read()) == 300 and sum(sizes) < 4 * sum(map(len, names))
