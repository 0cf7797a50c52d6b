"""The parts of the adapters that need neither Django nor tooz, on a client of a real member."""

from collections.abc import Iterator
from decimal import Decimal
from math import inf
from pathlib import Path
from typing import Any

import pytest

from tests.support.loopback import LOOP
from unisono import blocking, replicated
from unisono.contrib._django.connections import Connection
from unisono.contrib._django.store import Store, decode, encode
from unisono.contrib._tooz.names import key_of, last_id
from unisono.contrib._tooz.watch import GroupWatch


@pytest.fixture
def entries(tmp_path: Path) -> Iterator[Any]:
    address = f"unix:{tmp_path}/s"
    node = blocking.embedded("contrib", listen=f"{LOOP}.78.8:17798", key_file=tmp_path / "key")
    with node, node.serve(address), blocking.client(address) as client:
        yield Connection(client).open("entries", None, 60)


def test_cache_culls_the_oldest_writes_only_for_new_keys(entries: Any) -> None:
    store = Store(entries, entries_max=6, cull_frequency=3)
    for key in "abcdefa":
        store.write({key: 0}, inf)
    assert sorted(entries) == [*"abcdef"]
    assert store.add("g", 0, inf) and not store.add("g", 1, inf)
    assert sorted(entries) == [*"adefg"]
    store.write(dict.fromkeys("dhijk", 0), inf)
    assert sorted(entries) == [*"dghijk"]


def test_cache_increments_any_number_and_keeps_the_expiry(entries: Any) -> None:
    store = Store(entries, entries_max=9, cull_frequency=3)
    for start, amount in [(1, 2), (1, 0.5), (Decimal(1), 2), (2**63 - 1, 2**63 - 1), (2**70, -1)]:
        store.write({"n": encode(start)}, 1000)
        assert store.increment("n", amount) == start + amount == decode(store.read("n")["n"])
        assert entries.ttl("n") is not None
    store.write({"n": encode(None)}, inf)
    assert entries.ttl("n") is None
    with pytest.raises(TypeError):
        store.increment("n", 1)
    with pytest.raises(KeyError):
        store.increment("absent", 1)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_group_watch_reports_a_restart(entries: Any, is_compacted: bool) -> None:
    entries.transaction(put=dict.fromkeys(["m/gone", "m/restarted", "m/same", "m/updated"], 0))
    start, watch = entries.revision, GroupWatch(entries, "m/")
    entries.transaction(delete=["m/gone", "m/restarted"])
    for key in ("m/new", "m/restarted", "m/updated", "other"):
        entries.set(key, 1)
    if is_compacted:
        for _ in range(8):
            entries.set("other", bytes(800_000))
        with pytest.raises(replicated.Compacted):
            entries.history(after=start)
    assert [(change.kind, change.key[2:]) for change in watch.poll()] == [
        ("leave", "gone"),
        ("leave", "restarted"),
        ("join", "new"),
        ("join", "restarted"),
        ("update", "updated"),
    ]
    assert watch.poll() == []


def test_ids_map_to_keys_one_to_one() -> None:
    for name in (b"a", b"a/b", b"a%2Fb", b"\xff", b""):
        assert last_id(key_of("member", b"g/", name)) == name
    assert not key_of("member", "a/b", "c").startswith(key_of("member", "a", ""))
