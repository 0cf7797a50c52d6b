"""The parts of the adapters that need neither Django nor tooz, on a client of a real member."""

from collections.abc import Iterator
from decimal import Decimal
from math import inf
from typing import Any

import pytest

from unisono import blocking, testing
from unisono.contrib._common import read_snapshot, to_url
from unisono.contrib._django.store import Limits, Store, decode, encode
from unisono.contrib._tooz.names import key_of, last_id
from unisono.contrib._tooz.watch import GroupWatch


@pytest.fixture
def entries() -> Iterator[Any]:
    with testing.Store() as store, store.connect_blocking(timeout=60) as client:
        yield client.open("entries", blocking.Dict)


def overflow_history(entries: Any) -> None:
    start = entries.revision()
    for _ in range(8):
        entries.set("other", bytes(800_000))
    with pytest.raises(blocking.Compacted):
        entries.watch(after=start).poll()


def test_location_is_a_url_or_addresses() -> None:
    assert to_url("") is to_url([]) is None
    assert to_url("a:1, b:1") == to_url(["a:1", "b:1"]) == "tls://a:1,b:1"
    for url in ("tls://a:1,b:1/shop", "unix:", "unix:/a,unix:/b", "daemon:"):
        assert to_url(url) == url


@pytest.mark.long
@pytest.mark.parametrize("is_compacted", [False, True])
def test_snapshot_is_not_torn_between_pages(entries: Any, is_compacted: bool) -> None:
    entries.update({"p/a": 0, "p/gone": 0, "p/large": bytes(300_000), "p/z": 0})
    make_entry = entries._make_entry

    def write_after_first_page(row: Any) -> Any:
        if entries.contains("p/gone"):
            entries.transaction(put={"p/a": 1, "p/b": 1, "p/z": 1}, delete=["p/gone"])
            if is_compacted:
                overflow_history(entries)
        return make_entry(row)

    entries._make_entry = write_after_first_page
    snapshot = read_snapshot(entries, "p/")
    assert snapshot == (entries.revision(), {each.key: each for each in entries.entries("p/")})


def test_cache_evicts_only_for_new_keys(entries: Any) -> None:
    store = Store(entries, Limits(entries_max=6))
    for key in "abcdefa":
        store.write({key: 0}, inf)
    assert [*dict(entries.items())] == [*"abcdef"]
    assert store.add("g", 0, inf) and not store.add("g", 1, inf)
    assert [*dict(entries.items())] == [*"adefg"]
    store.write(dict.fromkeys("dhijk", 0), inf)
    assert [*dict(entries.items())] == [*"dghijk"]


def test_cache_restores_limits_that_the_cluster_has_lost(entries: Any) -> None:
    store = Store(entries, Limits(bytes_max=150))
    store.write({"a": 0}, inf)
    entries.set_limits()
    store._limited_at -= 60
    store.write({"b": 0}, inf)
    assert entries.count() == 1


def test_cache_increments_any_number_and_keeps_the_expiry(entries: Any) -> None:
    store = Store(entries, Limits())
    for start, amount in [(1, 2), (1, 0.5), (Decimal(1), 2), (2**63 - 1, 2**63 - 1), (2**70, -1)]:
        store.write({"n": encode(start)}, 1000)
        assert store.increment("n", amount) == start + amount == decode(entries.get("n"))
        assert entries.entry("n").ttl is not None
    store.write({"n": encode(None)}, inf)
    assert entries.entry("n").ttl is None
    with pytest.raises(TypeError):
        store.increment("n", 1)
    with pytest.raises(KeyError):
        store.increment("absent", 1)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_group_watch_reports_a_restart(entries: Any, is_compacted: bool) -> None:
    entries.transaction(put=dict.fromkeys(["m/gone", "m/restarted", "m/same", "m/updated"], 0))
    watch = GroupWatch(entries, "m/")
    entries.transaction(delete=["m/gone", "m/restarted"])
    for key in ("m/new", "m/restarted", "m/updated", "other"):
        entries.set(key, 1)
    if is_compacted:
        overflow_history(entries)
    assert [(change.kind, change.key[2:]) for change in watch.poll()] == [
        ("leave", "gone"),
        ("leave", "restarted"),
        ("join", "new"),
        ("join", "restarted"),
        ("update", "updated"),
    ]
    assert watch.poll() == []
    assert watch.values == dict(entries.items("m/"))


def test_ids_map_to_keys_one_to_one() -> None:
    for name in (b"a", b"a/b", b"a%2Fb", b"\xff", b""):
        assert last_id(key_of("member", b"g/", name)) == name
    assert not key_of("member", "a/b", "c").startswith(key_of("member", "a", ""))
