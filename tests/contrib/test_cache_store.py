"""The parts of the Django backend that do not need Django, on a client of a real member."""

from collections.abc import Iterator
from contextlib import ExitStack
from decimal import Decimal
from functools import partial
from math import inf
from typing import Any
from unittest.mock import patch

import pytest

from tests.contrib import redis_behaviour
from tests.rigs.processes.programs import wait_until
from unisono import blocking, testing
from unisono.contrib import _chunks, _django
from unisono.contrib._django import Limits, Store, decode_value, encode_value
from unisono.store.state import dict_table, dictionary

SMALL = Limits(bytes_max=20_000)
PAGE = bytes(1_000)


@pytest.fixture
def client() -> Iterator[blocking.Cluster]:
    with testing.Store() as store, store.connect_blocking(timeout=60) as client:
        yield client


def test_cache_evicts_only_for_new_keys(client: blocking.Cluster) -> None:
    store = Store(client, "cache", Limits(entries_max=6))
    for key in "abcdefa":
        store.write({key: 0}, inf)
    assert [*dict(store.entries.items())] == [*"abcdef"]
    assert store.add("g", 0, inf) and not store.add("g", 1, inf)
    assert [*dict(store.entries.items())] == [*"adefg"]
    store.write(dict.fromkeys("dhijk", 0), inf)
    assert [*dict(store.entries.items())] == [*"dghijk"]


def test_cache_restores_limits_that_the_cluster_has_lost(client: blocking.Cluster) -> None:
    store = Store(client, "cache", Limits(bytes_max=150))
    store.write({"a": 0}, inf)
    store.entries.set_limits()
    store._limited_at -= 60
    store.write({"b": 0}, inf)
    assert store.entries.count() == 1


def test_a_value_that_cannot_be_unpickled_is_named(client: blocking.Cluster) -> None:
    store = Store(client, "cache", Limits())
    store.write({"old": b"cremoved_module\nCart\n."}, inf)
    with pytest.raises(ModuleNotFoundError, match="key 'old' of Dict 'cache'"):
        store.increment("old", 1)


def test_cache_increments_any_number_and_keeps_the_expiry(client: blocking.Cluster) -> None:
    store = Store(client, "cache", Limits())
    for start, amount in [(1, 2), (1, 0.5), (Decimal(1), 2), (2**63 - 1, 2**63 - 1), (2**70, -1)]:
        store.write({"n": encode_value(start)}, 1000)
        assert (
            store.increment("n", amount)
            == start + amount
            == decode_value(store.entries.get("n"), "cache", "n")
        )
        assert store.entries.entry("n").ttl is not None
    store.write({"n": encode_value(None)}, inf)
    assert store.entries.entry("n").ttl is None
    with pytest.raises(TypeError):
        store.increment("n", 1)
    with pytest.raises(KeyError):
        store.increment("absent", 1)


@pytest.mark.parametrize("limits", [SMALL, Limits(entries_max=15)])
def test_entries_in_use_survive(client: blocking.Cluster, limits: Limits) -> None:
    store = Store(client, "cache", limits)
    with patch.object(_chunks, "CHUNK_BYTES", 10):
        store.write({"chunked": bytes(20)}, inf)
    store.write(dict.fromkeys(["read", "counted", "touched", "idle"], 0), inf)
    with patch("unisono.contrib._django.Timer"):
        for number in range(40):
            store.write({f"page/{number}": PAGE}, inf)
            if number % 4 == 0:
                assert store.get_many(["read", "chunked"]) == {"read": 0, "chunked": bytes(20)}
                assert store.increment("counted", 1) and store.touch("touched", inf)
    assert store.get("idle") is None


def test_reader_reports_an_aging_entry_once(client: blocking.Cluster) -> None:
    store = Store(client, "cache", SMALL)
    for number in range(12):
        store.write({f"page/{number}": PAGE}, inf)
    before = store.entries.revision()
    with store.entries.mirror() as mirror:
        store.get("page/0")
        wait_until(lambda: store.entries.revision() > before)
        assert len(mirror.latest()) == 12
    store.get_many(["page/0", "page/11", "absent"])
    store._report_hits()
    assert store.entries.revision() == before + 1
    assert store.entries.watch(after=before).poll() == []


@pytest.mark.parametrize("limits", [SMALL, Limits(entries_max=11)])
def test_only_stored_values_evict(
    client: blocking.Cluster, limits: Limits, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_chunks, "CHUNK_BYTES", 2_000)
    store, large = Store(client, "cache", limits), bytes(6_000)
    kept = {f"page/{number}": PAGE for number in range(10)} | {"large": large}
    store.write(kept, inf)
    with ExitStack() as uploads:
        for _ in range(4):
            uploads.enter_context(store.upload(large))
        store.write({"large": large}, inf)
        assert not store.add("large", large, inf)
        with patch.object(store, "set", side_effect=OSError), pytest.raises(OSError):
            store.write({"other": large}, inf)
    assert store.get_many(kept) == kept
    assert store.add("other", large, inf) and store.get("other") == large
    assert len(store.get_many(kept)) < len(kept)


def test_large_value_finishes_its_eviction(
    client: blocking.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, large = Store(client, "cache", Limits(bytes_max=1_400_000)), bytes(1_000_000)
    for start in range(0, 12_000, 6_000):
        store.entries.update(dict.fromkeys(map(str, range(start, start + 6_000)), 0))
    monkeypatch.setattr(dictionary, "KEYS_PER_COMMAND_MAX", 100)
    monkeypatch.setattr(dict_table, "KEYS_PER_COMMAND_MAX", 100)
    store.write({"large": large}, inf)
    assert store.entries.count() < 4_000 and store.get("large") == large


def test_value_or_batch_may_exceed_the_cache(client: blocking.Cluster) -> None:
    store = Store(client, "cache", SMALL)
    assert store.write({str(number): number for number in range(500)}, inf) == []
    assert store.write({"499": bytes(30_000)}, inf) == ["499"]
    assert not store.add("499", bytes(30_000), inf)
    assert store.get_many(["0", "498", "499"]) == {"498": 498}


def test_patterns_match_as_in_redis(client: blocking.Cluster) -> None:
    store = Store(client, "cache", Limits())
    for pattern, matches in redis_behaviour.PATTERNS.items():
        store.write(dict.fromkeys(redis_behaviour.KEYS, 0), inf)
        assert store.delete_pattern(pattern) == len(matches), pattern
        assert not store.get_many(matches)
    store.write(dict.fromkeys("ab", bytes(300_000)) | {"c": bytes(600_000)}, inf)
    store.delete_pattern("*")
    assert store.entries.count() == 0


@pytest.mark.parametrize("check", redis_behaviour.LOCK_CHECKS)
def test_locks_behave_as_in_redis(client: blocking.Cluster, check: Any) -> None:
    locks: Any = client.open("locks", blocking.Dict)
    check(partial(_django.CacheLock, lambda: locks, "job"), lambda: locks.entry("job").ttl, _django)
